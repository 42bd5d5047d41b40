//! [`Dispatch`]: says who owns each request and timer of a node.
//!
//! Whatever sends requests or sets timers first allocates a *number*, which names its [`Owner`]. So
//! a reply or a timer finds its way back without a search, also after its task is over.

use std::collections::{BTreeSet, VecDeque};

use dunlin_protocol::RegionalReceipt;
use dunlin_protocol::message::{
    Gathered, KeyReplies, PeerReplyBody, RegisterCall, RepairReply, ReplicaPage,
};
use dunlin_protocol::{Answer, NodeId, Outcome, PartitionId, Stamp, Status, Tick};

use crate::core::replica::JobRead;

/// The lowest bits of a number, which hold its owner.
const OWNER_BITS: u32 = 4;
/// The lowest bits of a request's id, which tell the requests of one number apart.
const SLOT_BITS: u32 = 16;

/// Who gets the replies and timers of a number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Owner {
    /// Nobody waits for the reply.
    Nobody,
    Gossip,
    /// An operation of the coordinator.
    Operation,
    /// The proposer of a key, in the coordinator.
    Proposer,
    /// A scan of the coordinator.
    Scan,
    /// A batch of the coordinator.
    Batch,
    /// A transaction of the coordinator.
    Transaction,
    Job(JobKind),
}

/// The background jobs of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum JobKind {
    Topology,
    Transfer,
    Load,
    Chunks,
    CatchUp,
    Settling,
    Tombstones,
    Relay,
}

impl Owner {
    /// All owners, by the bits that stand for them.
    const ALL: &[Self] = &[
        Self::Nobody,
        Self::Gossip,
        Self::Operation,
        Self::Proposer,
        Self::Scan,
        Self::Job(JobKind::Topology),
        Self::Job(JobKind::Transfer),
        Self::Job(JobKind::Chunks),
        Self::Job(JobKind::CatchUp),
        Self::Job(JobKind::Settling),
        Self::Job(JobKind::Tombstones),
        Self::Job(JobKind::Relay),
        Self::Batch,
        Self::Job(JobKind::Load),
        Self::Transaction,
    ];

    /// The owner of a number. A peer may name one that nobody has.
    pub(crate) fn of(number: u64) -> Self {
        let bits = number & ((1 << OWNER_BITS) - 1);
        let owner = Self::ALL.get(bits as usize);
        owner.copied().unwrap_or(Self::Nobody)
    }

    /// The owner's number with this serial. [`Dispatch::allocate`] never uses the serial 0, so that
    /// one can stand for the owner as a whole.
    pub(crate) fn number(self, serial: u64) -> u64 {
        let bits = Self::ALL.iter().position(|owner| *owner == self);
        serial << OWNER_BITS | bits.expect("all owners are listed") as u64
    }
}

const _: () = assert!(Owner::ALL.len() <= 1 << OWNER_BITS);

/// The id of a request: a number (48 bits), and a slot (16 bits) that its owner chooses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct RequestId(pub(crate) u64);

impl RequestId {
    /// The id of all requests whose replies nobody waits for.
    pub(crate) const UNHEEDED: Self = Self(0);

    pub(crate) fn new(number: u64, slot: u16) -> Self {
        Self(number << SLOT_BITS | u64::from(slot))
    }

    pub(crate) fn number(self) -> u64 {
        self.0 >> SLOT_BITS
    }

    pub(crate) fn slot(self) -> u16 {
        self.0 as u16
    }

    pub(crate) fn owner(self) -> Owner {
        Owner::of(self.number())
    }
}

/// A node's reply to a request, or the reason why there is none.
pub(crate) enum Reply {
    Answer(Answer),
    Page(ReplicaPage),
    Batch(KeyReplies),
    Gathered(Box<Gathered>),
    Outcome(Box<Outcome>),
    /// An outcome, and the regions that answered for it.
    Receipted(Box<Outcome>, Box<RegionalReceipt>),
    Empty(Vec<PartitionId>),
    Repair(RepairReply),
    /// What another thread has done for a job.
    Read(JobRead),
}

