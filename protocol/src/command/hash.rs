//! Hashes, which map fields to values as in Redis.
//!
//! A hash is one value: the byte 1, and then each field and its value in the order of the fields.
//! Both are prefixed with their length in LEB128. An attribute marks the type.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::CommandError;
use crate::record::Attributes;
use crate::record::manifest::WHOLE_LEN;

const FORMAT: u8 = 1;
const TYPE: (&str, &str) = ("redis-type", "hash");

/// A field and its value.
pub type Pair<'a> = [&'a [u8]; 2];

/// A change of a hash. A missing value counts as an empty hash.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum HashEdit {
    /// Sets fields. The result is the number of new fields.
    Set(Vec<[Bytes; 2]>),
    /// Sets a field that does not exist. The result is 1.
    SetIfAbsent([Bytes; 2]),
    /// Deletes fields, and the hash with its last field. The result is their number.
    Delete(Vec<Bytes>),
    /// Adds to a field, which counts as 0 if it is missing. The result is the sum.
    Increment(Bytes, i64),
}

impl HashEdit {
    /// Returns the hash that follows `stored`, unless it is empty, and the result.
    pub fn apply(&self, stored: Option<&[u8]>) -> Result<(Option<Bytes>, i64), CommandError> {
        let old = decode(stored)?;
        let (hash, result) = match self {
            Self::Set(pairs) => insert(&old, pairs)?,
            Self::SetIfAbsent([field, _]) if find(&old, field).is_some() => {
                return Err(CommandError::Unmet);
            }
            Self::SetIfAbsent(pair) => insert(&old, std::slice::from_ref(pair))?,
            Self::Delete(fields) => {
                let (mut fields, mut kept) = (Vec::from_iter(fields), old.clone());
                fields.sort_unstable();
                kept.retain(|[field, _]| fields.binary_search_by_key(field, |it| it).is_err());
                match (kept.len(), (old.len() - kept.len()) as i64) {
                    (_, 0) => return Err(CommandError::Unmet),
                    (0, removed) => return Ok((None, removed)),
                    (_, removed) => (encode(&kept)?, removed),
                }
            }
            Self::Increment(field, by) => {
                let text = find(&old, field).unwrap_or(b"0");
                let number = str::from_utf8(text).ok().and_then(|it| it.parse().ok());
                // Redis refuses forms such as `007` and `+5`.
                let number = number.filter(|it: &i64| it.to_string().as_bytes() == text);
                let sum = number.ok_or(CommandError::NotANumber)?.checked_add(*by);
                let sum = sum.ok_or(CommandError::Overflow)?;
                (
                    insert(&old, &[[field.clone(), sum.to_string().into()]])?.0,
                    sum,
                )
            }
        };
        Ok((Some(hash), result))
    }
}

/// Whether these attributes mark their value as a hash.
pub fn is_hash(attributes: &Attributes) -> bool {
    (attributes.0.iter()).any(|(name, value)| (&**name, &**value) == TYPE)
}

/// Whether a value is a hash, or one of Redis's other collections.
pub(super) fn is_collection(attributes: &Attributes) -> bool {
    attributes
        .0
        .iter()
        .any(|(name, kind)| name == TYPE.0 && matches!(&**kind, "hash" | "list" | "set" | "zset"))
}

/// Marks a value as a hash.
pub fn mark(attributes: &mut Attributes) {
    if !is_hash(attributes) {
        attributes.0.push((TYPE.0.to_owned(), TYPE.1.to_owned()));
    }
}

/// Returns the value of a field.
pub fn find<'a>(pairs: &[Pair<'a>], field: &[u8]) -> Option<&'a [u8]> {
    let at = pairs.binary_search_by_key(&field, |it| it[0]).ok()?;
    Some(pairs[at][1])
}

/// Returns the pairs of a stored hash, in the order of their fields.
pub fn decode(stored: Option<&[u8]>) -> Result<Vec<Pair<'_>>, CommandError> {
    let rest = stored.unwrap_or(&[FORMAT]).strip_prefix(&[FORMAT]);
    let rest = rest.filter(|it| it.len() < WHOLE_LEN);
    let (mut rest, mut pairs) = (rest.ok_or(CommandError::Damaged)?, Vec::new());
    while !rest.is_empty() {
        let pair = take(&mut rest).zip(take(&mut rest));
        pairs.push(Pair::from(pair.ok_or(CommandError::Damaged)?));
    }
    let is_sorted = pairs.is_sorted_by(|a, b| a[0] < b[0]);
    is_sorted.then_some(pairs).ok_or(CommandError::Damaged)
}

/// Returns the hash with these pairs, and the number of new fields.
fn insert(old: &[Pair<'_>], new: &[[Bytes; 2]]) -> Result<(Bytes, i64), CommandError> {
    // The sort is stable, so the latest value of a field comes first, and stays.
    let new = new.iter().rev().map(|[field, value]| [&**field, &**value]);
    let mut pairs = Vec::from_iter(new.chain(old.iter().copied()));
    pairs.sort_by_key(|it| it[0]);
    pairs.dedup_by_key(|it| it[0]);
    Ok((encode(&pairs)?, (pairs.len() - old.len()) as i64))
}

fn encode(pairs: &[Pair<'_>]) -> Result<Bytes, CommandError> {
    let prefix_len = |part: &[u8]| part.len().max(1).ilog2() as usize / 7 + 1;
    let parts = pairs.as_flattened();
    let len = 1 + parts
        .iter()
        .map(|it| prefix_len(it) + it.len())
        .sum::<usize>();
    if len > WHOLE_LEN {
        return Err(CommandError::TooLarge);
    }
    let mut bytes = Vec::with_capacity(len);
    bytes.push(FORMAT);
    for part in parts {
        let mut len = part.len();
        while len >= 0x80 {
            bytes.push(len as u8 | 0x80);
            len >>= 7;
        }
        bytes.push(len as u8);
        bytes.extend_from_slice(part);
    }
    Ok(bytes.into())
}

fn take<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut len = 0;
    for shift in [0, 7, 14] {
        let byte = *rest.split_off_first()?;
        len |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return rest.split_off(..len);
        }
    }
    None
}
