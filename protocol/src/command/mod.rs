//! `Command`: a change that a proposer computes from the current value (docs/protocol.md 2.1).
//!
//! [`Edit`] is frozen with the client's API, and this type is not. A new type of value gets a
//! variant here, and a module beside [`hash`].

pub mod hash;

use serde::{Deserialize, Serialize};

use self::hash::HashEdit;
use crate::operation::Action;
use crate::operation::condition::{Condition, number_in};
use crate::operation::mutation::Edit;
use crate::record::Content;
use crate::record::manifest::WHOLE_LEN;

/// Maximum size of an encoded command, which bounds its work on a node's thread.
const MAX_LEN: usize = 64 << 10;

/// A change of the current value.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Command {
    /// A change of a hash. It needs [`Version::COMMANDS`](crate::Version::COMMANDS).
    Hash(HashEdit),
    /// A change of a value without a type.
    #[serde(skip)]
    Bytes(Edit),
}

/// Why a command changes nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum CommandError {
    /// A limit does not hold, or there is nothing to change.
    Unmet,
    /// The value has another type than the command.
    WrongType,
    /// The value is marked with the command's type, and cannot be decoded.
    Damaged,
    /// The value to increment is not a number.
    NotANumber,
    /// The sum does not fit into 64 bits.
    Overflow,
    /// The value would exceed [`WHOLE_LEN`].
    TooLarge,
}

impl Command {
    /// The conditions that mark an append as an encoded command. They contradict each other, so a
    /// node that does not know the command changes nothing.
    pub(crate) const MARKER: [Condition; 2] = [Condition::Absent, Condition::Present];

    /// Returns the command that a write with these conditions and this edit stands for.
    pub fn decode(conditions: &[Condition], edit: &Edit) -> Self {
        edit.appended()
            .filter(|bytes| conditions == Self::MARKER && bytes.len() <= MAX_LEN)
            .and_then(|bytes| rmp_serde::from_slice(bytes).ok())
            .unwrap_or_else(|| Self::Bytes(edit.clone()))
    }

    /// Returns the conditions and the edit that carry a typed command, unless it is too large.
    pub fn encode(self) -> Option<(Vec<Condition>, Edit)> {
        let bytes = rmp_serde::to_vec(&self).ok();
        let (bytes, max_len) = (bytes.filter(|it| it.len() <= MAX_LEN)?.into(), None);
        Some((Self::MARKER.into(), Edit::Append { bytes, max_len }))
    }

    /// Whether an action has the marker of a typed command. This decodes nothing.
    pub fn is_marked(action: &Action) -> bool {
        matches!(action, Action::Write { conditions, .. } if *conditions == Self::MARKER)
    }

    /// Returns the content that follows the live value, and the command's result.
    pub fn apply(&self, current: Option<&Content>) -> Result<(Content, Option<i64>), CommandError> {
        let attributes = current.and_then(Content::attributes);
        let is_hash = attributes.is_some_and(hash::is_hash);
        let is_typed = attributes.is_some_and(hash::is_collection);
        let mut attributes = attributes.cloned().unwrap_or_default();
        if let Some(bytes) = current.and_then(Content::bytes)
            && !matches!(self, Self::Bytes(Edit::Keep))
        {
            attributes.drop_checksum_of(bytes);
        }
        let stored = |error| current.map(|it| it.bytes().ok_or(error)).transpose();
        let (value, result) = match self {
            Self::Bytes(Edit::Keep) => {
                return Ok((current.ok_or(CommandError::Unmet)?.clone(), None));
            }
            Self::Bytes(Edit::Increment { by, min, max }) => {
                let number = stored(CommandError::NotANumber)?.map_or(Some(0), |it| number_in(it));
                let number = number.filter(|_| !is_typed);
                let sum = number.ok_or(CommandError::NotANumber)?.checked_add(*by);
                let sum = sum.ok_or(CommandError::Overflow)?;
                if min.is_some_and(|min| sum < min) || max.is_some_and(|max| sum > max) {
                    return Err(CommandError::Unmet);
                }
                (sum.to_string().into(), sum)
            }
            Self::Bytes(Edit::Append { .. }) if is_typed => return Err(CommandError::WrongType),
            Self::Bytes(Edit::Append { bytes, max_len }) => {
                let len = current.map_or(0, Content::full_len) + bytes.len() as u64;
                if max_len.is_some_and(|most| len > most) {
                    return Err(CommandError::Unmet);
                }
                let before = stored(CommandError::TooLarge)?.map_or(&[][..], |it| it);
                if len > WHOLE_LEN as u64 {
                    return Err(CommandError::TooLarge);
                }
                let value = [before, bytes].concat().into();
                return Ok((Content::Value(value, attributes), Some(len as i64)));
            }
            Self::Hash(_) if current.is_some() && !is_hash => return Err(CommandError::WrongType),
            Self::Hash(edit) => match edit.apply(stored(CommandError::Damaged)?.map(|it| &**it))? {
                (None, result) => return Ok((Content::Tombstone, Some(result))),
                (Some(value), result) => {
                    hash::mark(&mut attributes);
                    (value, result)
                }
            },
        };
        attributes.drop_stale_digests(|| blake3::hash(&value));
        Ok((Content::Value(value, attributes), Some(result)))
    }
}
