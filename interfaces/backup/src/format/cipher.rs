//! [`DataKey`] and [`Cipher`]: the encryption of format 2.
//!
//! A target has one random data key. BLAKE3 derives from it a public id, a key for the hashes in
//! names, and a key for each file's path, so no file can take the place of another. Each message in
//! a file is compressed first, and then stored as:
//!
//! | Bytes | Field |
//! |---|---|
//! | 16 | the salt: a hash of the plaintext, keyed with the file's key |
//! | n | AES-256-GCM with a zero nonce. Its key is a hash of the salt, keyed likewise |
//! | 16 | the tag |
//!
//! The salt is a synthetic IV, as in SIV. Different messages never share an AES key, although
//! writers have neither counters nor random numbers.

use std::borrow::Cow;
use std::fmt;

use blake3::{derive_key, keyed_hash};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};

use super::Flaw;

const SALT_LEN: usize = 16;

/// The secret of an encrypted target.
pub(crate) struct DataKey {
    pub(crate) id: KeyId,
    pub(crate) secret: [u8; 32],
    names: [u8; 32],
    files: [u8; 32],
}

/// The public name of a data key. It tells a wrong key from damage.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct KeyId(pub(crate) u64);

/// How the messages of one file are stored.
pub(crate) enum Cipher {
    Plain,
    Keyed(KeyId, [u8; 32]),
}

impl DataKey {
    pub(crate) fn new(secret: [u8; 32]) -> Self {
        let id = derive_key("dunlin backup format 2 key id", &secret);
        Self {
            id: KeyId(u64::from_be_bytes(first(id))),
            secret,
            names: derive_key("dunlin backup format 2 names", &secret),
            files: derive_key("dunlin backup format 2 files", &secret),
        }
    }

    /// Returns a keyed hash for the name of a file, which confirms no guess of `bytes`.
    pub(crate) fn blind<const N: usize>(&self, bytes: &[u8]) -> [u8; N] {
        first(keyed_hash(&self.names, bytes).into())
    }

    pub(crate) fn cipher(&self, path: &str) -> Cipher {
        Cipher::Keyed(self.id, keyed_hash(&self.files, path.as_bytes()).into())
    }
}

impl Cipher {
    pub(crate) fn key_id(&self) -> Option<KeyId> {
        match self {
            Self::Plain => None,
            Self::Keyed(id, _) => Some(*id),
        }
    }

    /// Appends a message to `out`.
    pub(crate) fn encrypt(&self, message: &[u8], out: &mut Vec<u8>) {
        let Self::Keyed(_, file) = self else {
            return out.extend_from_slice(message);
        };
        let salt = first(keyed_hash(keyed_hash(file, b"salt").as_bytes(), message).into());
        out.reserve(SALT_LEN + message.len() + MAX_TAG_LEN);
        out.extend(salt);
        let start = out.len();
        out.extend_from_slice(message);
        let (key, nonce) = one_time_key(file, &salt);
        let tag = key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut out[start..]);
        out.extend_from_slice(tag.expect("a message has less than 64 GiB").as_ref());
    }

    pub(crate) fn decrypt<'a>(&self, stored: &'a [u8]) -> Result<Cow<'a, [u8]>, Flaw> {
        let Self::Keyed(_, file) = self else {
            return Ok(stored.into());
        };
        let forged = || Flaw::damaged("fails authentication: it was altered or renamed");
        let (salt, rest) = stored.split_first_chunk().ok_or_else(forged)?;
        let ((key, nonce), mut message) = (one_time_key(file, salt), rest.to_vec());
        let opened = key.open_in_place(nonce, Aad::empty(), &mut message);
        let len = opened.map_err(|_| forged())?.len();
        message.truncate(len);
        Ok(message.into())
    }
}

fn one_time_key(file: &[u8; 32], salt: &[u8; SALT_LEN]) -> (LessSafeKey, Nonce) {
    let key = UnboundKey::new(&AES_256_GCM, keyed_hash(file, salt).as_bytes());
    let key = LessSafeKey::new(key.expect("a hash has 256 bits"));
    (key, Nonce::assume_unique_for_key([0; NONCE_LEN]))
}

fn first<const N: usize>(hash: [u8; 32]) -> [u8; N] {
    *hash.first_chunk().expect("it is no longer than a hash")
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DataKey({})", self.id)
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encrypted(secret: u8, path: &str, message: &[u8]) -> Vec<u8> {
        let (cipher, mut out) = (DataKey::new([secret; 32]).cipher(path), Vec::new());
        cipher.encrypt(message, &mut out);
        out
    }

    #[test]
    fn a_message_opens_only_unchanged_at_its_path_with_its_key() {
        let (cipher, stored) = (
            DataKey::new([1; 32]).cipher("a"),
            encrypted(1, "a", b"text"),
        );
        assert_eq!(cipher.decrypt(&stored), Ok(b"text".into()));
        assert!(cipher.decrypt(&encrypted(1, "b", b"text")).is_err());
        assert!(cipher.decrypt(&encrypted(2, "a", b"text")).is_err());
        for bit in 0..stored.len() * 8 {
            let mut flipped = stored.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(cipher.decrypt(&flipped).is_err());
            assert!(cipher.decrypt(&stored[..bit / 8]).is_err());
        }
    }

    #[test]
    fn a_rewritten_file_reuses_no_key_stream() {
        let [old, new] = [b"the same, then 1", b"the same, then 2"].map(|it| encrypted(1, "a", it));
        assert_ne!(old[SALT_LEN..][..8], new[SALT_LEN..][..8]);
    }
}
