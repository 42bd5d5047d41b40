//! The S3 keys of tokens.
//!
//! SigV4 needs the secret itself, but the cluster stores only a token's hash, and backups contain
//! that. So a secret is a keyed hash of the token's hash, under a seed that plain backups omit.
//! It needs no record of its own, and is revoked with its token.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::access::tokens::{Token, TokenError, Tokens};
use crate::time::Millis;

/// How the text of every access key begins.
const START: &str = "DUNL";

/// Identifies a token in S3 requests. It is not secret.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AccessKey(u64);

/// The cluster's secret from which all S3 secret keys are derived.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct S3Seed(#[serde(with = "serde_bytes")] [u8; 32]);

/// The S3 credentials of a token.
#[derive(Clone)]
#[non_exhaustive]
pub struct S3Key {
    /// The name of the token.
    pub name: String,
    /// The access key id.
    pub access_key: AccessKey,
    /// The secret access key.
    pub secret_key: String,
}

impl AccessKey {
    fn of(token: &Token) -> Self {
        Self(u64::from_be_bytes(
            *token.hash.first_chunk().expect("a hash is longer"),
        ))
    }

    /// Returns `None` unless the text has the form of an access key.
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.strip_prefix(START).filter(|it| it.len() == 16)?;
        u64::from_str_radix(digits, 16).ok().map(Self)
    }
}

impl fmt::Display for AccessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{START}{:016X}", self.0)
    }
}

impl S3Seed {
    /// The key of the record in the keyspace `system`.
    pub const KEY: &[u8] = crate::system::S3_SEED;

    /// Creates a seed from cryptographically random bytes.
    pub fn new(random: [u8; 32]) -> Self {
        Self(random)
    }

    /// Reads the record.
    pub fn from_bytes(record: &[u8]) -> Result<Self, TokenError> {
        Ok(rmp_serde::from_slice(record)?)
    }

    /// Writes the record.
    pub fn to_bytes(&self) -> Vec<u8> {
        rmp_serde::to_vec(self).expect("writing to memory cannot fail")
    }

    /// Derives the credentials of a token.
    pub fn key_of(&self, name: &str, token: &Token) -> S3Key {
        S3Key {
            name: name.to_owned(),
            access_key: AccessKey::of(token),
            secret_key: blake3::keyed_hash(&self.0, &token.hash).to_hex()[..40].to_owned(),
        }
    }
}

impl fmt::Debug for S3Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Seed").finish_non_exhaustive()
    }
}

impl Tokens {
    /// Returns the unexpired token that has this access key, and its name.
    pub fn with_access_key(&self, key: AccessKey, now: Millis) -> Option<(&str, &Token)> {
        let (name, token) = self.0.iter().find(|(_, it)| AccessKey::of(it) == key)?;
        (!token.has_ended(now)).then_some((name, token))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::rights::Rights;

    #[test]
    fn keys_never_change_and_expire_with_their_token() {
        let mut tokens = Tokens::default();
        tokens
            .create("app", [1; 32], Rights::all(), Millis(1), Millis(9))
            .unwrap();
        let record = [&b"\xc4\x20"[..], &[2; 32]].concat();
        assert_eq!(S3Seed::new([2; 32]).to_bytes(), record);
        let key = S3Seed::from_bytes(&record)
            .unwrap()
            .key_of("app", &tokens.0["app"]);
        assert_eq!(
            format!("{} {}", key.access_key, key.secret_key),
            "DUNLA40DE234468DF543 591b72eea0e2136ec9fddf8c57746f2ce90b5546"
        );
        assert_ne!(
            S3Seed::new([3; 32])
                .key_of("app", &tokens.0["app"])
                .secret_key,
            key.secret_key
        );
        let parsed = AccessKey::parse(&key.access_key.to_string()).unwrap();
        assert!(tokens.with_access_key(parsed, Millis(8)).is_some());
        assert!(tokens.with_access_key(parsed, Millis(9)).is_none());
    }
}
