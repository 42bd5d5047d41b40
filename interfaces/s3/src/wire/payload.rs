//! `Payload`: decodes the body of a request, and verifies its signatures.
//!
//! No `aws-chunked` chunk is buffered. Its bytes are passed on before its signature is checked,
//! which is safe because nothing becomes visible until the whole body is verified.

use std::future::poll_fn;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dunlin_front::web::{BodyError, Source, announced_len};
use futures_util::stream::{self, StreamExt};
use ring::digest::{Context, SHA256};

use super::head::{Head, number, two_checksums};
use super::signature::{Chain, UNSIGNED};
use crate::error::{Code, Error, Result};
use crate::hex;
use crate::store::{Algorithm, Checksum, Content, Piece};

/// Maximum length of a chunk header or a trailer line.
const MAX_LINE: usize = 256;
/// Maximum number of lines after the last chunk, including empty ones.
const MAX_TRAILER_LINES: usize = 8;

/// How a body is signed.
pub(crate) struct Signing {
    /// The value of `x-amz-content-sha256`.
    pub(crate) method: String,
    /// `None` if the client has no secret.
    pub(crate) chain: Option<Chain>,
}

struct Payload {
    source: Source,
    /// Bytes that were received, but not decoded yet.
    rest: Bytes,
    /// The SHA-256 of the body or of the present chunk, if that is signed.
    hash: Option<Context>,
    /// The expected SHA-256 of the body, or the signature of the present chunk.
    expected: String,
    /// `None` unless chunks are signed.
    chain: Option<Chain>,
    is_chunked: bool,
    /// The name of the announced trailer.
    trailer: Option<String>,
    /// The bytes that are still due in the present chunk, and in later chunks.
    chunk_left: u64,
    body_left: Option<u64>,
    has_ended: bool,
}

fn incomplete(why: &str) -> Error {
    Code::IncompleteBody.because(why)
}

/// Returns the body of a request. `checksum` is the one from its headers.
pub(crate) fn content(
    head: &Head,
    source: Source,
    signing: Signing,
    checksum: Option<Checksum>,
) -> Result<Content> {
    let (is_chunked, is_signed) = match &*signing.method {
        UNSIGNED => (false, false),
        "STREAMING-UNSIGNED-PAYLOAD-TRAILER" => (true, false),
        "STREAMING-AWS4-HMAC-SHA256-PAYLOAD" | "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER" => {
            (true, true)
        }
        hash if hex::decode::<32>(hash).is_some() => (false, true),
        _ => return Err(Code::InvalidArgument.because(
            "x-amz-content-sha256 must be a SHA-256, UNSIGNED-PAYLOAD or a SigV4 streaming method",
        )),
    };
    let trailer = head.header("x-amz-trailer").map(str::to_ascii_lowercase);
    let name = "x-amz-decoded-content-length";
    let decoded_len = number(name, head.header(name))?;
    // Anonymous clients announce chunks only through their trailer.
    let is_chunked = is_chunked || !is_signed && trailer.is_some();
    let len = if is_chunked {
        decoded_len
    } else {
        announced_len(&head.http.headers)
    };
    if !is_chunked && (trailer.is_some() || decoded_len.is_some() && decoded_len != len) {
        return Err(Code::InvalidRequest
            .because("an aws-chunked body needs a streaming method in x-amz-content-sha256"));
    }
    let algorithm = match (&trailer, &checksum) {
        (Some(_), Some(_)) => return Err(two_checksums()),
        (Some(name), None) => Some(Algorithm::parse(
            name.trim_start_matches("x-amz-checksum-"),
        )?),
        (None, checksum) => checksum.as_ref().map(|it| it.algorithm),
    };
    let payload = Box::new(Payload {
        source,
        rest: Bytes::new(),
        hash: (is_signed && !is_chunked).then(|| Context::new(&SHA256)),
        expected: signing.method,
        chain: signing.chain.filter(|_| is_signed),
        is_chunked,
        trailer,
        chunk_left: 0,
        body_left: len,
        has_ended: false,
    });
    let pieces = stream::try_unfold(payload, |mut it| async {
        Ok(it.next().await?.map(|piece| (piece, it)))
    });
    let mut content = Content::new(pieces.boxed(), len);
    (content.algorithm, content.checksum) = (algorithm, checksum.map(|it| it.value));
    if let Some(text) = head.header("content-md5") {
        let md5 = STANDARD.decode(text).ok().and_then(|it| it.try_into().ok());
        content.md5 = Some(md5.ok_or_else(|| {
            Code::InvalidDigest.because("Content-MD5 must be 16 bytes in base64")
        })?);
    }
    Ok(content)
}

