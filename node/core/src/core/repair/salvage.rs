//! [`Salvage`]: damaged replicas that cannot heal continue with what they can still read, once an
//! operator has accepted the loss (docs/protocol.md 2.5).

use std::collections::{BTreeMap, BTreeSet};

use dunlin_protocol::message::Unit;
use dunlin_protocol::{Epoch, Millis, Moving, PartitionId, Version};

use crate::core::gossip::Gossip;
use crate::core::holdings::Holdings;
use crate::core::replica::{Inspection, Replica, Work};

/// The replicas that are being salvaged. They are marked as damaged in the holdings meanwhile, and
/// so neither answer nor store.
#[derive(Default)]
pub(crate) struct Salvage {
    /// The epoch in which each one began, and whether the engine is done with it.
    units: BTreeMap<Unit, (Epoch, bool)>,
    /// While the engine works: those for which its result will count.
    running: Option<BTreeSet<Unit>>,
}

impl Salvage {
    pub(super) fn add(&mut self, unit: Unit, epoch: Epoch) {
        self.units.insert(unit, (epoch, false));
    }

    pub(super) fn has(&self, unit: Unit) -> bool {
        self.units.contains_key(&unit)
    }

    pub(crate) fn units(&self) -> impl ExactSizeIterator<Item = Unit> {
        self.units.keys().copied()
    }

    /// Returns how many replicas only wait for a placement.
    pub(crate) fn unfit(&self, gossip: &Gossip) -> usize {
        let done = self.units.iter().filter(|(_, (_, is_done))| *is_done);
        done.filter_map(|(unit, (began, _))| unfit_placement(*unit, *began, gossip))
            .count()
    }

    /// Takes the next step. Returns the partitions that wait for a placement whose quorums need all
    /// replicas.
    pub(crate) fn handle_round(
        &mut self,
        wall: Millis,
        gossip: &mut Gossip,
        replica: &mut Replica,
    ) -> Vec<Moving> {
        if self.units.is_empty() || self.running.is_some() {
            return Vec::new();
        }
        let mut unfit = BTreeSet::new();
        let suspects = replica.engine().suspect_partitions();
        let (mut cleared, mut units) = (Holdings::clone(gossip.holdings()), Vec::new());
        self.units.retain(|unit, (began, is_done)| {
            let waiting = unfit_placement(*unit, *began, gossip);
            let is_marked = gossip.holdings().is_damaged(unit.keyspace, unit.partition);
            if suspects.contains(unit.partition) {
                *is_done = false;
                // Every read of a damaged record renews the suspicion, until the record is dropped.
                units.extend(is_marked.then_some(*unit));
            } else if !is_marked {
                replica.audit.start_over();
                return false;
            } else if !*is_done {
                units.push(*unit);
            } else if waiting.is_none() {
                cleared.clear_damage(unit.keyspace, unit.partition);
            }
            unfit.extend(waiting);
            true
        });
        if !units.is_empty() {
            let running = BTreeSet::from_iter(units.iter().copied());
            let work = Inspection::Salvage { units, wall };
            self.running = replica.defer(Work::Inspect(work)).ok().map(|_| running);
        } else if cleared != **gossip.holdings() {
            gossip.topologies.hold(cleared);
        }
        Vec::from_iter(unfit)
    }

    /// Takes the replicas that the engine is done with.
    pub(crate) fn take(&mut self, done: Vec<Unit>) {
        let running = self.running.take().unwrap_or_default();
        for unit in done.into_iter().filter(|it| running.contains(it)) {
            self.units.entry(unit).and_modify(|it| it.1 = true);
        }
    }

    /// Salvages these sorted partitions again. Their suspicion is about to end, and its damage may
    /// be newer than the last salvage.
    pub(super) fn repeat(&mut self, partitions: &[PartitionId]) {
        for (unit, (_, is_done)) in &mut self.units {
            if partitions.binary_search(&unit.partition).is_ok() {
                *is_done = false;
                if let Some(running) = &mut self.running {
                    running.remove(unit);
                }
            }
        }
    }
}

/// Returns the unit's partition if a quorum with this replica could miss what another one holds,
/// or if backups and watches cannot know of the loss yet.
fn unfit_placement(unit: Unit, began: Epoch, gossip: &Gossip) -> Option<Moving> {
    let topology = gossip.placement().topology();
    let moving = Moving {
        assignment: topology.keyspace(unit.keyspace)?.assignment,
        partition: unit.partition,
        number: began,
    };
    let is_unfit = !topology.replicas_at(moving)?.is_fit_for_salvage(began)
        || gossip.last_loss() <= Some(began);
    (is_unfit && gossip.topologies.version() >= Version::RECOVERY).then_some(moving)
}
