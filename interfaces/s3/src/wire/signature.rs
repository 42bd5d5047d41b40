//! AWS Signature Version 4, in a header or a presigned URL.

use std::time::Duration;

use dunlin_client::Millis;
use percent_encoding::{percent_decode_str, percent_encode, utf8_percent_encode};
use ring::digest::{SHA256, digest};
use ring::hmac;

use super::dates;
use super::head::{Head, PATH, QUERY};
use crate::error::{Code, Error, Result};
use crate::hex;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
pub(crate) const UNSIGNED: &str = "UNSIGNED-PAYLOAD";
/// The SHA-256 of no bytes.
const EMPTY: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
pub(super) const MAX_SKEW: Duration = Duration::from_secs(15 * 60);
pub(super) const MAX_EXPIRY_SECONDS: u64 = 7 * 86_400;

/// The signature that a request claims to have.
pub(crate) struct Signature<'a> {
    pub(crate) access_key: &'a str,
    /// How the body is signed: its SHA-256, or the name of another method.
    pub(crate) payload: &'a str,
    /// `DAY/REGION/s3/aws4_request`.
    scope: &'a str,
    time: Millis,
    /// How long a presigned URL is valid.
    expiry: Option<Duration>,
    headers: &'a str,
    value: &'a str,
}

/// Verifies the signatures in a body, each of which signs the one before it.
pub(crate) struct Chain {
    key: hmac::Key,
    /// The time and the scope.
    context: String,
    previous: String,
}

pub(super) fn mismatch() -> Error {
    Code::SignatureDoesNotMatch.because(
        "the signature is wrong: check the secret key, and that no proxy changes the request",
    )
}

impl<'a> Signature<'a> {
    /// Returns `None` if the request is not signed.
    pub(crate) fn of(head: &'a Head) -> Result<Option<Self>> {
        let header = head.header("authorization").filter(|it| !it.is_empty());
        let is_presigned = ["X-Amz-Algorithm", "X-Amz-Signature"]
            .iter()
            .any(|it| head.parameter(it).is_some());
        if header.is_some_and(|it| !it.starts_with(ALGORITHM)) {
            return Err(Code::InvalidRequest.because(format!(
                "sign with {ALGORITHM}: SigV2 is only for presigned URLs (s3.presigned_sigv2)"
            )));
        }
        let signature = match (header, is_presigned) {
            (None, false) => return Ok(None),
            (Some(_), true) => {
                Err(Code::InvalidArgument.because("sign either a header or the query"))
            }
            (Some(header), false) => Self::of_header(head, header).ok_or_else(|| {
                Code::AuthorizationHeaderMalformed
                    .because("Authorization needs Credential=KEY/DAY/REGION/s3/aws4_request, SignedHeaders and Signature, and an x-amz-date of that day")
            }),
            (None, true) => Self::of_query(head).ok_or_else(|| {
                Code::AuthorizationQueryParametersError
                    .because("a presigned URL needs a valid X-Amz-Algorithm, -Credential, -Date, -SignedHeaders and -Signature, and an X-Amz-Expires of at most 604800 seconds")
            }),
        }?;
        signature.check_coverage(head)?;
        Ok(Some(signature))
    }

    fn of_header(head: &'a Head, header: &'a str) -> Option<Self> {
        let fields = header.strip_prefix(ALGORITHM)?;
        let field = |name| {
            fields
                .split(',')
                .find_map(|it| it.trim().strip_prefix(name))
        };
        let time = head.header("x-amz-date").or(head.header("date"))?;
        let time = dates::parse_basic(time).or_else(|| dates::parse_http(time))?;
        let (access_key, scope) = credential(field("Credential=")?, time)?;
        Some(Self {
            access_key,
            payload: head.header("x-amz-content-sha256").unwrap_or(EMPTY),
            scope,
            time,
            expiry: None,
            headers: field("SignedHeaders=")?,
            value: field("Signature=")?,
        })
    }

    fn of_query(head: &'a Head) -> Option<Self> {
        let time = dates::parse_basic(head.text("X-Amz-Date"))?;
        let (access_key, scope) = credential(head.text("X-Amz-Credential"), time)?;
        let seconds = head
            .text("X-Amz-Expires")
            .parse::<i64>()
            .ok()?
            .max(0)
            .unsigned_abs();
        let payload = head
            .parameter("X-Amz-Content-Sha256")
            .or(head.header("x-amz-content-sha256"));
        (head.text("X-Amz-Algorithm") == ALGORITHM && seconds <= MAX_EXPIRY_SECONDS).then_some(
            Self {
                access_key,
                payload: payload.unwrap_or(UNSIGNED),
                scope,
                time,
                expiry: Some(Duration::from_secs(seconds)),
                headers: head.parameter("X-Amz-SignedHeaders")?,
                value: head.parameter("X-Amz-Signature")?,
            },
        )
    }

    /// Returns whether the holder of a presigned URL could have added this header.
    pub(crate) fn leaves_open(&self, name: &str) -> bool {
        self.expiry.is_some() && self.headers.split(';').all(|it| it != name)
    }