impl Payload {
    async fn next(&mut self) -> Result<Option<Piece>> {
        if self.has_ended {
            Ok(None)
        } else if self.is_chunked {
            self.next_of_chunks().await
        } else if self.fill().await? {
            Ok(Some(self.take(self.rest.len())))
        } else if self.hash.take().is_some_and(|it| {
            !hex::encode(it.finish().as_ref()).eq_ignore_ascii_case(&self.expected)
        }) {
            Err(Code::XAmzContentSHA256Mismatch
                .because("x-amz-content-sha256 is missing, or does not match the body"))
        } else {
            Ok(None)
        }
    }

    async fn next_of_chunks(&mut self) -> Result<Option<Piece>> {
        if self.chunk_left == 0 {
            self.begin_chunk().await?;
        }
        if self.chunk_left == 0 {
            self.verify_chunk()?;
            self.has_ended = true;
            return Ok(self.read_trailer().await?.map(Piece::Checksum));
        }
        if !self.fill().await? {
            return Err(incomplete("the body ends inside a chunk"));
        }
        let len = self.chunk_left.min(self.rest.len() as u64);
        self.chunk_left -= len;
        let piece = self.take(len as usize);
        if self.chunk_left == 0 {
            if self.line().await?.is_none_or(|it| !it.is_empty()) {
                return Err(incomplete("a chunk does not end where its header says"));
            }
            self.verify_chunk()?;
        }
        Ok(Some(piece))
    }

    async fn begin_chunk(&mut self) -> Result<()> {
        let line = self
            .line()
            .await?
            .ok_or_else(|| incomplete("the body ends before its last chunk"))?;
        let (len, signature) = line.split_once(";chunk-signature=").unwrap_or((&line, ""));
        let len =
            u64::from_str_radix(len, 16).map_err(|_| incomplete("a chunk header is malformed"))?;
        if let Some(left) = &mut self.body_left {
            let less = left.checked_sub(len).filter(|less| len > 0 || *less == 0);
            *left = less.ok_or_else(|| {
                incomplete("the chunks do not add up to x-amz-decoded-content-length")
            })?;
        }
        self.chunk_left = len;
        signature.clone_into(&mut self.expected);
        self.hash = self.chain.is_some().then(|| Context::new(&SHA256));
        Ok(())
    }

    fn verify_chunk(&mut self) -> Result<()> {
        match self.chain.as_mut().zip(self.hash.take()) {
            Some((chain, hash)) => chain.verify_chunk(hash.finish().as_ref(), &self.expected),
            None => Ok(()),
        }
    }

    /// Reads to the end of the body, and returns the announced checksum.
    async fn read_trailer(&mut self) -> Result<Option<String>> {
        let malformed = || {
            Code::MalformedTrailerError
                .because("the trailer is not the one that x-amz-trailer announces")
        };
        let (mut checksum, mut signature, mut lines) = (None, String::new(), 0);
        while let Some(line) = self.line().await? {
            lines += 1;
            let (name, value) = line.split_once(':').unwrap_or((&line, ""));
            match &*name.to_ascii_lowercase() {
                _ if lines > MAX_TRAILER_LINES => return Err(malformed()),
                _ if line.is_empty() => {}
                "x-amz-trailer-signature" => value.trim().clone_into(&mut signature),
                name if self.trailer.as_deref() == Some(name) && checksum.is_none() => {
                    checksum = Some(value.trim().to_owned())
                }
                _ => return Err(malformed()),
            }
        }
        if let Some(name) = &self.trailer {
            let value = checksum.as_ref().ok_or_else(malformed)?;
            if let Some(chain) = &mut self.chain {
                chain.verify_trailer(&format!("{name}:{value}\n"), &signature)?;
            }
        }
        Ok(checksum)
    }

    /// Returns the next line without its end, or `None` at the end of the body.
    async fn line(&mut self) -> Result<Option<String>> {
        let mut line = Vec::new();
        while line.last() != Some(&b'\n') && self.fill().await? {
            let len = self
                .rest
                .iter()
                .position(|it| *it == b'\n')
                .map_or(self.rest.len(), |at| at + 1);
            if line.len() + len > MAX_LINE {
                return Err(incomplete("a chunk header or trailer is too long"));
            }
            line.extend_from_slice(&self.rest.split_to(len));
        }
        let text = String::from_utf8_lossy(&line);
        Ok((!line.is_empty()).then(|| text.trim_end_matches(['\r', '\n']).to_owned()))
    }

    /// Waits for bytes. Returns `false` at the end of the body.
    async fn fill(&mut self) -> Result<bool> {
        if self.rest.is_empty() {
            let bytes = poll_fn(|context| self.source.poll_bytes(context, usize::MAX)).await;
            self.rest = bytes.map_err(|error| match error {
                BodyError::Stalled => Code::RequestTimeout.because(error.to_string()),
                _ => incomplete(&error.to_string()),
            })?;
        }
        Ok(!self.rest.is_empty())
    }

    fn take(&mut self, len: usize) -> Piece {
        let bytes = self.rest.split_to(len);
        self.hash.iter_mut().for_each(|it| it.update(&bytes));
        Piece::Data(bytes)
    }
}
