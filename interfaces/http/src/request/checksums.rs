//! Verifies the body of a request against `Content-MD5` (RFC 1864), `Content-Digest` and
//! `Repr-Digest` (RFC 9530), and `Digest` (RFC 3230).

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::TRAILER;
use axum::http::{HeaderMap, Method};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use dunlin_front::web::BodyError;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use md5::{Digest, Md5};
use ring::digest::{self, SHA256, SHA512};

const CONTENT_MD5: &str = "content-md5";
/// The fields with checksums. A value is written whole, so its representation is the content.
const FIELDS: [&str; 4] = [CONTENT_MD5, "content-digest", "repr-digest", "digest"];
/// The algorithms that are verified. RFC 9530 lets a recipient ignore others.
const ALGORITHMS: [&str; 3] = ["md5", "sha-256", "sha-512"];

/// A checksum that a client has sent.
struct Checksum {
    field: &'static str,
    algorithm: &'static str,
    /// The digest, in base64 or hexadecimal.
    text: String,
}

#[derive(Clone)]
enum Hash {
    Md5(Md5),
    Sha(Box<digest::Context>),
}

/// A body that fails at its end unless it has these checksums.
struct Verified {
    body: Body,
    checksums: Vec<Checksum>,
    hashes: BTreeMap<&'static str, Hash>,
}

/// Makes the body of a request fail before its handler sees the end, if a checksum is wrong.
pub(crate) fn verify(request: &mut Request) -> Result<(), BodyError> {
    if ![Method::PUT, Method::POST, Method::PATCH].contains(request.method()) {
        return Ok(());
    }
    let checksums = Checksum::all(request.headers());
    // A trailer names its algorithm only after the body.
    let is_field = |name: &str| FIELDS.iter().any(|it| it.eq_ignore_ascii_case(name));
    let has_trailer = items(request.headers(), TRAILER.as_str()).any(|it| is_field(&it));
    if checksums.is_empty() && !has_trailer {
        return Ok(());
    }
    let is_needed = |name: &&str| has_trailer || checksums.iter().any(|it| it.algorithm == *name);
    let needed = ALGORITHMS.into_iter().filter(is_needed);
    let verified = Verified {
        body: std::mem::take(request.body_mut()),
        hashes: needed.map(|name| (name, Hash::new(name))).collect(),
        checksums,
    };
    // Handlers need not read an empty body.
    if verified.body.is_end_stream() {
        return verified.check();
    }
    *request.body_mut() = Body::new(verified);
    Ok(())
}

/// Returns the items of a field that is a list.
fn items(fields: &HeaderMap, name: &str) -> impl Iterator<Item = String> {
    let lines = fields.get_all(name).iter();
    let items = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let items = items.map(|item| String::from_utf8_lossy(item.trim_ascii()).into_owned());
    items.filter(|item| !item.is_empty())
}

impl Checksum {
    fn all(fields: &HeaderMap) -> Vec<Self> {
        let of = |field| items(fields, field).filter_map(move |item| Self::parse(field, &item));
        FIELDS.into_iter().flat_map(of).collect()
    }

    /// Returns `None` for an unknown algorithm.
    fn parse(field: &'static str, item: &str) -> Option<Self> {
        let (name, value) = match field {
            CONTENT_MD5 => ("md5", item),
            _ => item.split_once('=').unwrap_or((item, "")),
        };
        let is_named = |it: &&str| it.eq_ignore_ascii_case(name.trim());
        let text = value.split(';').next()?.trim_matches([':', '=', '"', ' ']);
        Some(Self {
            field,
            algorithm: ALGORITHMS.into_iter().find(is_named)?,
            text: text.to_owned(),
        })
    }

    fn matches(&self, digest: &[u8]) -> bool {
        // No RFC allows hexadecimal, but it is what `md5sum` prints.
        let hex: Vec<_> = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        self.text == STANDARD_NO_PAD.encode(digest) || self.text.eq_ignore_ascii_case(&hex.concat())
    }
}

impl Hash {
    fn new(algorithm: &str) -> Self {
        match algorithm {
            "sha-256" => Self::Sha(digest::Context::new(&SHA256).into()),
            "sha-512" => Self::Sha(digest::Context::new(&SHA512).into()),
            _ => Self::Md5(Md5::new()),
        }
    }

    fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Md5(hash) => hash.update(bytes),
            Self::Sha(hash) => hash.update(bytes),
        }
    }

    fn finish(self) -> Vec<u8> {
        match self {
            Self::Md5(hash) => hash.finalize().to_vec(),
            Self::Sha(hash) => hash.finish().as_ref().to_vec(),
        }
    }
}

impl Verified {
    fn check(&self) -> Result<(), BodyError> {
        let is_wrong = |checksum: &&Checksum| {
            let hash = self.hashes.get(checksum.algorithm).cloned();
            hash.is_some_and(|hash| !checksum.matches(&hash.finish()))
        };
        let wrong = self.checksums.iter().find(is_wrong);
        wrong.map_or(Ok(()), |it| Err(BodyError::Checksum(it.field)))
    }
}

impl HttpBody for Verified {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)) else {
            return Poll::Ready(self.check().err().map(Err));
        };
        let frame = frame.map_err(|_| BodyError::Truncated)?;
        if let Some(data) = frame.data_ref() {
            self.hashes.values_mut().for_each(|hash| hash.update(data));
        } else if let Some(trailers) = frame.trailers_ref() {
            self.checksums.extend(Checksum::all(trailers));
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
