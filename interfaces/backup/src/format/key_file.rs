//! [`KeyFile`]: the data key of a target, wrapped for one recipient.
//!
//! Its [envelope](super::seal) contains:
//!
//! | Bytes | Field |
//! |---|---|
//! | 2 | n, little-endian |
//! | n | an age file, whose content is the data key |
//! | the rest | [encrypted](super::cipher): BLAKE3 of the age file, then the recipient as text |
//!
//! So each recipient can list and verify the files of the others, and nobody else can.

use super::seal::{Kind, close, open};
use super::{DataKey, Flaw, KeyName, Name, hash};

/// The content of a key file whose checksum is valid.
pub(crate) struct KeyFile {
    /// The age file.
    pub(crate) wrapped: Vec<u8>,
    label: Vec<u8>,
}

impl KeyFile {
    pub(crate) fn encode(key: &DataKey, recipient: &str, wrapped: &[u8]) -> Vec<u8> {
        let len = u16::try_from(wrapped.len()).expect("it has about 2 KiB at most");
        let label = [&hash(wrapped), recipient.as_bytes()].concat();
        let cipher = key.cipher(KeyName::of(key, recipient).path().as_ref());
        close(Kind::Key, Some(key.id), |out| {
            out.extend(len.to_le_bytes());
            out.extend_from_slice(wrapped);
            cipher.encrypt(&label, out);
        })
    }

    pub(crate) fn decode(name: KeyName, sealed: &[u8]) -> Result<Self, Flaw> {
        let (wrapped, label) = open(Kind::Key, Some(name.key), sealed)?
            .split_first_chunk()
            .and_then(|(len, rest)| rest.split_at_checked(u16::from_le_bytes(*len).into()))
            .ok_or_else(contradiction)?;
        Ok(Self {
            wrapped: wrapped.to_vec(),
            label: label.to_vec(),
        })
    }

    /// Authenticates the file, and returns its recipient.
    pub(crate) fn recipient(&self, name: KeyName, key: &DataKey) -> Result<String, Flaw> {
        let label = key.cipher(name.path().as_ref()).decrypt(&self.label)?;
        let text = label.strip_prefix(&hash(&self.wrapped));
        text.and_then(|it| String::from_utf8(it.to_vec()).ok())
            .filter(|it| KeyName::of(key, it) == name)
            .ok_or_else(contradiction)
    }
}

fn contradiction() -> Flaw {
    Flaw::damaged("contradicts itself")
}
