//! The envelope of manifests, indexes, chunks, leases and key files. Its first two fields and its
//! checksum stay the same in all formats, so a reader can tell a newer format from damage.
//!
//! | Bytes | Field |
//! |---|---|
//! | 8 | `DUNLINBK` |
//! | 2 | the format, little-endian |
//! | 1 | the [`Kind`] |
//! | 8 | only in format 2: the [`KeyId`], big-endian |
//! | n | a zstd frame that states its length. Its content is a chunk, or else MessagePack |
//! | 32 | BLAKE3 of all before |
//!
//! Format 2 [encrypts](super::cipher) the frame. A [key file](super::key_file) has its own body.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Cipher, Flaw, KeyId, hash};

const MAGIC: &[u8; 8] = b"DUNLINBK";
/// The format of a plain target.
const PLAIN: u16 = 1;
/// The format of an encrypted target, and the newest one that this release reads.
const ENCRYPTED: u16 = 2;
/// Maximum number of bytes that an envelope adds to its frame.
const OVERHEAD: usize = 128;
const ZSTD_LEVEL: i32 = 3;

/// What an envelope has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Manifest = 1,
    Index = 2,
    Chunk = 3,
    Claim = 4,
    Key = 5,
}

impl Kind {
    /// Maximum length of the content in bytes.
    fn max_len(self) -> usize {
        match self {
            Self::Chunk => super::Chunk::MAX_LEN,
            Self::Manifest | Self::Claim => 16 << 20,
            Self::Index => 64 << 20,
            Self::Key => 16 << 10,
        }
    }

    /// Maximum length of the envelope in bytes.
    pub(crate) fn max_sealed_len(self) -> u64 {
        (zstd::zstd_safe::compress_bound(self.max_len()) + OVERHEAD) as u64
    }
}

/// A structure that is stored in an envelope.
pub(crate) trait Sealed: Serialize + DeserializeOwned {
    const KIND: Kind;

    /// Whether it is free of contradictions. Readers rely on that.
    fn is_valid(&self) -> bool;

    fn encode(&self, cipher: &Cipher) -> Vec<u8> {
        let content = rmp_serde::to_vec_named(self).expect("memory takes every structure");
        seal(cipher, Self::KIND, &content)
    }

    fn decode(cipher: &Cipher, sealed: &[u8]) -> Result<Self, Flaw> {
        let decoded: Self = rmp_serde::from_slice(&unseal(cipher, Self::KIND, sealed)?)
            .map_err(|error| Flaw::damaged(format!("cannot be decoded: {error}")))?;
        if decoded.is_valid() {
            Ok(decoded)
        } else {
            Err(Flaw::damaged("contradicts itself"))
        }
    }
}

pub(crate) fn seal(cipher: &Cipher, kind: Kind, content: &[u8]) -> Vec<u8> {
    seal_frame(cipher, kind, &compress(content))
}

pub(crate) fn seal_frame(cipher: &Cipher, kind: Kind, frame: &[u8]) -> Vec<u8> {
    close(kind, cipher.key_id(), |out| {
        out.reserve(frame.len() + OVERHEAD);
        cipher.encrypt(frame, out);
    })
}

pub(crate) fn unseal(cipher: &Cipher, kind: Kind, sealed: &[u8]) -> Result<Vec<u8>, Flaw> {
    let body = open(kind, cipher.key_id(), sealed)?;
    decompress(&cipher.decrypt(body)?, kind.max_len())
}

/// Returns an envelope around what `body` appends.
pub(crate) fn close(kind: Kind, key: Option<KeyId>, body: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let format = key.map_or(PLAIN, |_| ENCRYPTED);
    let mut sealed = [MAGIC, &format.to_le_bytes()[..], &[kind as u8]].concat();
    sealed.extend(key.iter().flat_map(|id| id.0.to_be_bytes()));
    body(&mut sealed);
    sealed.extend(hash(&sealed));
    sealed
}

