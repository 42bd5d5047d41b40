//! `OpRecord`: an operation as its user saw it, or what a scan has shown of a key.

use std::fmt;
use std::time::Duration;

use dunlin_protocol::{
    Action, Consistency, Expiry, Level, Mutation, OpId, Outcome, Stamp, Status, Tick,
};

use super::value::number_in;
use crate::trace::seconds;

/// An operation on one key.
#[derive(Clone, PartialEq, Debug)]
pub(in crate::trial) struct Intent {
    pub(in crate::trial) key: usize,
    pub(in crate::trial) level: Consistency,
    pub(in crate::trial) action: Action,
}

#[derive(Clone, Debug)]
pub(in crate::trial) struct OpRecord {
    pub(in crate::trial) user: usize,
    pub(in crate::trial) region: &'static str,
    /// The number of its session. A scan has none, and tells no version of an absent key.
    pub(in crate::trial) session: Option<usize>,
    pub(in crate::trial) intent: Intent,
    pub(in crate::trial) op_id: OpId,
    /// Whether the user chose the id.
    pub(in crate::trial) has_own_id: bool,
    /// The error that the user added to the time of a write id, in milliseconds.
    pub(in crate::trial) id_error: i64,
    pub(in crate::trial) invoked: Tick,
    pub(in crate::trial) returned: Tick,
    /// When the first copy of a write succeeded, if another one was still to come.
    pub(in crate::trial) first_success: Option<Tick>,
    pub(in crate::trial) outcome: Outcome,
    /// How often the client sent it.
    pub(in crate::trial) attempts: u64,
    /// Whether it may have had several proposers, because one has ruled an operation out meanwhile.
    pub(in crate::trial) may_be_retried: bool,
    /// The outcome query that the user made afterwards.
    pub(in crate::trial) asked: Option<Asked>,
    /// Whether it has to succeed: the cluster was healthy, had capacity, and allows its level.
    pub(in crate::trial) must_succeed: bool,
    /// Whether its level is a quorum, or more.
    pub(in crate::trial) is_at_quorum: bool,
    /// Whether a node of the region had not heard that the key has other replicas there.
    pub(in crate::trial) is_region_outdated: bool,
    /// The newest version that it must see, if it relies on what a region's majority holds. That
    /// goes for a map's delete (M2), and for a read at `all` that cannot write back (N4).
    pub(in crate::trial) sees_up_to: Option<Stamp>,
}

/// An outcome query and its answer.
#[derive(Clone, Debug)]
pub(in crate::trial) struct Asked {
    pub(in crate::trial) since: Tick,
    pub(in crate::trial) returned: Tick,
    pub(in crate::trial) outcome: Outcome,
    pub(in crate::trial) must_succeed: bool,
    /// Whether the write was sent again under its id, instead of a query.
    pub(in crate::trial) is_repeated: bool,
}

impl OpRecord {
    pub(in crate::trial) fn new(
        intent: Intent,
        (invoked, returned): (Tick, Tick),
        outcome: Outcome,
    ) -> Self {
        Self {
            user: 0,
            region: "",
            session: None,
            intent,
            op_id: OpId::ZERO,
            has_own_id: false,
            id_error: 0,
            invoked,
            returned,
            first_success: None,
            outcome,
            attempts: 1,
            may_be_retried: false,
            asked: None,
            must_succeed: false,
            is_at_quorum: false,
            is_region_outdated: false,
            sees_up_to: None,
        }
    }

    /// Returns the status that counts: the outcome query's, if it settled an indefinite outcome.
    pub(in crate::trial) fn settled(&self) -> Status {
        match self.asked.as_ref().map(|it| it.outcome.status) {
            Some(told @ (Status::Ok | Status::NotApplied))
                if self.outcome.status.is_indefinite() =>
            {
                told
            }
            _ => self.outcome.status,
        }
    }

    /// Whether a write is newer than [all that this must see](Self::sees_up_to).
    pub(in crate::trial) fn may_miss(&self, write: &Self) -> bool {
        self.sees_up_to.is_some_and(|it| it < write.outcome.version)
    }

    /// Returns when the user could first rely on a write.
    pub(in crate::trial) fn acknowledged_at(&self) -> Tick {
        self.first_success.unwrap_or(self.returned)
    }

