//! [`Identity`] and [`Recipient`]: the private and public keys of age, and their files.

#![allow(deprecated, reason = "age-keygen generates X25519 keys by default")]

use std::fmt;

use age::secrecy::ExposeSecret;
use age::{pq, x25519};
use dunlin_protocol::forms::unquote;

use crate::error::Error;
use crate::format::DataKey;

const SECRET_PREFIX: &str = "AGE-SECRET-KEY-";

/// A private key of age.
#[derive(Clone)]
pub struct Identity(Private);

#[derive(Clone)]
enum Private {
    X25519(x25519::Identity),
    PostQuantum(Box<pq::Identity>),
}

/// A public key of age.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recipient(Public);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Public {
    X25519(x25519::Recipient),
    PostQuantum(Box<pq::Recipient>),
}

impl Identity {
    /// Generates an X25519 identity from the system's randomness.
    pub fn generate() -> Self {
        Self(Private::X25519(x25519::Identity::generate()))
    }

    /// Generates a hybrid ML-KEM-768 and X25519 identity from the system's randomness.
    pub fn generate_post_quantum() -> Self {
        Self(Private::PostQuantum(pq::Identity::generate().into()))
    }

    /// Parses an identity file: one key per line, and comments after `#`.
    ///
    /// # Errors
    /// Fails if it has no key, or anything else. The message never quotes the text.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, Error> {
        parse_lines(text, |line| {
            let line = line.to_ascii_uppercase();
            let key = line.parse().map(Private::X25519);
            match key.or_else(|_| line.parse().map(Box::new).map(Private::PostQuantum)) {
                Ok(key) => Ok(Self(key)),
                Err(_) if line.starts_with(SECRET_PREFIX) => Err("is mistyped or cut off"),
                Err(_) if line.starts_with("AGE1") => {
                    Err("is a public key, but even a backup needs the private key")
                }
                Err(_) if line.contains("AGE ENCRYPTED FILE") => {
                    Err("begins an encrypted file: decrypt it with `age --decrypt`")
                }
                Err(_) => Err(
                    "does not start with AGE-SECRET-KEY-. SSH keys and plugins are not supported",
                ),
            }
        })
    }

    /// Returns whether a text seems to contain a private key, so that no message may quote it.
    pub fn is_in(text: &str) -> bool {
        let text = text.to_ascii_uppercase();
        let mut rests = text.split(SECRET_PREFIX).skip(1);
        rests.any(|it| it.len() > 40 && (it.starts_with('1') || it.starts_with("PQ-1")))
    }

    /// Returns the text of an identity file, with the private key.
    pub fn to_file(&self) -> String {
        let secret = match &self.0 {
            Private::X25519(key) => key.to_string(),
            Private::PostQuantum(key) => key.to_string(),
        };
        let (public, secret) = (self.recipient(), secret.expose_secret());
        format!("# public key: {public}\n{secret}\n")
    }

    /// Returns the public key.
    pub fn recipient(&self) -> Recipient {
        Recipient(match &self.0 {
            Private::X25519(key) => Public::X25519(key.to_public()),
            Private::PostQuantum(key) => Public::PostQuantum(key.to_public().into()),
        })
    }

    pub(super) fn unwrap_key(&self, wrapped: &[u8]) -> Option<DataKey> {
        let secret = match &self.0 {
            Private::X25519(key) => age::decrypt(key, wrapped),
            Private::PostQuantum(key) => age::decrypt(&**key, wrapped),
        };
        secret.ok()?.try_into().ok().map(DataKey::new)
    }
}

impl Recipient {
    /// Parses a recipients file: one key per line, and comments after `#`.
    ///
    /// # Errors
    /// Fails if it has no key, or anything else. The message never quotes the text.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, Error> {
        parse_lines(text, |line| {
            let line = line.to_ascii_lowercase();
            let key = line.parse().map(Public::X25519);
            match key.or_else(|_| line.parse().map(Box::new).map(Public::PostQuantum)) {
                Ok(Public::X25519(_)) if has_low_order(&line) => Err("is the key of no identity"),
                Ok(key) => Ok(Self(key)),
                Err(_) if Identity::is_in(&line) => {
                    Err("is a private key: give its public key, which starts with age1")
                }
                Err(_) if line.starts_with("age1") => {
                    Err("is mistyped or cut off, or needs a plugin, which is not supported")
                }
                Err(_) => Err("does not start with age1. SSH keys are not supported"),
            }
        })
    }

    pub(super) fn wrap_key(&self, key: &DataKey) -> Vec<u8> {
        let wrapped = match &self.0 {
            Public::X25519(public) => age::encrypt(public, &key.secret),
            Public::PostQuantum(public) => age::encrypt(&**public, &key.secret),
        };
        wrapped.expect("one native recipient cannot fail")
    }
}

/// Returns whether every secret shared with this X25519 recipient is zero, at which age panics.
fn has_low_order(recipient: &str) -> bool {
    let point = bech32::decode(recipient).ok();
    let point = point.and_then(|(_, bytes)| bytes.try_into().ok());
    point.is_none_or(|it| x25519_dalek::x25519([1; 32], it) == [0; 32])
}

fn parse_lines<T>(text: &str, parse: fn(&str) -> Result<T, &'static str>) -> Result<Vec<T>, Error> {
    let mut keys = Vec::new();
    for (line, number) in text.lines().zip(1..) {
        let line = unquote(line.split('#').next().unwrap_or_default());
        if !line.is_empty() {
            keys.push(parse(line).map_err(|why| Error::Invalid(format!("line {number} {why}")))?);
        }
    }
    if keys.is_empty() {
        return Err(Error::Invalid("it contains no key".to_owned()));
    }
    Ok(keys)
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Identity").finish_non_exhaustive()
    }
}

impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Public::X25519(key) => key.fmt(f),
            Public::PostQuantum(key) => key.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_keys_survive_their_files() -> Result<(), Error> {
        let key = DataKey::new([7; 32]);
        for made in [Identity::generate(), Identity::generate_post_quantum()] {
            let read = Identity::parse_all(&made.to_file().replace('\n', " \r\n\r\n"))?;
            let public = Recipient::parse_all(&format!("\"{}\" # safe", made.recipient()))?;
            let unwrapped = read[0].unwrap_key(&public[0].wrap_key(&key));
            assert_eq!(unwrapped.map(|it| it.secret), Some(key.secret));
        }
        Ok(())
    }

    #[test]
    fn a_wrong_line_is_explained_and_never_quoted() {
        let made = Identity::generate();
        let (file, public) = (made.to_file(), made.recipient().to_string());
        let zero = bech32::encode::<bech32::Bech32>(bech32::Hrp::parse_unchecked("age"), &[0; 32]);
        let identity = |text: &str| Identity::parse_all(text).err();
        let recipient = |text: &str| Recipient::parse_all(text).err();
        for (error, said) in [
            (identity("# nothing\n"), "no key"),
            (identity(&file[..file.len() - 2]), "line 2 is mistyped"),
            (identity(&public), "is a public key"),
            (identity("-----BEGIN AGE ENCRYPTED FILE-----"), "--decrypt"),
            (identity("AGE-PLUGIN-YUBIKEY-1"), "not supported"),
            (recipient(&file), "line 2 is a private key"),
            (recipient(&public[..40]), "mistyped"),
            (recipient("ssh-ed25519 AAAA"), "not supported"),
            (recipient(&zero.expect("it is short")), "no identity"),
        ] {
            let message = error.expect(said).to_string();
            assert!(
                message.contains(said) && !Identity::is_in(&message),
                "{message}"
            );
        }
    }
}