/// Checks an envelope, and returns its body.
pub(super) fn open(kind: Kind, key: Option<KeyId>, sealed: &[u8]) -> Result<&[u8], Flaw> {
    let checked = sealed.split_last_chunk::<32>();
    let Some((bytes, _)) = checked.filter(|(bytes, sum)| hash(bytes) == **sum) else {
        return Err(Flaw::damaged("does not match its checksum"));
    };
    let Some([low, high, found, rest @ ..]) = bytes.strip_prefix(MAGIC) else {
        return Err(Flaw::damaged("is not a backup file"));
    };
    let other = || Flaw::damaged("has the content of another file");
    let (used, body) = match (u16::from_le_bytes([*low, *high]), rest.split_first_chunk()) {
        (format, _) if format > ENCRYPTED => return Err(Flaw::Newer(format)),
        (PLAIN, _) => (None, rest),
        (ENCRYPTED, Some((id, body))) => (Some(KeyId(u64::from_be_bytes(*id))), body),
        _ => return Err(other()),
    };
    match kind {
        _ if *found != kind as u8 => Err(other()),
        _ if used == key => Ok(body),
        Kind::Manifest | Kind::Claim => Err(Flaw::OtherKey(used)),
        Kind::Index | Kind::Chunk | Kind::Key => Err(other()),
    }
}

pub(crate) fn compress(content: &[u8]) -> Vec<u8> {
    zstd::bulk::compress(content, ZSTD_LEVEL).expect("the buffer fits every input")
}

/// Decompresses a frame, unless it has more than `max_len` bytes.
pub(crate) fn decompress(frame: &[u8], max_len: usize) -> Result<Vec<u8>, Flaw> {
    let stated = zstd::zstd_safe::get_frame_content_size(frame);
    let Some(len) = stated.ok().flatten().filter(|len| *len <= max_len as u64) else {
        let reason = format!("has compressed data without a length of at most {max_len} bytes");
        return Err(Flaw::damaged(reason));
    };
    zstd::bulk::decompress(frame, len as usize)
        .map_err(|error| Flaw::damaged(format!("cannot be decompressed: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_and_every_cut_is_damage() {
        let sealed = seal(&Cipher::Plain, Kind::Chunk, b"content");
        assert_eq!(
            unseal(&Cipher::Plain, Kind::Chunk, &sealed),
            Ok(b"content".to_vec())
        );
        let is_damage = |bytes: &[u8]| {
            matches!(
                unseal(&Cipher::Plain, Kind::Chunk, bytes),
                Err(Flaw::Damaged(_))
            )
        };
        for bit in 0..sealed.len() * 8 {
            let mut flipped = sealed.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(is_damage(&flipped) && is_damage(&sealed[..bit / 8]));
        }
        assert!(is_damage(&seal(&Cipher::Plain, Kind::Index, b"content")));
    }

    #[test]
    fn a_newer_format_is_no_damage() {
        let mut sealed = [&MAGIC[..], &[3, 0, 9], b"anything"].concat();
        sealed.extend(hash(&sealed));
        assert_eq!(
            unseal(&Cipher::Plain, Kind::Manifest, &sealed),
            Err(Flaw::Newer(3))
        );
    }

    #[test]
    fn a_frame_cannot_grow_beyond_its_limit() {
        let zeros = vec![0; 2_000];
        let stated = compress(&zeros);
        assert_eq!(decompress(&stated, 2_000).as_ref(), Ok(&zeros));
        assert!(decompress(&stated, 1_999).is_err());
        let mut encoder = zstd::bulk::Compressor::new(1).expect("it is in memory");
        encoder.include_contentsize(false).expect("zstd has that");
        let unstated = encoder.compress(&zeros).expect("it is in memory");
        assert!(decompress(&unstated, 9_000).is_err());
        let hidden = [compress(b"a"), stated].concat();
        assert!(decompress(&hidden, 9_000).is_err());
    }
}
