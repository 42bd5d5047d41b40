//! What a write makes of the present record: its conditions, its limits, and the change itself.

use std::cmp::Ordering;

use dunlin_protocol::{
    Bound, Command, CommandError, Condition, Content, Edit, Millis, Mutation, number_in,
};

use super::Case;

/// The content that follows the present one.
pub(super) struct Change {
    pub(super) content: Content,
    pub(super) expires_at: Millis,
    /// The result of a command, such as the sum after an increment.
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
    /// The value has another type than the command.
    WrongType,
}

impl From<CommandError> for Stop {
    fn from(error: CommandError) -> Self {
        match error {
            CommandError::Unmet => Self::Fails,
            CommandError::NotANumber | CommandError::Overflow => Self::NotANumber,
            CommandError::TooLarge => Self::TooLarge,
            _ => Self::WrongType,
        }
    }
}

impl Case<'_> {
    /// Returns what the write makes of the present record, if its conditions hold.
    pub(super) fn write(
        &self,
        conditions: &[Condition],
        mutation: &Mutation,
    ) -> Result<Change, Stop> {
        let Mutation::Edit { edit, expiry } = mutation else {
            self.check_all(conditions)?;
            let stored = mutation.stored(self.op_id);
            let (content, expires_at) = stored.unwrap_or((Content::Tombstone, Millis::NONE));
            return Ok(Change {
                content,
                expires_at,
                number: None,
            });
        };
        let command = Command::decode(conditions, edit);
        if let Command::Bytes(_) = command {
            self.check_all(conditions)?;
        }
        let current = self.is_live().then(|| self.content()).transpose()?;
        let (content, number) = command.apply(current)?;
        // Admission has put the keyspace's limit here.
        if matches!(edit, Edit::Append { max_len: Some(most), .. } if content.full_len() > *most) {
            return Err(Stop::TooLarge);
        }
        let expires_at = match content {
            Content::Tombstone => Millis::NONE,
            _ => expiry.of(self.op_id, current.map(|_| self.head().expires_at)),
        };
        Ok(Change {
            content,
            expires_at,
            number,
        })
    }

    fn check_all(&self, conditions: &[Condition]) -> Result<(), Stop> {
        match conditions {
            // Together, these name a tombstone, or with zero a key that has no record.
            [Condition::Absent, Condition::Version(version)]
            | [Condition::Version(version), Condition::Absent]
                if !self.is_live() && self.head().version == *version =>
            {
                Ok(())
            }
            _ => conditions.iter().try_for_each(|it| self.check(it)),
        }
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
