//! `Journal`: what the clients were told in a run, and what the replicas held.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use dunlin_protocol::{
    Consistency, Key, KeyspaceId, Level, OpId, Replicas, Stamp, Status, Tick, Topology,
};

use super::plan::Plan;
use crate::checker::history::{Call, Ending, Reply};
use crate::cluster::Net;
use crate::trace::seconds;
use crate::trial::sighting::Sighting;
use crate::trial::verdict::{Counts, Violation};

/// Which writes a key gets. All keys are read at all levels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Usage {
    /// Puts and deletes at every level but `serial`.
    Plain,
    /// These, serial ones, and compare-and-set.
    Mixed,
    /// Increments.
    Counter,
}

/// A key of the run.
#[derive(Clone, Debug)]
pub(super) struct Subject {
    pub(super) keyspace: KeyspaceId,
    /// The place of its keyspace in the plan.
    pub(super) space: usize,
    pub(super) is_off: bool,
    pub(super) name: Key,
    pub(super) usage: Usage,
}

/// An operation on a key, or what a scan has shown of it.
#[derive(Clone, Debug)]
pub(super) struct Deed {
    pub(super) user: usize,
    pub(super) region: &'static str,
    /// The number of its session. A scan has none.
    pub(super) session: Option<usize>,
    pub(super) key: usize,
    pub(super) level: Consistency,
    pub(super) call: Call,
    pub(super) op_id: OpId,
    pub(super) invoked: Tick,
    pub(super) returned: Tick,
    pub(super) status: Status,
    pub(super) ending: Ending,
    /// The version that was written or read, also that of a tombstone. `None` if it was not told.
    pub(super) version: Option<Stamp>,
    /// Whether a node of the region had not heard that the key has other replicas there.
    pub(super) is_region_outdated: bool,
}

/// What a replica held of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Look {
    pub(super) key: usize,
    pub(super) at: Tick,
    pub(super) seen: Sighting,
}

/// The loss of a region.
#[derive(Clone, Debug)]
pub(super) struct Loss {
    pub(super) at: Tick,
    pub(super) region: &'static str,
    /// The keys that had no quorum without the region.
    pub(super) harmed: BTreeSet<usize>,
    /// The keys that had no replica elsewhere, or whose replicas were changing.
    pub(super) erased: BTreeSet<usize>,
}

pub(super) struct Journal {
    pub(super) net: Net,
    pub(super) plan: Plan,
    pub(super) keys: Vec<Subject>,
    /// In the order in which they ended.
    pub(super) deeds: RefCell<Vec<Deed>>,
    pub(super) looks: RefCell<Vec<Look>>,
    /// The number and the token of a session that waits for a user to go on with it.
    pub(super) parked: RefCell<Option<(usize, String)>>,
    pub(super) loss: RefCell<Option<Loss>>,
    /// When the replicas were equal after the last fault.
    pub(super) calm_at: Cell<Tick>,
    pub(super) violations: RefCell<Vec<Violation>>,
    last: Cell<Tick>,
}

/// Returns the name of the keyspace at this place of the plan.
pub(super) fn keyspace_name(space: usize) -> String {
    format!("space-{space}")
}

impl Journal {
    /// Begins the journal, once the keyspaces exist. The names of the keys depend on the seed, so
    /// that they are in different partitions.
    pub(super) fn new(net: Net, plan: Plan, seed: u64) -> Self {
        let topology = net.world().topology().expect("the nodes run");
        let mut keys = Vec::new();
        for (space, rule) in plan.keyspaces.iter().enumerate() {
            let keyspace = topology.keyspace_named(&keyspace_name(space));
            let usages: &[Usage] = match rule.is_off() {
                true => &[Usage::Plain; 3],
                false => &[Usage::Plain, Usage::Plain, Usage::Mixed, Usage::Counter],
            };
            keys.extend(usages.iter().enumerate().map(|(number, usage)| Subject {
                keyspace: keyspace.expect("it was created").id,
                space,
                is_off: rule.is_off(),
                name: Key::new(format!("key-{number}-{seed}")).expect("a short name"),
                usage: *usage,
            }));
        }
        Self {
            net,
            plan,
            keys,
            deeds: RefCell::default(),
            looks: RefCell::default(),
            parked: RefCell::default(),
            loss: RefCell::default(),
            calm_at: Cell::new(Tick::NEVER),
            violations: RefCell::default(),
            last: Cell::new(Tick(0)),
        }
    }

    pub(super) fn now(&self) -> Tick {
        self.net.world().now()
    }

    /// Returns the time, which rises with each call.
    pub(super) fn stamp(&self) -> Tick {
        self.last.set(self.now().max(Tick(self.last.get().0 + 1)));
        self.last.get()
    }

