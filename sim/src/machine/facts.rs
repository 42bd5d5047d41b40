//! [`Facts`]: what has really happened in the nodes, so that checkers need not guess it.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use dunlin_membership::Placement;
use dunlin_node_core::{Node, Server};
use dunlin_protocol::{Key, KeyspaceId, Mark, Millis, NodeId, RecordHead, Tick, Topology};

use super::Machine;

/// A replica has carried out a Drop (docs/protocol.md 1.10).
#[derive(Clone, Debug)]
pub(crate) struct Collected {
    pub(crate) at: Tick,
    /// The keyspace's id in the topology.
    pub(crate) keyspace: KeyspaceId,
    pub(crate) key: Key,
    /// What was dropped. The stamp is zero if the key had only a promise.
    pub(crate) head: RecordHead,
}

/// A machine was the first to have a topology.
#[derive(Clone, Debug)]
pub(crate) struct Adoption {
    pub(crate) at: Tick,
    /// The topology that this machine had just before.
    pub(crate) before: Arc<Topology>,
    pub(crate) after: Arc<Topology>,
}

/// A node has proposed the automatic removal of a member.
pub(crate) struct Removal {
    pub(crate) at: Tick,
    pub(crate) by: usize,
    pub(crate) node: NodeId,
    pub(crate) before: Arc<Placement>,
}

/// What has happened on all machines, in order.
#[derive(Default)]
pub(crate) struct Facts {
    /// When a release last ran that does not identify data directories.
    pub(super) old_release_ran_at: Option<Tick>,
    pub(crate) collections: Vec<Collected>,
    /// When machines were lost for good.
    pub(crate) accidents: Vec<Tick>,
    pub(crate) adoptions: Vec<Adoption>,
    pub(crate) overloaded_at: Option<Tick>,
    /// When a proposer last made a record that can rule an operation out, as for a retry.
    pub(crate) ruled_out_at: Option<Tick>,
    /// The proposals that have not been checked yet.
    pub(crate) removals: Vec<Removal>,
    /// The free space that all disks report, if any.
    pub(crate) free_bytes: Option<u64>,
}

/// The state of a node after its last input on its own volume.
#[derive(Default)]
pub(super) struct Observed {
    pub(super) topology: Option<Arc<Topology>>,
    pub(super) is_confirmed: bool,
    /// Whether a majority, or at least its region, confirms the clock.
    pub(super) has_time: bool,
    confirmed_since: Tick,
    /// When its clock was first confirmed in this life.
    pub(super) booted_at: Option<Tick>,
    /// The last life that ended with a confirmed clock, from its first confirmation.
    pub(super) last_life: Range<Tick>,
}

impl Machine {
    /// Lets the server's monotonic clock freeze with the machine, and observes its node.
    pub(super) fn install_hooks(self: &Rc<Self>, server: &Server) {
        let frozen_for = |it: &Self| it.hardware().clock.frozen_for(it.clock.now());
        let (before, frozen, observer) = (frozen_for(self), self.clone(), self.clone());
        let is_own = self.hardware().is_on_own_volume();
        server.simulate(
            Box::new(move || frozen_for(&frozen).saturating_sub(before)),
            Box::new(move |node| {
                if is_own {
                    observer.observe(node);
                }
            }),
        );
    }

    fn observe(&self, node: &mut Node) {
        let (mut facts, mut observed) = (self.facts.borrow_mut(), self.observed.borrow_mut());
        for (keyspace, key, head) in node.take_drops() {
            facts.collections.push(Collected {
                at: self.clock.now(),
                keyspace,
                key,
                head,
            });
        }
        if let Some(removed) = node.take_proposed_removal() {
            facts.removals.push(Removal {
                at: self.clock.now(),
                by: self.number,
                node: removed,
                before: node.placement().clone(),
            });
        }
        if let Some(bytes) = facts.free_bytes {
            node.assume_free_bytes(bytes);
        }
        if !std::mem::replace(&mut observed.is_confirmed, node.is_clock_confirmed()) {
            observed.confirmed_since = self.clock.now();
        }
        observed.has_time = observed.is_confirmed || node.is_ready();
        if observed.is_confirmed {
            observed.booted_at.get_or_insert(self.clock.now());
        }
        let after = node.placement().topology();
        if let Some(before) = observed.topology.replace(after.clone())
            && !Arc::ptr_eq(&before, after)
            && after.is_founded()
            && facts.adoptions.iter().all(|it| it.after != *after)
        {
            let (at, after) = (self.clock.now(), after.clone());
            facts.adoptions.push(Adoption { at, before, after });
        }
    }

    pub(super) fn note_marks(&self, was_met: impl Fn(Mark) -> bool) {
        if was_met(Mark::DecidedNever) || was_met(Mark::DecidedExpiry) {
            self.facts.borrow_mut().ruled_out_at = Some(self.clock.now());
        }
        let marks = [
            Mark::TooManyOperations,
            Mark::TooManyAnswers,
            Mark::TooManyReads,
        ];
        if marks.into_iter().any(was_met) {
            self.facts.borrow_mut().overloaded_at = Some(self.clock.now());
        }
    }

    /// Returns the last topology that the node had, even if it is down.
    pub(crate) fn last_topology(&self) -> Option<Arc<Topology>> {
        self.observed.borrow().topology.clone()
    }

    /// Returns whether the node is up, and a majority has confirmed its clock.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.observed.borrow().is_confirmed
            && !self.power.borrow().is_down()
            && self.engine().is_some()
    }

    /// Returns the last time at which the node was down, or had had no confirmed clock yet.
    pub(crate) fn starting_at(&self) -> Tick {
        self.observed.borrow().booted_at.unwrap_or(self.clock.now())
    }

    /// Returns the last life that ended with a confirmed clock, from its first confirmation.
    pub(crate) fn last_life(&self) -> Range<Tick> {
        self.observed.borrow().last_life.clone()
    }

    /// Returns the last time at which the node was down, or its clock not confirmed.
    pub(crate) fn unconfirmed_at(&self) -> Tick {
        if self.is_confirmed() {
            self.observed.borrow().confirmed_since
        } else {
            self.clock.now()
        }
    }

    /// Returns whether the node is up on its own volume, and not paused.
    pub(crate) fn is_running(&self) -> bool {
        let power = self.power.borrow();
        !power.is_down() && !power.is_paused() && self.engine().is_some()
    }

    /// Returns the cluster time that the node goes by, if a majority or its region confirms it.
    pub(crate) fn time(&self) -> Option<Millis> {
        let has_time = self.is_running() && self.observed.borrow().has_time;
        self.probe().filter(|_| has_time)?.inspect(Node::time)
    }

    /// Returns whether a bit has really flipped on the node's volume.
    pub(crate) fn has_flipped(&self) -> bool {
        self.flips() > 0
    }

    pub(crate) fn flips(&self) -> u32 {
        self.flips.get()
    }
}
