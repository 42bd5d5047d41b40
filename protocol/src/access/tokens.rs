//! `Tokens`: the tokens with which clients of the HTTP interface prove who they are.
//!
//! One record of the keyspace `system` has all of them. So an interface reads them at once, and a
//! token that somebody made up costs no read of its own.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde::{Deserialize, Serialize};

use crate::access::rights::Rights;
use crate::time::Millis;

/// How the text of every token begins. Programs that look for leaked secrets can find it.
const START: &str = "dunlin";
const MAX_NAME: usize = 64;

/// All tokens of a cluster, by their names.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Tokens(pub BTreeMap<String, Token>);

/// What the cluster knows of a token. The text that the client sends cannot be found out from it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Token {
    /// The BLAKE3 of the text.
    #[serde(with = "serde_bytes")]
    pub(crate) hash: [u8; 32],
    /// What the client may do.
    pub rights: Rights,
    /// When the token was created.
    pub created_at: Millis,
    /// When it ends, or [`Millis::NONE`].
    pub ends_at: Millis,
}

/// Why a token cannot be created, or why tokens cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The name cannot be part of a token.
    #[error("the name of a token has 1 to {MAX_NAME} letters, digits and hyphens")]
    Name,
    /// There is a token of this name.
    #[error("there is a token of this name: revoke it first, or use another name")]
    Taken,
    /// All tokens together are too large for a record.
    #[error("there are too many tokens: revoke some first")]
    TooMany,
    /// The record has something else.
    #[error("the record of the tokens is damaged: {0}")]
    Damaged(#[from] rmp_serde::decode::Error),
}

impl Tokens {
    /// The key of the record in the keyspace `system`.
    pub const KEY: &'static [u8] = crate::system::TOKENS;
    /// Maximum size of the record in bytes. That is enough for a thousand tokens.
    const MAX_LEN: usize = 256 << 10;

    /// Reads the record.
    ///
    /// # Errors
    /// Fails if it has something else.
    pub fn from_bytes(record: &[u8]) -> Result<Self, TokenError> {
        Ok(rmp_serde::from_slice(record)?)
    }

    /// Writes the record.
    ///
    /// # Errors
    /// Fails if there are too many tokens.
    pub fn to_bytes(&self) -> Result<Vec<u8>, TokenError> {
        let record = rmp_serde::to_vec(self).expect("memory takes every record");
        if record.len() <= Self::MAX_LEN {
            Ok(record)
        } else {
            Err(TokenError::TooMany)
        }
    }

    /// Adds a token. Returns the text that its client has to send. `secret` must come from a
    /// generator of cryptographic random numbers.
    ///
    /// # Errors
    /// Fails if the name is not valid, or taken by a token that has not expired.
    pub fn create(
        &mut self,
        name: &str,
        secret: [u8; 32],
        rights: Rights,
        created_at: Millis,
        ends_at: Millis,
    ) -> Result<String, TokenError> {
        let is_part = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        if name.is_empty() || name.len() > MAX_NAME || !name.bytes().all(is_part) {
            return Err(TokenError::Name);
        }
        self.0.retain(|_, token| !token.has_ended(created_at));
        if self.0.contains_key(name) {
            return Err(TokenError::Taken);
        }
        let mut text = format!("{START}.{name}.");
        for byte in secret {
            write!(text, "{byte:02x}").expect("memory takes every text");
        }
        let token = Token {
            hash: *blake3::hash(text.as_bytes()).as_bytes(),
            rights,
            created_at,
            ends_at,
        };
        self.0.insert(name.to_owned(), token);
        Ok(text)
    }

    /// Returns the rights of a client that sends this text, or `None` if there is no such token.
    pub fn rights_of(&self, text: &str, now: Millis) -> Option<&Rights> {
        let mut parts = text.split('.');
        let name = parts
            .next()
            .filter(|start| *start == START)
            .and(parts.next())?;
        let token = self.0.get(name)?;
        // blake3::Hash compares in constant time.
        let is_right = blake3::hash(text.as_bytes()) == blake3::Hash::from_bytes(token.hash);
        (is_right && !token.has_ended(now)).then_some(&token.rights)
    }
}

impl Token {
    /// Returns whether the token has expired.
    pub fn has_ended(&self, now: Millis) -> bool {
        self.ends_at.is_some() && self.ends_at <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::rights::Right;

    #[test]
    fn a_token_is_known_by_its_whole_text_until_it_expires() {
        let mut tokens = Tokens::default();
        let rights = Rights::default().with("default", Right::Read);
        let mut create = |name: &str, secret: u8, ends_at: u64| {
            let ends_at = Millis(ends_at);
            tokens.create(name, [secret; 32], rights.clone(), Millis(5), ends_at)
        };
        let text = create("app", 1, 0).expect("it is the first");
        let short = create("short", 2, 9).expect("it has another name");
        assert!(matches!(create("app", 3, 0), Err(TokenError::Taken)));
        for name in ["", "a.b", "a b", &"a".repeat(65)] {
            assert!(matches!(create(name, 3, 0), Err(TokenError::Name)));
        }
        assert!(text.starts_with("dunlin.app.0101"), "{text}");

        let record = tokens.to_bytes().expect("it is small");
        let mut tokens = Tokens::from_bytes(&record).expect("it was just written");
        let now = Millis(8);
        assert_eq!(tokens.rights_of(&text, now), Some(&rights));
        assert_eq!(tokens.rights_of(&short, now), Some(&rights));
        assert_eq!(tokens.rights_of(&short, Millis(9)), None);
        let other_name = text.replace("app", "short");
        let longer = format!("{text}0");
        let other_start = text.replace("dunlin", "Dunlin");
        for wrong in [
            "",
            "dunlin",
            "dunlin.app",
            "dunlin.app.",
            &other_name,
            &longer,
            &other_start,
        ] {
            assert_eq!(tokens.rights_of(wrong, now), None, "{wrong}");
        }
        assert!(Tokens::from_bytes(b"garbage").is_err());

        // A new token takes the place of one that has expired.
        let again = tokens.create("short", [4; 32], Rights::default(), Millis(9), Millis::NONE);
        assert!(again.is_ok() && tokens.0.len() == 2);
    }

    #[test]
    fn too_many_tokens_are_refused() {
        let mut tokens = Tokens::default();
        let made = tokens.create("0", [0; 32], Rights::all(), Millis(1), Millis::NONE);
        made.expect("the name is free");
        let token = tokens.0["0"].clone();
        let many = (0..10_000).map(|name| (name.to_string(), token.clone()));
        tokens.0.extend(many);
        assert!(matches!(tokens.to_bytes(), Err(TokenError::TooMany)));
        tokens.0.retain(|name, _| name.len() < 4);
        assert!(tokens.to_bytes().is_ok());
    }
}
