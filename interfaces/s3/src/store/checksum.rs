//! S3's additional checksums.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use crc_fast::CrcAlgorithm;
use ring::digest;
use serde::{Deserialize, Serialize};

use crate::error::{Code, Error, Result};

/// A checksum algorithm.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Algorithm {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Sha1,
    Sha256,
}

/// The checksum of an object or a part.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Checksum {
    pub algorithm: Algorithm,
    /// Base64. A composite checksum ends with `-` and the number of parts.
    pub value: String,
}

/// Computes a [`Checksum`].
pub(super) struct Hasher {
    algorithm: Algorithm,
    state: State,
}

enum State {
    Crc(Box<crc_fast::Digest>),
    Sha(Box<digest::Context>),
}

impl Algorithm {
    pub fn name(self) -> &'static str {
        match self {
            Self::Crc32 => "CRC32",
            Self::Crc32c => "CRC32C",
            Self::Crc64Nvme => "CRC64NVME",
            Self::Sha1 => "SHA1",
            Self::Sha256 => "SHA256",
        }
    }

    /// Reads a name in any case.
    pub fn parse(name: &str) -> Result<Self> {
        let all = [
            Self::Crc32,
            Self::Crc32c,
            Self::Crc64Nvme,
            Self::Sha1,
            Self::Sha256,
        ];
        let found = all
            .into_iter()
            .find(|it| it.name().eq_ignore_ascii_case(name));
        found.ok_or_else(|| {
            Error::unsupported(format!(
                "the checksum {name:?}: use CRC32, CRC32C, CRC64NVME, SHA1 or SHA256"
            ))
        })
    }
}

impl Checksum {
    /// Returns whether this is a checksum of the parts' checksums.
    pub fn is_composite(&self) -> bool {
        self.value.contains('-')
    }

    pub(super) fn composite(algorithm: Algorithm, parts: &[&Self]) -> Self {
        let mut hasher = Hasher::new(algorithm);
        for part in parts {
            hasher.update(&STANDARD.decode(&part.value).unwrap_or_default());
        }
        Self {
            algorithm,
            value: format!("{}-{}", hasher.finish().value, parts.len()),
        }
    }

    /// Fails unless the client has sent this checksum. It may omit the number of parts.
    pub(super) fn verify(&self, sent: &str) -> Result<()> {
        if self.value == sent || self.value.split('-').next() == Some(sent) {
            return Ok(());
        }
        let (name, value) = (self.algorithm.name(), &self.value);
        Err(Code::BadDigest.because(format!("the {name} of the data is {value}, not {sent:?}")))
    }
}

impl Hasher {
    pub(super) fn new(algorithm: Algorithm) -> Self {
        let crc = |it| State::Crc(Box::new(crc_fast::Digest::new(it)));
        let sha = |it| State::Sha(Box::new(digest::Context::new(it)));
        let state = match algorithm {
            Algorithm::Crc32 => crc(CrcAlgorithm::Crc32IsoHdlc),
            Algorithm::Crc32c => crc(CrcAlgorithm::Crc32Iscsi),
            Algorithm::Crc64Nvme => crc(CrcAlgorithm::Crc64Nvme),
            Algorithm::Sha1 => sha(&digest::SHA1_FOR_LEGACY_USE_ONLY),
            Algorithm::Sha256 => sha(&digest::SHA256),
        };
        Self { algorithm, state }
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        match &mut self.state {
            State::Crc(it) => it.update(bytes),
            State::Sha(it) => it.update(bytes),
        }
    }

    pub(super) fn finish(self) -> Checksum {
        let algorithm = self.algorithm;
        let value = match self.state {
            State::Crc(it) if algorithm == Algorithm::Crc64Nvme => {
                STANDARD.encode(it.finalize().to_be_bytes())
            }
            State::Crc(it) => STANDARD.encode((it.finalize() as u32).to_be_bytes()),
            State::Sha(it) => STANDARD.encode(it.finish()),
        };
        Checksum { algorithm, value }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn algorithms_give_their_check_values() {
        for (name, start) in [
            ("crc32", "cbf43926"),
            ("CRC32C", "e3069283"),
            ("crc64nvme", "ae8b14860a799888"),
            ("sha1", "f7c3bc1d808e"),
            ("sha256", "15e2b0d3c338"),
        ] {
            let mut hasher = Hasher::new(Algorithm::parse(name).unwrap());
            hasher.update(b"1234");
            hasher.update(b"56789");
            let bytes = STANDARD.decode(hasher.finish().value).unwrap();
            assert!(crate::hex::encode(&bytes).starts_with(start), "{name}");
        }
    }
}
