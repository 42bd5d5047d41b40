//! `Target`: the keyspace and the key that a path names.

use bytes::Bytes;

use crate::problem::Problem;

/// Path of the keyspaces.
const ROOT: &str = "/v1/kv/";

/// The keyspace and the key that a path names.
///
/// The key is everything after the keyspace, percent-decoded once. So `a//b`, `a/../b` and `a%2Fb`
/// are keys as they stand, and the last one is the key `a/b`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Target {
    pub(crate) keyspace: String,
    /// Empty if the path names only a keyspace.
    pub(crate) key: Bytes,
}

impl Target {
    /// Reads a path as it stands in the request.
    pub(crate) fn of(path: &str) -> Result<Self, Problem> {
        Self::below(ROOT, path)
    }

    /// Reads a path in which the keyspace follows `root`.
    pub(crate) fn below(root: &str, path: &str) -> Result<Self, Problem> {
        let rest = path.strip_prefix(root).unwrap_or_default();
        let (keyspace, key) = rest.split_once('/').unwrap_or((rest, ""));
        let keyspace = String::from_utf8(percent_decoded(keyspace)?)
            .map_err(|_| Problem::invalid("the name of the keyspace is not UTF-8"))?;
        Ok(Self {
            keyspace,
            key: percent_decoded(key)?.into(),
        })
    }
}

/// Decodes `%41` to `A`, once.
pub(super) fn percent_decoded(text: &str) -> Result<Vec<u8>, Problem> {
    let mut decoded = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        rest = after;
        if *first != b'%' {
            decoded.push(*first);
            continue;
        }
        let byte = match after {
            [high, low, ..] => digit(*high).zip(digit(*low)),
            _ => None,
        };
        let Some((high, low)) = byte else {
            let message = "a `%` in the URL is not followed by two hex digits: write it as `%25`";
            return Err(Problem::invalid(message));
        };
        decoded.push(high << 4 | low);
        rest = &after[2..];
    }
    Ok(decoded)
}

fn digit(hex: u8) -> Option<u8> {
    char::from(hex)
        .to_digit(16)
        .and_then(|digit| u8::try_from(digit).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_the_rest_of_the_path_decoded_once() {
        let check = |path: &str, keyspace: &str, key: &[u8]| {
            let target = Target::of(path).expect(path);
            assert_eq!(
                (&*target.keyspace, &target.key[..]),
                (keyspace, key),
                "{path}"
            );
        };
        check("/v1/kv/default/a", "default", b"a");
        check("/v1/kv/default/a/b", "default", b"a/b");
        check("/v1/kv/default/a%2Fb", "default", b"a/b");
        check("/v1/kv/default/a%252Fb", "default", b"a%2Fb");
        check("/v1/kv/default/a/../b//", "default", b"a/../b//");
        check("/v1/kv/default//a", "default", b"/a");
        check("/v1/kv/default/%00%fF+", "default", b"\0\xff+");
        check("/v1/kv/d%C3%A9/%C3%A9", "d\u{e9}", b"\xc3\xa9");
        check("/v1/kv/default", "default", b"");
        check("/v1/kv/default/", "default", b"");
        for path in ["/v1/kv/a/%", "/v1/kv/a/%4", "/v1/kv/a/%zz", "/v1/kv/%ff/a"] {
            assert!(Target::of(path).is_err(), "{path}");
        }
    }
}