impl From<PeerReplyBody> for Reply {
    #[inline]
    fn from(body: PeerReplyBody) -> Self {
        match body {
            PeerReplyBody::Register(reply) => Self::Answer(Answer::Reply(reply)),
            PeerReplyBody::Page(page) => Self::Page(page),
            PeerReplyBody::Batch(replies) => Self::Batch(replies),
            PeerReplyBody::Gathered(gathered) => Self::Gathered(gathered),
            PeerReplyBody::Outcome(outcome) => Self::Outcome(Box::new(outcome)),
            PeerReplyBody::Receipted(outcome, receipt) => {
                Self::Receipted(Box::new(outcome), receipt)
            }
            PeerReplyBody::Empty(partitions) => Self::Empty(partitions),
            PeerReplyBody::Repair(reply) => Self::Repair(reply),
            PeerReplyBody::Refused { status, seen, .. } => {
                Self::Answer(Answer::Refused { status, seen })
            }
            PeerReplyBody::Topology { .. }
            | PeerReplyBody::Pong
            | PeerReplyBody::Votes(_)
            | PeerReplyBody::Time(_)
            | PeerReplyBody::Outage(..) => Self::Answer(Answer::Refused {
                status: Status::BadFrame,
                seen: Stamp::ZERO,
            }),
        }
    }
}

/// The write of a chunk to a replica in another region. It waits until the coordinator has asked
/// all replicas, so that those of one region can share it.
pub(crate) struct Crossing {
    pub(crate) to: NodeId,
    pub(crate) id: RequestId,
    pub(crate) call: RegisterCall,
}

/// The numbers, timers and unhandled replies of a node.
///
/// Replies wait here until the node hands them to their owners, one after another. So state
/// machines never call each other recursively.
#[derive(Default)]
pub(crate) struct Dispatch {
    /// The serial of the newest number. None is ever used again.
    newest: u64,
    /// The time and number of each timer, as one integer because that compares faster.
    timers: BTreeSet<u128>,
    replies: VecDeque<(RequestId, Reply)>,
    /// The outcomes of operations that jobs have started.
    outcomes: VecDeque<(RequestId, Box<Outcome>)>,
    pub(crate) crossings: Vec<Crossing>,
}

fn timer(at: Tick, number: u64) -> u128 {
    u128::from(at.0) << 64 | u128::from(number)
}

impl Dispatch {
    pub(crate) fn allocate(&mut self, owner: Owner) -> u64 {
        self.newest += 1;
        owner.number(self.newest)
    }

    pub(crate) fn set_timer(&mut self, at: Tick, number: u64) {
        self.timers.insert(timer(at, number));
    }

    pub(crate) fn cancel_timer(&mut self, at: Tick, number: u64) {
        self.timers.remove(&timer(at, number));
    }

    /// When the first timer is due.
    pub(crate) fn next_timeout(&self) -> Option<Tick> {
        self.timers.first().map(|timer| Tick((timer >> 64) as u64))
    }

    /// Takes the number of a timer that is due.
    pub(crate) fn pop_timer(&mut self, now: Tick) -> Option<u64> {
        self.next_timeout().filter(|at| *at <= now)?;
        self.timers.pop_first().map(|timer| timer as u64)
    }

    pub(crate) fn push_reply(&mut self, id: RequestId, reply: Reply) {
        self.replies.push_back((id, reply));
    }

    pub(crate) fn pop_reply(&mut self) -> Option<(RequestId, Reply)> {
        self.replies.pop_front()
    }

    pub(crate) fn push_outcome(&mut self, id: RequestId, outcome: Outcome) {
        self.outcomes.push_back((id, Box::new(outcome)));
    }

    pub(crate) fn pop_outcome(&mut self) -> Option<(RequestId, Box<Outcome>)> {
        self.outcomes.pop_front()
    }

    /// Whether every reply and outcome was handed to its owner.
    pub(crate) fn is_drained(&self) -> bool {
        self.replies.is_empty() && self.outcomes.is_empty() && self.crossings.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_names_its_owner_and_numbers_rise() {
        let mut dispatch = Dispatch::default();
        let mut last = 0;
        for owner in Owner::ALL.iter().rev() {
            let number = dispatch.allocate(*owner);
            let id = RequestId::new(number, u16::MAX);
            assert_eq!((id.owner(), id.number()), (*owner, number));
            assert_eq!(id.slot(), u16::MAX);
            assert!(number > last && number > owner.number(0));
            last = number;
        }
        assert_eq!(RequestId::UNHEEDED.owner(), Owner::Nobody);
        // A peer may name a tag that is not in use.
        assert_eq!(RequestId(u64::MAX).owner(), Owner::Nobody);
    }

    #[test]
    fn timers_fire_in_order_unless_cancelled() {
        let mut dispatch = Dispatch::default();
        for (at, number) in [(30, 1), (10, 2), (20, 3)] {
            dispatch.set_timer(Tick(at), number);
        }
        dispatch.cancel_timer(Tick(20), 3);
        assert_eq!(dispatch.pop_timer(Tick(9)), None);
        assert_eq!(dispatch.pop_timer(Tick(25)), Some(2));
        assert_eq!(dispatch.pop_timer(Tick(25)), None);
        assert_eq!(dispatch.next_timeout(), Some(Tick(30)));
    }
}