    /// Refuses unsigned `x-amz-` headers, which could turn a presigned put into a copy.
    fn check_coverage(&self, head: &Head) -> Result<()> {
        // Repeated names would multiply the size of the canonical request.
        if !self.headers.split(';').is_sorted_by(|a, b| a < b)
            || self.headers.contains(|it: char| it.is_ascii_uppercase())
        {
            return Err(Code::SignatureDoesNotMatch
                .because("SignedHeaders must be sorted, distinct and in lower case"));
        }
        let names = head.http.headers.keys().map(|it| it.as_str());
        // The hash of the payload is always signed.
        let mut needed = names
            .filter(|it| it.starts_with("x-amz-") && *it != "x-amz-content-sha256")
            .chain(["host"]);
        match needed.find(|name| !self.headers.split(';').any(|it| it == *name)) {
            Some(name) => {
                Err(Code::AccessDenied.because(format!("the header {name} must be signed")))
            }
            None => Ok(()),
        }
    }

    pub(crate) fn check_time(&self, now: Millis) -> Result<()> {
        let (ahead, behind) = (self.time.since(now), now.since(self.time));
        match self.expiry {
            Some(expiry) if behind >= expiry => {
                Err(Code::AccessDenied.because("the presigned URL has expired"))
            }
            Some(_) if ahead > MAX_SKEW => {
                Err(Code::AccessDenied.because("the presigned URL is not valid yet"))
            }
            None if ahead.max(behind) > MAX_SKEW => {
                Err(Code::RequestTimeTooSkewed.because(format!(
                    "the request's time is over 15 minutes from the cluster's, {}: correct the clock",
                    dates::iso(now)
                )))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn verify(&self, head: &Head, secret: &str) -> Result<Chain> {
        let key_of = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
        let derive = |key, part: &str| key_of(hmac::sign(&key, part.as_bytes()).as_ref());
        let chain = Chain {
            key: self
                .scope
                .split('/')
                .fold(key_of(format!("AWS4{secret}").as_bytes()), derive),
            context: format!("{}\n{}", dates::basic(self.time), self.scope),
            previous: self.value.to_owned(),
        };
        let signs = |path: &str| {
            let hash = digest(&SHA256, &self.canonical_request(head, path));
            chain.signs("", &hex::encode(hash.as_ref()), self.value)
        };
        // Clients sign the path as they send it, or in its canonical encoding.
        let sent = head.http.uri.path();
        let is_valid = signs(sent)
            || signs(&percent_encode(&Vec::from_iter(percent_decode_str(sent)), PATH).to_string());
        is_valid.then_some(chain).ok_or_else(mismatch)
    }

    fn canonical_request(&self, head: &Head, path: &str) -> Vec<u8> {
        let encode = |text| utf8_percent_encode(text, QUERY).to_string();
        let signed = head
            .query
            .iter()
            .filter(|(name, _)| name != "X-Amz-Signature");
        let mut pairs = Vec::from_iter(signed.map(|(name, value)| [encode(name), encode(value)]));
        pairs.sort_unstable();
        let query = Vec::from_iter(pairs.iter().map(|it| it.join("="))).join("&");
        let mut text = format!("{}\n{path}\n{query}\n", head.http.method).into_bytes();
        for name in self.headers.split(';') {
            text.extend(name.bytes().chain(*b":"));
            if name == "host" {
                text.extend(head.host().bytes());
            } else {
                let values = head.http.headers.get_all(name).iter().map(|value| {
                    let words = value.as_bytes().split(u8::is_ascii_whitespace);
                    Vec::from_iter(words.filter(|it| !it.is_empty())).join(&b' ')
                });
                text.extend(Vec::from_iter(values).join(&b','));
            }
            text.push(b'\n');
        }
        text.extend(format!("\n{}\n{}", self.headers, self.payload).bytes());
        text
    }
}

/// Splits a credential into its access key and scope. Any region is accepted.
fn credential(text: &str, time: Millis) -> Option<(&str, &str)> {
    let (access_key, scope) = text.split_once('/')?;
    let (day, region) = scope.strip_suffix("/s3/aws4_request")?.split_once('/')?;
    (day == &dates::basic(time)[..8] && !region.contains('/')).then_some((access_key, scope))
}

impl Chain {
    /// Verifies the signature of a chunk with this SHA-256.
    pub(super) fn verify_chunk(&mut self, hash: &[u8], signature: &str) -> Result<()> {
        self.advance(
            "-PAYLOAD",
            &format!("{EMPTY}\n{}", hex::encode(hash)),
            signature,
        )
    }

    pub(super) fn verify_trailer(&mut self, trailer: &str, signature: &str) -> Result<()> {
        self.advance(
            "-TRAILER",
            &hex::encode(digest(&SHA256, trailer.as_bytes()).as_ref()),
            signature,
        )
    }

    fn advance(&mut self, kind: &str, hashes: &str, signature: &str) -> Result<()> {
        let previous = std::mem::replace(&mut self.previous, signature.to_owned());
        self.signs(kind, &format!("{previous}\n{hashes}"), signature)
            .then_some(())
            .ok_or_else(mismatch)
    }

    /// Compares in constant time.
    fn signs(&self, kind: &str, text: &str, signature: &str) -> bool {
        let text = format!("{ALGORITHM}{kind}\n{}\n{text}", self.context);
        hex::decode::<32>(signature)
            .is_some_and(|it| hmac::verify(&self.key, text.as_bytes(), &it).is_ok())
    }
}
