//! Signatures and signed bodies. The keys and signatures are the examples in AWS's documentation.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use dunlin_front::web::{Failure, Source};

use super::dates::parse_basic;
use super::head::Head;
use super::payload::{Signing, content};
use super::signature::Signature;
use crate::error::{Code, Result};

const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
const CREDENTIAL: &str = "AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request";

fn head(method: &str, uri: &str, headers: &[(&str, &str)]) -> Head {
    let request = headers.iter().fold(
        Request::builder().method(method).uri(uri),
        |it, (name, value)| it.header(*name, *value),
    );
    Head::parse(
        request.body(()).unwrap().into_parts().0,
        Some("s3.amazonaws.com"),
    )
    .unwrap()
}

#[test]
fn a_presigned_url_allows_only_what_was_signed() {
    let url = format!(
        "/test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={CREDENTIAL}\
         &X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400&X-Amz-SignedHeaders=host\
         &X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404"
    );
    let check = |method, url: &str, header, now| -> Result<()> {
        let head = head(
            method,
            url,
            &[("host", "examplebucket.s3.amazonaws.com"), (header, "b/k")],
        );
        assert_eq!((&*head.bucket, &*head.key), ("examplebucket", "test.txt"));
        let signature = Signature::of(&head)?.unwrap();
        signature.check_time(parse_basic(now).unwrap())?;
        signature.verify(&head, SECRET).map(drop)
    };
    let now = "20130524T235959Z";
    check("GET", &url, "accept", now).unwrap();
    check("GET", &url.replace("test.", "%74est."), "accept", now).unwrap();
    for (result, code) in [
        (
            check("PUT", &url, "accept", now),
            Code::SignatureDoesNotMatch,
        ),
        (
            check("GET", &format!("{url}&tagging"), "accept", now),
            Code::SignatureDoesNotMatch,
        ),
        (
            check("GET", &url, "x-amz-copy-source", now),
            Code::AccessDenied,
        ),
        (
            check("GET", &url, "accept", "20130525T000001Z"),
            Code::AccessDenied,
        ),
        (
            check("GET", &url, "accept", "20130523T230000Z"),
            Code::AccessDenied,
        ),
        (
            check("GET", &url.replace("86400", "604801"), "accept", now),
            Code::AuthorizationQueryParametersError,
        ),
    ] {
        assert_eq!(result.unwrap_err().code, code);
    }
}

async fn decode(body: &str, piece_len: usize) -> Result<Vec<u8>> {
    let mut headers = vec![
        ("content-encoding", "aws-chunked"),
        ("host", "s3.amazonaws.com"),
        (
            "x-amz-content-sha256",
            "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER",
        ),
        ("x-amz-date", "20130524T000000Z"),
        ("x-amz-decoded-content-length", "66560"),
        ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
        ("x-amz-trailer", "x-amz-checksum-crc32c"),
    ];
    let names = Vec::from_iter(headers.iter().map(|it| it.0)).join(";");
    let authorization = format!(
        "AWS4-HMAC-SHA256 Credential={CREDENTIAL},SignedHeaders={names},\
         Signature=106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e"
    );
    headers.push(("authorization", &authorization));
    let head = head("PUT", "/examplebucket/chunkObject.txt", &headers);
    let signature = Signature::of(&head)?.unwrap();
    let signing = Signing {
        method: signature.payload.into(),
        chain: Some(signature.verify(&head, SECRET).unwrap()),
    };
    let pieces = Vec::from_iter(
        body.as_bytes()
            .chunks(piece_len)
            .map(|it| Ok::<_, Infallible>(it.to_vec())),
    );
    let body = Body::from_stream(futures_util::stream::iter(pieces));
    let source = Source::new(body, Duration::from_secs(1), Failure::default());
    content(&head, source, signing, None)?
        .collect(1 << 20)
        .await
}

#[tokio::test]
async fn signed_chunks_pass_only_unchanged_and_complete() {
    let lines = [
        "10000;chunk-signature=b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2",
        &"a".repeat(65_536),
        "400;chunk-signature=1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7",
        &"a".repeat(1_024),
        "0;chunk-signature=2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992",
        "x-amz-checksum-crc32c:sOO8/Q==",
        "x-amz-trailer-signature:d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435",
    ];
    let body = lines.join("\r\n");
    for piece_len in [1, 87, 1 << 20] {
        assert_eq!(
            decode(&format!("{body}\r\n\r\n"), piece_len).await.unwrap(),
            [b'a'; 66_560]
        );
    }
    for at in (0..100)
        .chain(65_600..65_730)
        .chain(body.len() - 220..body.len())
    {
        assert!(decode(&body[..at], 9_000).await.is_err(), "cut at {at}");
        let changed = format!("{}z{}", &body[..at], &body[at + 1..]);
        assert!(
            changed == body || decode(&changed, 9_000).await.is_err(),
            "changed at {at}"
        );
    }
    for endless in [
        "0".repeat(9_000),
        body.replacen("10000", "ffffffffffff", 1),
        body.clone() + &"\r\n".repeat(99),
    ] {
        assert_eq!(decode(&endless, 99).await.unwrap_err().code.http(), 400);
    }
}
