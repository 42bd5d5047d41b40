//! What a write makes of the present record: its conditions, its limits, and the change itself.

use std::cmp::Ordering;

use dunlin_protocol::{Bound, Condition, Content, Edit, Millis, Mutation, WHOLE_LEN, number_in};

use super::Case;

/// The content that follows the present one.
pub(super) struct Change {
    pub(super) content: Content,
    pub(super) expires_at: Millis,
    /// The sum after an increment, or the length after an append.
    pub(super) number: Option<i64>,
}

/// Why there is no change.
pub(super) enum Stop {
    /// The content of the record is needed to tell.
    Incomplete,
    /// A condition or a limit does not hold.
    Fails,
    /// The value should be a number and is none, or the sum would be none.
    NotANumber,
    /// The value is too large to be compared or changed, or would be too large then.
    TooLarge,
}

impl Case<'_> {
    /// Returns what the write makes of the present record, if its conditions hold.
    pub(super) fn write(
        &self,
        conditions: &[Condition],
        mutation: &Mutation,
    ) -> Result<Change, Stop> {
        match conditions {
            // Together, these name a tombstone, or with zero a key that has no record.
            [Condition::Absent, Condition::Version(version)]
            | [Condition::Version(version), Condition::Absent]
                if !self.is_live() && self.head().version == *version => {}
            _ => conditions.iter().try_for_each(|c| self.check(c))?,
        }
        let (edit, expiry) = match mutation {
            Mutation::Put { .. } | Mutation::PutChunked { .. } | Mutation::Delete => {
                let stored = mutation.stored(self.op_id);
                let (content, expires_at) = stored.unwrap_or((Content::Tombstone, Millis::NONE));
                return Ok(Change {
                    content,
                    expires_at,
                    number: None,
                });
            }
            Mutation::Edit { edit, expiry } => (edit, expiry),
        };
        let present = if self.is_live() {
            Some(self.content()?)
        } else {
            None
        };
        let attributes = || present.and_then(Content::attributes).cloned();
        let (content, number) = match edit {
            Edit::Keep => (present.ok_or(Stop::Fails)?.clone(), None),
            Edit::Increment { by, min, max } => {
                let number = present.map_or(Some(0), |present| number_in(present.bytes()?));
                let sum = number.and_then(|number| number.checked_add(*by));
                let sum = sum.ok_or(Stop::NotANumber)?;
                if min.is_some_and(|min| sum < min) || max.is_some_and(|max| sum > max) {
                    return Err(Stop::Fails);
                }
                let (value, mut attributes) = (sum.to_string(), attributes().unwrap_or_default());
                attributes.drop_stale_digests(|| blake3::hash(value.as_bytes()));
                (Content::Value(value.into(), attributes), Some(sum))
            }
            Edit::Append { bytes, max_len } => {
                let len = present.map_or(0, Content::full_len) + bytes.len() as u64;
                if max_len.is_some_and(|most| len > most) {
                    return Err(Stop::Fails);
                }
                let before: &[u8] = match present {
                    Some(present) => present.bytes().ok_or(Stop::TooLarge)?,
                    None => &[],
                };
                if len > WHOLE_LEN as u64 {
                    return Err(Stop::TooLarge);
                }
                let value = [before, bytes].concat().into();
                let content = Content::Value(value, attributes().unwrap_or_default());
                (content, i64::try_from(len).ok())
            }
        };
        let expires_at = present.map(|_| self.head().expires_at);
        Ok(Change {
            content,
            expires_at: expiry.of(self.op_id, expires_at),
            number,
        })
    }

    /// Fails if the condition does not hold.
    pub(super) fn check(&self, condition: &Condition) -> Result<(), Stop> {
        let (head, is_live) = (self.head(), self.is_live());
        let holds = match condition {
            Condition::Absent => !is_live,
            Condition::Present => is_live,
            Condition::Version(version) => is_live && head.version == *version,
            // The length alone may show that it is another value.
            Condition::Value(value) => {
                is_live && head.full_len() == value.len() as u64 && self.content()?.is_value(value)
            }
            Condition::Below(bound) => !is_live || self.place(bound)? == Ordering::Less,
            Condition::Above(bound) => !is_live || self.place(bound)? == Ordering::Greater,
        };
        holds.then_some(()).ok_or(Stop::Fails)
    }

    /// Returns whether the value lies below or above a bound.
    fn place(&self, bound: &Bound) -> Result<Ordering, Stop> {
        match (self.content()?.bytes(), bound) {
            (Some(value), _) => bound.place(value).ok_or(Stop::NotANumber),
            // The value is stored in chunks.
            (None, Bound::Number(_)) => Err(Stop::NotANumber),
            (None, Bound::Bytes(_)) => Err(Stop::TooLarge),
        }
    }

    fn content(&self) -> Result<&Content, Stop> {
        self.current.content.as_ref().ok_or(Stop::Incomplete)
    }

    /// Returns what [`write`](Self::write) told as the number, from the record that it made.
    pub(super) fn number_of(&self, edit: &Edit) -> Option<i64> {
        match edit {
            Edit::Keep => None,
            Edit::Increment { .. } => number_in(self.current.content.as_ref()?.bytes()?),
            Edit::Append { .. } => i64::try_from(self.head().full_len()).ok(),
        }
    }

    /// Whether the record, which an operation with the same id made, shows that it was another one.
    pub(super) fn differs(&self, mutation: &Mutation) -> bool {
        let (head, content) = (self.head(), self.current.content.as_ref());
        if head.is_stub() {
            // A put made the value, and nothing else is left to compare.
            return mutation.stored(self.op_id).is_none();
        }
        if let Some((stored, _)) = mutation.stored(self.op_id) {
            let has_other = |content: &Content| !content.has_value_of(&stored);
            return head.tombstone
                || head.full_len() != stored.full_len()
                || content.is_some_and(has_other);
        }
        let edit = match mutation {
            Mutation::Edit { edit, .. } => edit,
            _ => return !head.tombstone,
        };
        let value = content.and_then(Content::bytes);
        head.tombstone
            || match edit {
                Edit::Keep => false,
                Edit::Increment { .. } => value.is_some_and(|value| number_in(value).is_none()),
                Edit::Append { bytes, .. } => value.is_some_and(|value| !value.ends_with(bytes)),
            }
    }
}
