//! The fuzz targets for what clients send.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use dunlin_client::Millis;
use dunlin_front::web::{Failure, Source};
use futures_util::stream;

use crate::error::{Code, Result};
use crate::wire::head::Head;
use crate::wire::operation::Operation;
use crate::wire::payload::{Signing, content};
use crate::wire::signature::Signature;
use crate::wire::signature_v2::SignatureV2;
use crate::wire::xml::{Element, Xml};

/// Reads a line with a method and an address, and lines with headers. Returns the rest, too.
fn split(bytes: &[u8]) -> Option<(Head, &[u8])> {
    let end = bytes.windows(2).position(|it| it == b"\n\n")?;
    let mut lines = bytes[..end].split(|it| *it == b'\n');
    let (method, address) = str::from_utf8(lines.next()?).ok()?.split_once(' ')?;
    let mut request = Request::builder().method(method).uri(address);
    for line in lines.take(100) {
        let (name, value) = line.split_at(line.iter().position(|it| *it == b':')?);
        request = request.header(name, &value[1..]);
    }
    let head = Head::parse(request.body(()).ok()?.into_parts().0, Some("s3.test"));
    Some((head.ok()?, &bytes[end + 2..]))
}

/// Checks that nothing passes for a signature by an unknown secret.
pub fn signature(bytes: &[u8]) {
    let Some((mut head, _)) = split(bytes) else {
        return;
    };
    let now = Millis(1_800_000_000_000);
    if let Ok(Some(signature)) = SignatureV2::take(&mut head, true) {
        let _ = signature.check_time(now);
        assert!(signature.verify(&head, "unknown").is_err());
    } else if let Ok(Some(signature)) = Signature::of(&head) {
        let _ = signature.check_time(now);
        assert!(signature.verify(&head, "unknown").is_err());
    }
    let _ = (head.hoist_parameters(), Operation::of(&head));
    let _ = (head.metadata(), head.checksum());
}

/// Checks that a body decodes alike however it is cut.
pub fn body(bytes: &[u8]) {
    let Some((head, body)) = split(bytes) else {
        return;
    };
    let decode = async |len: usize| -> Result<Vec<u8>, Code> {
        let pieces = Vec::from_iter(body.chunks(len).map(|it| Ok::<_, Infallible>(it.to_vec())));
        let body = Body::from_stream(stream::iter(pieces));
        let source = Source::new(body, Duration::from_secs(60), Failure::default());
        let method = head.header("x-amz-content-sha256").unwrap_or_default();
        let (method, chain) = (method.to_owned(), None);
        let checksum = head.checksum().map_err(|it| it.code)?;
        let content = content(&head, source, Signing { method, chain }, checksum);
        let collected = content.map_err(|it| it.code)?.collect(usize::MAX).await;
        collected.map_err(|it| it.code)
    };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime
        .enable_time()
        .build()
        .expect("it needs no resources")
        .block_on(async {
            let whole = decode(usize::MAX).await;
            assert_eq!((&whole, &whole), (&decode(1).await, &decode(7).await));
            assert!(whole.unwrap_or_default().len() <= body.len());
        });
}

/// Checks that the keys of a document stay the same text in a response.
pub fn xml(bytes: &[u8]) {
    let Ok(document) = Element::parse(bytes, "Delete") else {
        return;
    };
    for key in document.all("Object").filter_map(|it| it.get("Key")) {
        let mut xml = Xml::new("Deleted");
        xml.field("Key", &key);
        let echoed = Element::parse(xml.finish().as_bytes(), "Deleted");
        assert_eq!(echoed.expect("it is well-formed").get("Key"), Some(key));
    }
}

/// Valid inputs for the three targets, from which mutations start.
#[cfg(test)]
const EXAMPLES: [&str; 5] = [
    "PUT /b/k?partNumber=1&uploadId=u\nhost:b.s3.test\nx-amz-date:20270115T080000Z\n\
     authorization:AWS4-HMAC-SHA256 Credential=k/20270115/r/s3/aws4_request, \
     SignedHeaders=host;x-amz-date, Signature=00\n\n",
    "GET /b/k?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=k/20270115/r/s3/aws4_request&\
     X-Amz-Date=20270115T080000Z&X-Amz-Expires=9&X-Amz-SignedHeaders=host&X-Amz-Signature=00\n\n",
    "PUT /b/k?AWSAccessKeyId=k&Expires=1800000009&Signature=AAAA&content-type=a&x-amz-meta-a=b\n\n",
    "PUT /b/k\nx-amz-content-sha256:STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER\n\
     x-amz-trailer:x-amz-checksum-crc32\nx-amz-decoded-content-length:9\n\n\
     9;chunk-signature=00\r\n123456789\r\n0\r\nx-amz-checksum-crc32:y/Q5Jg==\r\n\r\n",
    "<?xml version='1.0'?><Delete><Object><Key>a&amp;&#x1;<![CDATA[<]]></Key></Object></Delete>",
];

#[test]
fn mutated_examples_break_no_parser() {
    let mut random = dunlin_protocol::SplitMix::new(1);
    let mut below = |end: usize| random.draw() as usize % end;
    for example in EXAMPLES.iter().cycle().take(2_000) {
        let mut bytes = example.as_bytes().to_vec();
        for _ in 0..below(3) {
            let at = below(bytes.len());
            bytes[at] = b"%&=;:/<>f09\r\n \xc3"[below(15)];
        }
        [signature, body, xml].iter().for_each(|it| it(&bytes));
    }
}
