//! `View`: what a replica shows of a register.

use serde::{Deserialize, Serialize};

use crate::record::{Ancestor, Content, Record, RecordHead};
use crate::time::{Ballot, Stamp};

/// How much of each record a view shows besides its head.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Want {
    /// Whether to show the lineage.
    pub lineage: bool,
    /// Maximum number of bytes of a value that is shown.
    pub value_upto: u32,
}

impl Want {
    /// Only the heads.
    pub const HEAD: Self = Self {
        lineage: false,
        value_upto: 0,
    };
    /// Everything.
    pub const ALL: Self = Self {
        lineage: true,
        value_upto: u32::MAX,
    };
    /// The value without the lineage, for readers.
    pub const VALUE: Self = Self {
        lineage: false,
        value_upto: u32::MAX,
    };
}

/// The parts of a record that were asked for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RecordView {
    /// The head, which is always there.
    pub head: RecordHead,
    /// The lineage, or `None` if it was not asked for.
    pub lineage: Option<Vec<Ancestor>>,
    /// The content, or `None` if it was not asked for or is too large.
    pub content: Option<Content>,
}

impl RecordView {
    /// Shows a key that was never written.
    pub fn absent() -> Self {
        Record::absent().into()
    }

    /// Returns the whole record, or `None` if parts of it are missing.
    pub fn to_record(&self) -> Option<Record> {
        let (lineage, content) = (self.lineage.clone()?, self.content.clone()?);
        Some(Record::from_parts(&self.head, lineage, content))
    }
}

impl From<Record> for RecordView {
    fn from(record: Record) -> Self {
        Self {
            head: record.head(),
            lineage: Some(record.lineage),
            content: Some(record.content),
        }
    }
}

/// A proposal that was accepted and is not known to be chosen.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PendingView {
    /// The ballot of the proposal.
    pub ballot: Ballot,
    /// The proposed record.
    pub record: RecordView,
}

/// What a replica shows of its [`Register`](super::Register) for a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct View {
    /// The record, or [`RecordView::absent`].
    pub record: RecordView,
    /// The ballot of the record, or zero if it is plain or absent.
    pub ballot: Ballot,
    /// The highest ballot that was promised, or zero.
    pub promised: Ballot,
    /// The pending proposal. It is boxed because it is rare, and because every answer of a replica
    /// is as large as this type.
    pub pending: Option<Box<PendingView>>,
}

impl View {
    /// Shows a register that holds nothing.
    pub fn absent() -> Self {
        Self {
            record: RecordView::absent(),
            ballot: Ballot::ZERO,
            promised: Ballot::ZERO,
            pending: None,
        }
    }

    /// Whether the key is serial at this replica (docs/protocol.md 1.1).
    pub fn is_serial(&self) -> bool {
        !self.promised.is_zero() || !self.ballot.is_zero() || self.pending.is_some()
    }

    /// Returns the ballot of the pending proposal, if that came from a fast round.
    pub fn fast_ballot(&self) -> Option<Ballot> {
        let ballot = self.pending.as_ref()?.ballot;
        ballot.is_fast().then_some(ballot)
    }

    /// The records in the view: what the replica holds, then the pending proposal.
    pub fn records(&self) -> impl Iterator<Item = &RecordView> {
        let pending = self.pending.as_ref().map(|pending| &pending.record);
        std::iter::once(&self.record).chain(pending)
    }

    /// The number of bytes that the view takes besides its fixed fields.
    pub fn byte_len(&self) -> usize {
        let of = |record: &RecordView| {
            let lineage = record
                .lineage
                .as_ref()
                .map_or(0, |lineage| size_of_val(&**lineage));
            lineage + record.content.as_ref().map_or(0, Content::byte_len)
        };
        of(&self.record)
            + self
                .pending
                .as_ref()
                .map_or(0, |pending| size_of::<PendingView>() + of(&pending.record))
    }

    /// Returns the highest stamp, reach or ballot in the view.
    pub fn highest_stamp(&self) -> Stamp {
        // The pending proposal's ballot can lie above the promise: a purge takes the promise away.
        let pending = self.pending.as_ref().map_or(Ballot::ZERO, |p| p.ballot);
        self.records()
            .map(|record| record.head.stamp.max(record.head.reach))
            .fold(pending.max(self.promised).max(self.ballot), Stamp::max)
    }
}
