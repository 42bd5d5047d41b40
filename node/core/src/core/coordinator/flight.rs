//! [`Flight`]: one operation in flight, with its machine and the requests that were sent for it.

use std::time::Duration;

use dunlin_protocol::Task;
use dunlin_protocol::transaction::Step;
use dunlin_protocol::{Ballot, Consistency, Level, Operation, Outcome, Receipt, ReplicaSet, Tick};
use dunlin_protocol::{RegionAnswers, RegionalReceipt, RequestOptions, Stamp, Topology};
use dunlin_quorum::Scope;

use super::machine::Machine;
use super::own::Route;
use super::requests::Requests;
use super::selection::{Near, Selection};
use super::{Caller, Context};
use crate::core::dispatch::RequestId;
use crate::core::reply_to::ReplyTo;
use crate::core::shares::Charge;

/// The recipient of an operation's outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Requester {
    /// A client.
    Client(Caller),
    /// Another node, which handed a serial operation over.
    Peer(ReplyTo),
    /// A scan of this coordinator, which reads the key of this row.
    Scan { number: u64, row: usize },
    /// The write with this number, which fits its quota only if the key has a value.
    Quota(u64),
    /// A job of this node, which gets the outcome under this id.
    Job(RequestId, Route),
}

/// One operation in flight.
pub(super) struct Flight {
    pub(super) requester: Requester,
    pub(super) operation: Operation,
    pub(super) options: RequestOptions,
    pub(super) selection: Selection,
    /// As in [`Request`](super::Request).
    pub(super) has_uuid: bool,
    pub(super) removes: Option<Stamp>,
    pub(super) task: Task,
    pub(super) requests: Requests,
    pub(super) machine: Machine,
    /// The other reads of its round, as long as it leads one.
    pub(super) followers: Option<Vec<u64>>,
    /// What it holds of the shares of its keyspace and key.
    pub(super) charge: Option<Charge>,
    /// When the operation began here.
    pub(super) since: Tick,
    /// When the operation times out. Once it is answered: when it stops waiting for late replies.
    pub(super) deadline: Tick,
    pub(super) timer: Option<Tick>,
    pub(super) answered: bool,
    /// Whether it was sent to replicas that its key no longer has, and may take effect there. The
    /// requester does not know of that.
    pub(super) in_doubt: bool,
    /// Whether it has begun anew, so that an earlier part of this attempt may still take effect.
    pub(super) is_restarted: bool,
    /// The backoff before its next attempt, if retries are up to this node.
    pub(super) backoff: Option<Duration>,
    /// The replicas whose nodes it was handed to.
    pub(super) handed_to: ReplicaSet,
    /// Number of round trips that its proposer needed.
    pub(super) serial_round_trips: u32,
    /// Whether replicas differed, and had to be made equal.
    pub(super) repaired: bool,
    /// What the operation keeps from a proposer, or gets from one.
    pub(super) serial: SerialNotes,
}

/// What an operation knows of the proposers that it has met.
#[derive(Default)]
pub(super) struct SerialNotes {
    /// Whether a node of this region has handed it over. It may then go to another region.
    pub(super) is_from_region: bool,
    /// Whether the replicas could not store its proposal, so that it has read without one.
    pub(super) is_read_only: bool,
    /// Whether all replicas have refused its plain write, and none has confirmed another copy.
    pub(super) is_unacknowledged: bool,
    /// Whether its time ran out while a transaction had claimed the key.
    pub(super) is_blocked: bool,
    /// The versions that proposals here gave it, each with its sum or length.
    pub(super) numbers: Vec<(Stamp, i64)>,
    /// The regions that answered the proposer that decided it.
    pub(super) regions: Option<Vec<RegionAnswers>>,
}