    pub(in crate::trial) fn mutation(&self) -> Option<&Mutation> {
        match &self.intent.action {
            Action::Write { mutation, .. } => Some(mutation),
            _ => None,
        }
    }

    /// Whether it is a write that a replica has stored, or may have.
    pub(in crate::trial) fn may_have_written(&self) -> bool {
        self.written().is_some() || self.mutation().is_some() && self.outcome.status.is_indefinite()
    }

    /// Returns the version of an acknowledged write.
    pub(in crate::trial) fn written(&self) -> Option<Stamp> {
        (self.mutation().is_some() && self.outcome.status == Status::Ok)
            .then_some(self.outcome.version)
    }

    /// Whether it is a read that was answered.
    pub(in crate::trial) fn has_read(&self) -> bool {
        self.mutation().is_none() && matches!(self.outcome.status, Status::Ok | Status::NotFound)
    }

    /// Returns the bytes that it puts, or has read.
    pub(in crate::trial) fn bytes(&self) -> Option<&[u8]> {
        match self.mutation() {
            Some(Mutation::Put { value, .. }) => Some(value),
            Some(_) => None,
            None => Some(self.outcome.content.as_ref()?.bytes()?),
        }
    }

    /// Returns the time to live that a write may give its value.
    pub(in crate::trial) fn ttl(&self) -> Option<Duration> {
        match self.mutation()? {
            Mutation::Put {
                ttl_millis: millis, ..
            }
            | Mutation::Edit {
                expiry: Expiry::IfNew(millis) | Expiry::After(millis),
                ..
            } if *millis > 0 => Some(Duration::from_millis(*millis)),
            _ => None,
        }
    }

    pub(in crate::trial) fn is_serial(&self) -> bool {
        self.intent.level == Level::Serial.into() || self.intent.action.is_conditional()
    }

    /// Whether `fresh` vouches for it, if it is a write (docs/protocol.md 2.10).
    pub(in crate::trial) fn is_covered(&self) -> bool {
        self.is_at_quorum
            || !matches!(
                self.intent.level,
                Consistency::LocalOne | Consistency::Level(_)
            )
    }
}

/// Whether a write with this status was applied, or never will be.
pub(in crate::trial) fn is_decided(status: Status) -> bool {
    matches!(
        status,
        Status::Ok | Status::PreconditionFailed | Status::NotApplied | Status::NotANumber
    )
}

/// Whether an operation with this status has a result.
pub(in crate::trial) fn is_acknowledged(status: Status) -> bool {
    is_decided(status) || status == Status::NotFound
}

/// Whether an outcome query with this status has found out all that can be known.
pub(in crate::trial) fn is_told(status: Status) -> bool {
    matches!(
        status,
        Status::Ok | Status::NotApplied | Status::OutcomeUnknown | Status::OpExpired
    )
}

impl fmt::Display for OpRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, to) = (seconds(self.invoked), seconds(self.returned));
        write!(
            f,
            "{from:.3} to {to:.3} s, user {} in {}",
            self.user, self.region
        )?;
        self.session
            .iter()
            .try_for_each(|it| write!(f, ", session {it}"))?;
        let what = match self.mutation() {
            None if self.session.is_none() => "scan",
            None => "read",
            Some(Mutation::Edit { .. }) => "edit",
            Some(_) if self.intent.action.is_conditional() => "conditional write",
            Some(Mutation::Delete) => "delete",
            Some(_) => "put",
        };
        write!(
            f,
            ": {what} of key {} at {}",
            self.intent.key, self.intent.level
        )?;
        if let Some(bytes) = self.bytes() {
            write!(f, ", {} in {} bytes", number_in(bytes), bytes.len())?;
        }
        self.ttl()
            .iter()
            .try_for_each(|it| write!(f, " for {it:?}"))?;
        let Outcome {
            status,
            version,
            message,
            ..
        } = &self.outcome;
        write!(
            f,
            ", id {:?} => {status}, version {version:?} {message}",
            self.op_id
        )?;
        let mut asked = self.asked.iter();
        asked.try_for_each(|it| {
            write!(
                f,
                "; asked at {:.3} s => {} {}",
                seconds(it.since),
                it.outcome.status,
                it.outcome.message
            )
        })
    }
}