    pub(super) fn note(&self, deed: Deed) {
        let numbers = [deed.user, deed.key, u16::from(deed.status).into()].map(|it| it as u64);
        let mut network = self.net.world().network.lock();
        let text = || deed.to_string();
        network.trace.add(deed.returned, "finished", &numbers, text);
        self.deeds.borrow_mut().push(deed);
    }

    /// Notes a broken promise.
    pub(super) fn fail(&self, what: String) {
        let history = None;
        self.violations
            .borrow_mut()
            .push(Violation { what, history });
    }

    pub(super) fn is_lost(&self, region: &str) -> bool {
        let loss = self.loss.borrow();
        loss.as_ref().is_some_and(|loss| loss.region == region)
    }

    /// Whether a tombstone may be gone at this time.
    pub(super) fn may_have_collected(&self, at: Tick) -> bool {
        let skew = Duration::from_secs(10);
        self.plan.grace.is_some_and(|it| at + skew > Tick(0) + it)
    }

    /// Whether a running node of a region takes other nodes there for a key's replicas than the
    /// newest topology does, and may so answer without the latest writes.
    pub(super) fn is_outdated(&self, region: &str, key: usize) -> bool {
        let world = self.net.world();
        let local = |topology: &Topology| {
            let old = self.keys[key].replicas(topology).map(|it| it.old.iter());
            let old = old.into_iter().flatten().map(|it| (it.node, it.since));
            let is_local = |node| topology.member(node).is_some_and(|it| it.region == region);
            old.filter(|(node, _)| is_local(*node))
                .collect::<BTreeSet<_>>()
        };
        // In `off`, a copy has reached half of the region's old replicas.
        let Some(newest) = world.topology().filter(|_| !self.keys[key].is_off) else {
            return false;
        };
        let nodes = world.nodes_in(region).into_iter();
        let mut known = nodes.filter_map(|node| world.machine(node).topology());
        known.any(|it| it.epoch < newest.epoch && local(&it) != local(&newest))
    }

    pub(super) fn counts(&self) -> Counts {
        let deeds = self.deeds.borrow();
        let count = |counts: fn(&Deed) -> bool| deeds.iter().filter(|it| counts(it)).count() as u64;
        Counts {
            operations: deeds.len() as u64,
            acknowledged: count(|it| matches!(it.ending, Ending::Done(_))),
            unknown: count(|it| it.ending == Ending::Unknown),
            refused: count(|it| it.ending == Ending::Failed),
            cas_won: count(|it| it.call.is_conditional() && it.written().is_some()),
            cas_lost: count(|it| it.status == Status::PreconditionFailed),
            ..Counts::default()
        }
    }
}

impl Subject {
    pub(super) fn replicas<'a>(&self, topology: &'a Topology) -> Option<&'a Replicas> {
        let partition = topology.partition_of(self.keyspace, self.name.as_bytes());
        topology.replicas(self.keyspace, partition)
    }
}

impl Deed {
    /// Returns the version of an acknowledged write.
    pub(super) fn written(&self) -> Option<Stamp> {
        let is_written = matches!(self.ending, Ending::Done(Reply::Written { .. }));
        self.version.filter(|_| is_written)
    }

    /// Returns the version that a read has shown. It is zero if the key has no record.
    pub(super) fn read(&self) -> Option<Stamp> {
        let is_read = matches!(self.ending, Ending::Done(Reply::Read { .. }));
        self.version.filter(|_| is_read)
    }

    /// Whether its level names a quorum, or more.
    pub(super) fn is_at_quorum(&self) -> bool {
        use Level::{All, Quorum, Serial};
        matches!(
            self.level,
            Consistency::Level(Quorum | All | Serial) | Consistency::EachQuorum
        )
    }

    /// Whether `fresh` vouches for it, if it is a write.
    pub(super) fn is_covered(&self) -> bool {
        !matches!(
            self.level,
            Consistency::LocalOne | Consistency::Level(Level::One)
        )
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.name, keyspace_name(self.space))
    }
}

impl fmt::Display for Deed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, to) = (seconds(self.invoked), seconds(self.returned));
        let (user, region, call, key) = (self.user, self.region, self.call, self.key);
        let (level, status, version) = (self.level, self.status, self.version);
        write!(f, "{from:.3} to {to:.3} s, user {user} in {region}")?;
        match self.session {
            Some(session) => write!(f, ", session {session}")?,
            None => f.write_str(", in a scan")?,
        }
        write!(
            f,
            ": {call:?} of key {key} at {level} => {status}, {version:?}"
        )
    }
}
