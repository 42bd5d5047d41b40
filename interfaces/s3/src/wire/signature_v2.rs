//! AWS Signature Version 2, which is only accepted in presigned URLs.

use std::collections::BTreeMap;

use axum::http::HeaderValue;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dunlin_client::Millis;
use percent_encoding::{percent_decode_str, percent_encode};
use ring::hmac;

use super::dates;
use super::head::{Head, PATH};
use super::signature::{MAX_EXPIRY_SECONDS, MAX_SKEW, mismatch};
use crate::error::{Code, Result};

/// The parameters that are signed, beside those that begin with `response-` or `x-amz-`. Every
/// parameter that selects a call is among them, except for the version of a list.
const SUBRESOURCES: &str = "accelerate acl analytics cors delete inventory lifecycle location \
    logging metrics notification object-lock partNumber policy replication requestPayment restore \
    tagging torrent uploadId uploads versionId versioning versions website";
/// Signed headers, which botocore also copies into the query.
const CONTENT: [&str; 2] = ["content-md5", "content-type"];

/// The signature that a presigned URL claims to have.
pub(crate) struct SignatureV2 {
    pub(crate) access_key: String,
    /// In seconds since 1970.
    expires: u64,
    value: Vec<u8>,
}

impl SignatureV2 {
    /// Takes the signature out of the query, if it has one.
    pub(crate) fn take(head: &mut Head, is_accepted: bool) -> Result<Option<Self>> {
        let Some(access_key) = head.parameter("AWSAccessKeyId") else {
            return Ok(None);
        };
        if !is_accepted {
            return Err(Code::InvalidRequest.because(
                "this URL uses SigV2: sign with AWS4-HMAC-SHA256, in boto3 with \
                 Config(signature_version='s3v4'), or set s3.presigned_sigv2 = true on the nodes",
            ));
        }
        if head.header("authorization").is_some() {
            return Err(Code::InvalidArgument.because("sign either a header or the query"));
        }
        let headers = head.http.headers.keys().map(|it| it.as_str());
        let mut names = headers.chain(head.query.iter().map(|it| &*it.0));
        if let Some(name) = names.find(|it| it.to_ascii_lowercase().starts_with("x-dunlin-")) {
            return Err(Code::AccessDenied.because(format!("SigV2 cannot sign {name}: use SigV4")));
        }
        let malformed = || {
            Code::AuthorizationQueryParametersError
                .because("a SigV2 URL needs a valid AWSAccessKeyId, Expires and Signature")
        };
        // Some clients leave the plus signs of base64 unescaped.
        let value = STANDARD.decode(head.text("Signature").replace(' ', "+"));
        let signature = Self {
            access_key: access_key.to_owned(),
            expires: head.text("Expires").parse().map_err(|_| malformed())?,
            value: value.map_err(|_| malformed())?,
        };
        // Decoded values are signed, so one could swallow the parameters after it.
        let swallows = |value: &str| {
            let mut rest = value.split('&').skip(1);
            rest.any(|it| is_signed(it.split('=').next().unwrap_or_default()))
        };
        if (head.query.iter()).any(|(name, value)| is_signed(name) && swallows(value)) {
            return Err(mismatch());
        }
        for name in CONTENT {
            if let Some(value) = head.parameter(name) {
                let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| malformed())?;
                head.http.headers.insert(name, value);
            }
        }
        let own = ["AWSAccessKeyId", "Expires", "Signature"];
        (head.query).retain(|(name, _)| !own.contains(&&**name) && !CONTENT.contains(&&**name));
        // This leaves one value for each name, which is both signed and used.
        head.hoist_parameters()?;
        Ok(Some(signature))
    }

    pub(crate) fn check_time(&self, now: Millis) -> Result<()> {
        match self.expires.saturating_sub(dates::seconds(now)) {
            0 => Err(Code::AccessDenied.because("the presigned URL has expired")),
            left if left > MAX_EXPIRY_SECONDS + MAX_SKEW.as_secs() => {
                Err(Code::AuthorizationQueryParametersError
                    .because("a presigned URL must expire within seven days"))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn verify(&self, head: &Head, secret: &str) -> Result<()> {
        let mut text = format!("{}\n", head.http.method).into_bytes();
        let joined = |name: &str| {
            let values = head.http.headers.get_all(name).iter();
            let mut value = Vec::from_iter(values.map(|it| it.as_bytes().trim_ascii())).join(&b',');
            value.push(b'\n');
            value
        };
        text.extend(CONTENT.into_iter().flat_map(joined));
        text.extend(format!("{}\n", self.expires).bytes());
        let names = head.http.headers.keys().map(|it| it.as_str());
        let own = names.filter(|it| it.starts_with("x-amz-"));
        for (name, value) in BTreeMap::from_iter(own.map(|it| (it, joined(it)))) {
            text.extend(name.bytes().chain(*b":").chain(value));
        }
        let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
        let query = signed_query(head);
        let signs = |path: &String| {
            let text = [&text, path.as_bytes(), query.as_bytes()].concat();
            hmac::verify(&key, &text, &self.value).is_ok()
        };
        let is_valid = signed_paths(head).iter().any(signs);
        is_valid.then_some(()).ok_or_else(mismatch)
    }
}

/// Returns the forms in which clients sign the bucket and the key.
fn signed_paths(head: &Head) -> [String; 2] {
    let sent = head.http.uri.path();
    let encode = |it: &str| percent_encode(it.as_bytes(), PATH).to_string();
    let canonical = format!("/{}/{}", encode(&head.bucket), encode(&head.key));
    let is_virtual = percent_decode_str(sent).eq(format!("/{}", head.key).bytes());
    if is_virtual && !head.bucket.is_empty() {
        [format!("/{}{sent}", encode(&head.bucket)), canonical]
    } else {
        [sent.to_owned(), canonical]
    }
}

fn is_signed(name: &str) -> bool {
    name.starts_with("response-") || SUBRESOURCES.split(' ').any(|it| it == name)
}

fn signed_query(head: &Head) -> String {
    let mut pairs = Vec::from_iter(head.query.iter().filter(|it| is_signed(&it.0)));
    pairs.sort_by_key(|it| &it.0);
    let mut text = String::new();
    for (name, value) in pairs {
        let before = if text.is_empty() { "?" } else { "&" };
        text.extend([before, name, if value.is_empty() { "" } else { "=" }, value]);
    }
    text
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    fn verify(method: &str, address: &str, header: (&str, &str), signature: &str) -> Result<()> {
        let uri = format!("{address}&AWSAccessKeyId=k&Expires=2000000000&Signature={signature}");
        let request = Request::builder().method(method).uri(uri);
        let request = request.header(header.0, header.1).body(()).unwrap();
        let mut head = Head::parse(request.into_parts().0, Some("s3.test"))?;
        let signature = SignatureV2::take(&mut head, true)?.unwrap();
        let valid = |seconds: u64| signature.check_time(Millis(seconds * 1_000)).is_ok();
        assert!(valid(1_999_999_999) && !valid(2_000_000_000) && !valid(1_999_000_000));
        signature.verify(&head, "dunlin-secret")
    }

    #[test]
    fn botocore_s_signatures_cover_all_that_changes_a_call() {
        let (plain, part) = (("host", "s3.test"), "VEV8yW98Zs5xokhNjHB0kw77eXE=");
        let own_host = ("host", "lake.s3.test");
        assert!(verify("PUT", "/lake/k?uploadId=u&partNumber=1", plain, part).is_ok());
        assert!(verify("PUT", "/k?uploadId=u&partNumber=1", own_host, part).is_ok());
        assert!(verify("GET", "/lake?", plain, "CrCHwoKV/cTAKYoWX4YCJm9rWZc=").is_ok());
        assert!(verify("PUT", "/lake/k?partNumber=1%26uploadId%3Du", plain, part).is_err());
        let put = "/lake/k?content-type=text/plain&x-amz-meta-a=b%20c";
        assert!(verify("PUT", put, plain, "z8W3aacU7PoRfvhMCd7nbDxOs1w=").is_ok());
        for (more, header) in [
            ("", ("x-amz-copy-source", "lake/secret")),
            ("", ("x-dunlin-consistency", "one")),
            ("", ("content-type", "text/html")),
            ("", ("host", "other.s3.test")),
            ("&X-Amz-Copy-Source=lake/secret", plain),
            ("&X-Dunlin-Consistency=one", plain),
            ("&partNumber=2", plain),
        ] {
            let address = format!("/lake/k?uploadId=u&partNumber=1{more}");
            assert!(
                verify("PUT", &address, header, part).is_err(),
                "{more} {header:?}"
            );
        }
    }
}