impl Flight {
    /// Whether it is a write that only its requester has tried before. The requester knows that a
    /// refusal covers only this attempt, so it can be told the cause (docs/protocol.md 2.1).
    pub(super) fn is_clean_retry(&self, cx: &super::Context<'_>) -> bool {
        self.operation.tried
            && self.operation.action.is_write()
            && !self.in_doubt
            && !self.is_restarted
            && matches!(self.requester, Requester::Client(_) | Requester::Peer(_))
            && cx.has_version(dunlin_protocol::Version::OVERLOAD)
    }

    /// Returns whether a read that finds an expired record needs a proposer, which decides that the
    /// record has expired.
    ///
    /// A serial read always has to: a later one with a slightly lower id could otherwise see the
    /// value again. On a serial key, other reads have to, unless their level is below the majority
    /// and promises less.
    pub(super) fn decides_expiry(&self, ballot: Ballot) -> bool {
        let (level, replicas) = (self.selection.level, self.requests.list.replicas);
        let is_quorum =
            level.is_quorum(replicas) && !matches!(self.selection.scope, Scope::Within(_));
        level == Level::Serial || !ballot.is_zero() && is_quorum
    }

    /// Whether a read at `session` has missed a version that its session has read, and whose write
    /// may yet be acknowledged.
    pub(super) fn goes_back(&self, found: Stamp, cx: &Context<'_>) -> bool {
        // What no replica has is lost, as after a rollback.
        found < self.options.session_version
            && self.options.consistency == Consistency::Session
            && !self.seeks_version()
            && cx.now.wall + cx.times.max_clock_skew < self.options.acknowledged_by
    }

    /// Whether a read at `session` asks all replicas for such a version.
    pub(super) fn seeks_version(&self) -> bool {
        self.options.consistency == Consistency::Session && self.selection.level == Level::All
    }

    /// Returns what was done for an operation that ends with `outcome`. If another node decided it,
    /// the outcome has the receipt of that node.
    pub(super) fn receipt(&self, outcome: &Outcome) -> Receipt {
        let is_serial = matches!(self.machine, Machine::Proposed(_) | Machine::Handed(_));
        let level = match self.selection.scope {
            _ if is_serial => Level::Serial,
            // A majority of one region promises no more than that to those who know no regions.
            Scope::Within(_) => Level::One,
            _ => self.selection.level,
        };
        let other = outcome.receipt;
        let replicas = u8::try_from(self.requests.list.replicas);
        Receipt {
            level,
            confirmed: outcome.counts.got,
            replicas: replicas.unwrap_or(u8::MAX),
            round_trips: self.requests.round_trips
                + self.serial_round_trips
                + other.map_or(0, |other| other.round_trips),
            repaired: self.repaired || other.is_some_and(|other| other.repaired),
            version: outcome.version,
        }
    }

    /// Adds the regions that answered to a receipt.
    pub(super) fn regional_receipt(
        &mut self,
        receipt: Receipt,
        topology: &Topology,
    ) -> RegionalReceipt {
        let mut regional = RegionalReceipt::from(receipt);
        if receipt.level != Level::Serial || self.selection.scope == Scope::EachRegion {
            regional.consistency = self.selection.name;
        }
        regional.regions =
            (self.serial.regions.take()).unwrap_or_else(|| self.requests.regions(topology));
        if let Some(Near::Fresh(age)) = self.selection.near {
            regional.age = Some(age);
        }
        regional
    }

    /// Whether the requester wants a receipt that names regions.
    pub(super) fn wants_regions(&self) -> bool {
        self.options.names_regions && self.operation.wants_receipt
    }

    /// Whether the operation must be decided, although its record may be decided already.
    pub(super) fn settles(&self) -> bool {
        matches!(self.task, Task::Settle)
    }

    /// Size of the operation alone.
    pub(super) fn operation_bytes(&self) -> usize {
        self.operation.byte_len() + self.task.step().map_or(0, Step::byte_len)
    }

    /// Size of the operation and of the replicas' last answers.
    pub(super) fn byte_len(&self) -> usize {
        self.operation_bytes() + self.requests.byte_len()
    }
}
