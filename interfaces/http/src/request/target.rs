//! `Target`: the keyspace and the key that a path names.

use bytes::Bytes;
use dunlin_protocol::CollectionKind;

use super::Collection;
use crate::problem::Problem;

/// The paths that share the handlers of keys.
const ROOTS: [(&str, Option<CollectionKind>); 3] = [
    ("/v1/kv/", None),
    ("/v1/maps/", Some(CollectionKind::Map)),
    ("/v1/sets/", Some(CollectionKind::Set)),
];

/// The keyspace and the key that a path names.
///
/// The key is everything after the keyspace, percent-decoded once. So `a//b`, `a/../b` and `a%2Fb`
/// are keys as they stand, and the last one is the key `a/b`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Target {
    pub(crate) keyspace: String,
    pub(crate) collection: Option<Collection>,
    /// Empty if the path names only a keyspace or a collection. A field has its whole key here.
    pub(crate) key: Bytes,
}

impl Target {
    /// Reads a path as it stands in the request.
    pub(crate) fn of(path: &str) -> Result<Self, Problem> {
        let (rest, kind) = strip_root(path).unwrap_or_default();
        let Some(kind) = kind else {
            return Self::below("", rest);
        };
        let mut parts = rest.splitn(3, '/');
        let mut target = Self::below("", parts.next().unwrap_or_default())?;
        let name = percent_decoded(parts.next().unwrap_or_default())?;
        let collection = target
            .collection
            .insert(Collection::new(kind, name.into())?);
        if let Some(field) = parts.next() {
            target.key = collection.key(&percent_decoded(field)?)?;
        }
        Ok(target)
    }

    /// Reads a path that ends in `:ACTION`. Returns `None` if it does not.
    pub(crate) fn with_action(path: &str) -> Result<Option<(Self, String)>, Problem> {
        let path = path.replace("%3A", ":").replace("%3a", ":");
        let Some((path, action)) = path.rsplit_once(':') else {
            return Ok(None);
        };
        let action = String::from_utf8_lossy(&percent_decoded(action)?).into_owned();
        Ok(Some((Self::of(path)?, action)))
    }

    /// Returns whether [`of`](Self::of) applies to a path.
    pub(crate) fn is_in(path: &str) -> bool {
        strip_root(path).is_some()
    }

    /// Returns whether a path names a single key, field or member.
    pub(crate) fn is_single(path: &str) -> bool {
        strip_root(path)
            .is_some_and(|(rest, kind)| rest.matches('/').count() > usize::from(kind.is_some()))
    }

    /// Reads a path in which the keyspace follows `root`.
    pub(crate) fn below(root: &str, path: &str) -> Result<Self, Problem> {
        let rest = path.strip_prefix(root).unwrap_or_default();
        let (keyspace, key) = rest.split_once('/').unwrap_or((rest, ""));
        let keyspace = String::from_utf8(percent_decoded(keyspace)?)
            .map_err(|_| Problem::invalid("the name of the keyspace is not UTF-8"))?;
        Ok(Self {
            keyspace,
            collection: None,
            key: percent_decoded(key)?.into(),
        })
    }
}

fn strip_root(path: &str) -> Option<(&str, Option<CollectionKind>)> {
    ROOTS
        .iter()
        .find_map(|(root, kind)| Some((path.strip_prefix(root)?, *kind)))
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
