//! `Content`: a stream of bytes, which is verified as it is read.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use dunlin_client::{Download, Write};
use futures_util::stream::{self, BoxStream, StreamExt};
use md5::{Digest, Md5};
use tokio_util::io::StreamReader;

use super::checksum::Hasher;
use super::{Algorithm, Bucket, Checksum, Digests};
use crate::error::{Code, Result};
use crate::hex;

/// The next thing in a body.
pub enum Piece {
    Data(Bytes),
    /// The checksum in a trailer.
    Checksum(String),
}

/// Bytes to store, with what the client claims about them.
pub struct Content {
    pub pieces: BoxStream<'static, Result<Piece>>,
    pub len: Option<u64>,
    pub md5: Option<[u8; 16]>,
    /// The checksum to compute.
    pub algorithm: Option<Algorithm>,
    /// Its expected value, unless a trailer has it.
    pub checksum: Option<String>,
    /// Replaces the MD5, which is then not computed.
    pub(super) etag: Option<String>,
}

/// The digests of the pieces so far.
struct Sums {
    md5: Option<Md5>,
    hasher: Option<Hasher>,
    trailer: Option<String>,
}

impl Content {
    pub fn new(pieces: BoxStream<'static, Result<Piece>>, len: Option<u64>) -> Self {
        Self {
            pieces,
            len,
            md5: None,
            algorithm: None,
            checksum: None,
            etag: None,
        }
    }

    pub fn of_bytes(bytes: Bytes) -> Self {
        let len = bytes.len() as u64;
        Self::new(stream::iter([Ok(Piece::Data(bytes))]).boxed(), Some(len))
    }

    /// Copies a range of a stored value.
    pub fn of_value(value: Download, range: Range<u64>) -> Self {
        let len = range.end - range.start;
        let pieces = value
            .range(range)
            .read_ahead(4)
            .map(|it| Ok(Piece::Data(it?)));
        Self::new(pieces.boxed(), Some(len))
    }

    /// Reads and verifies a short body.
    pub async fn collect(mut self, max_len: usize) -> Result<Vec<u8>> {
        let too_long = || {
            Code::MaxMessageLengthExceeded
                .because(format!("this body may have at most {max_len} bytes"))
        };
        if self.len.is_some_and(|len| len > max_len as u64) {
            return Err(too_long());
        }
        let (mut sums, mut all) = (self.sums(), Vec::new());
        while let Some(piece) = self.pieces.next().await {
            let bytes = sums.add(piece?);
            if all.len() + bytes.len() > max_len {
                return Err(too_long());
            }
            all.extend_from_slice(&bytes);
        }
        self.verify(sums).map(|_| all)
    }

    /// Uploads and verifies the bytes. Returns the write that makes them visible.
    pub(super) async fn stage(
        mut self,
        bucket: &Bucket,
        key: Bytes,
        level: Option<dunlin_client::Consistency>,
    ) -> Result<(Write, Digests)> {
        let (mut sums, mut failure) = (self.sums(), None);
        let pieces = self.pieces.as_mut().map(|piece| {
            let piece = bucket.check_rights().and(piece);
            piece.map(|it| sums.add(it)).map_err(|error| {
                failure = Some(error);
                io::Error::from(io::ErrorKind::InvalidData)
            })
        });
        let mut put = (bucket.client)
            .put_stream(key, StreamReader::new(pieces))
            .consistency(level);
        if let Some(len) = self.len {
            put = put.len(len);
        }
        let uploaded = Box::pin(put.upload()).await;
        let write = uploaded.map_err(|error| failure.unwrap_or_else(|| error.reason.into()))?;
        let digests = self.verify(sums)?;
        Ok((write, digests))
    }

    fn sums(&self) -> Sums {
        Sums {
            md5: self.etag.is_none().then(Md5::new),
            hasher: self.algorithm.map(Hasher::new),
            trailer: None,
        }
    }

    fn verify(self, sums: Sums) -> Result<Digests> {
        let md5: Option<[u8; 16]> = sums.md5.map(|it| it.finalize().into());
        if self.md5.is_some() && self.md5 != md5 {
            return Err(Code::BadDigest.because("Content-MD5 does not match the data"));
        }
        let checksum: Option<Checksum> = sums.hasher.map(Hasher::finish);
        if let Some(checksum) = &checksum {
            self.checksum
                .iter()
                .chain(&sums.trailer)
                .try_for_each(|sent| checksum.verify(sent))?;
        }
        let etag = self
            .etag
            .unwrap_or_else(|| hex::encode(&md5.unwrap_or_default()));
        Ok(Digests { etag, checksum })
    }
}

impl Sums {
    fn add(&mut self, piece: Piece) -> Bytes {
        match piece {
            Piece::Data(bytes) => {
                self.md5.iter_mut().for_each(|it| it.update(&bytes));
                self.hasher.iter_mut().for_each(|it| it.update(&bytes));
                bytes
            }
            Piece::Checksum(sent) => {
                self.trailer = Some(sent);
                Bytes::new()
            }
        }
    }
}
