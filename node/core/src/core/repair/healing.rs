//! [`Healing`]: gives back the space of partitions that the node has forgotten, and lets damaged
//! ones begin anew (docs/protocol.md 1.9 and 2.5).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_protocol::message::Unit;
use dunlin_protocol::{Epoch, KeyspaceId, Mark, Moving, NodeId, PartitionId, Tick, Topology};

use super::fallbacks::{Fallbacks, is_superseded, unit_of};
use super::rechecks::Rechecks;
use super::salvage::Salvage;
use super::source_checks::SourceChecks;
use crate::core::gossip::Gossip;
use crate::core::job::JobStatus;
use crate::core::replica::{Rechecked, Replica, Work};

/// How long discards are batched during a rebalancing. Each one makes the engine rewrite tables and
/// scan its whole index.
const DISCARD_INTERVAL: Duration = Duration::from_secs(30);
/// The free disk space below which discards do not wait.
const AMPLE_BYTES: u64 = 4 << 30;
/// An idle engine frees up to this much, which it needs again under load.
const BUSY_BYTES: u64 = 40 << 20;

/// The damaged partitions of this node, and the data that its engine is giving up. It sends no
/// request itself: the topology's job passes its reports on.
pub(crate) struct Healing {
    me: NodeId,
    /// The damaged partitions, and the epoch in which the node noticed that. What it holds since a
    /// later one is healthy.
    damaged: BTreeMap<PartitionId, Epoch>,
    /// What the engine is told to give up at this moment.
    discarding: Option<Discarding>,
    /// What it was told to give up. Its files may still have some of it.
    given_up: BTreeSet<(PartitionId, KeyspaceId)>,
    /// Since when forgotten data has waited for its discard.
    stale_since: Option<Tick>,
    rechecks: Rechecks,
    pub(crate) salvage: Salvage,
    pub(crate) fallbacks: Fallbacks,
    /// Whether the disk was full, and has gained too little space since.
    pub(crate) was_full: bool,
    pub(crate) source_checks: SourceChecks,
}

/// What the node has forgotten, as the engine names it, and the damaged partitions.
struct Discarding {
    pairs: BTreeSet<(PartitionId, KeyspaceId)>,
    whole: Vec<PartitionId>,
}

impl Healing {
    pub(crate) fn new(me: NodeId) -> Self {
        Self {
            me,
            damaged: BTreeMap::new(),
            discarding: None,
            stale_since: None,
            rechecks: Rechecks::default(),
            salvage: Salvage::default(),
            fallbacks: Fallbacks::default(),
            was_full: false,
            source_checks: SourceChecks::default(),
            given_up: BTreeSet::new(),
        }
    }

    /// Checks suspect partitions again.
    pub(crate) fn recheck(&mut self, replica: &mut Replica) {
        self.rechecks
            .handle_round(self.damaged.keys().copied(), replica);
    }

    pub(crate) fn rechecked(&mut self, found: &Rechecked) {
        self.rechecks.take(found);
        self.damaged
            .retain(|partition, _| !found.intact.contains(partition));
    }

    /// Begins to salvage replicas. They are no longer reported, so nobody makes them forget.
    pub(crate) fn accept(&mut self, accepted: &BTreeSet<Moving>, gossip: &Gossip) {
        let epoch = gossip.placement().epoch();
        units_of(accepted, gossip).for_each(|unit| self.salvage.add(unit, epoch));
    }

    /// Begins to restore the fallbacks of replicas that have lost their sources.
    /// Those that are only `lacking` get their chunks, which never change, and so undo nothing.
    pub(crate) fn fall_back(
        &mut self,
        stranded: &BTreeSet<Moving>,
        lacking: &BTreeSet<Moving>,
        gossip: &Gossip,
        replica: &Replica,
    ) {
        if stranded.is_empty() && lacking.is_empty() {
            return;
        }
        let topology = gossip.placement().topology();
        let units = units_of(stranded, gossip).filter(|it| !is_superseded(*it, self.me, topology));
        let units = BTreeSet::from_iter(units);
        let mut gone = self.given_up.clone();
        gone.extend(self.discarding.iter().flat_map(|it| &it.pairs));
        gone.extend(replica.engine().discarded());
        let stale = gossip.holdings().stale().iter().copied();
        let lacking = BTreeSet::from_iter(units_of(lacking, gossip));
        let is_needed = |pair: &(_, KeyspaceId)| {
            let unit = unit_of(*pair);
            units.contains(&unit) || pair.1.is_chunks() && lacking.contains(&unit)
        };
        (self.fallbacks).want(stale.filter(|it| is_needed(it) && !gone.contains(it)));
    }

    pub(crate) fn status(&self) -> JobStatus {
        JobStatus {
            name: "healing",
            running: self.given_up.len(),
            waiting: self.damaged.len(),
        }
    }

    /// Notes new damage, and lets the engine discard what the node has forgotten. Returns the
    /// damaged replicas, which all members have to hear of.
    pub(crate) fn step(
        &mut self,
        now: Tick,
        free_bytes: Option<u64>,
        is_alive: &dyn Fn(NodeId) -> bool,
        gossip: &mut Gossip,
        replica: &mut Replica,
    ) -> Vec<Moving> {
        let suspects = replica.engine().suspect_partitions();
        let topology = gossip.placement().topology().clone();
        self.damaged
            .retain(|partition, _| suspects.contains(*partition));
        if !suspects.is_empty() {
            for partition in topology
                .partitioning
                .all()
                .filter(|p| suspects.contains(*p))
            {
                self.damaged.entry(partition).or_insert(topology.epoch);
            }
        }
        let mut reports: Vec<Moving> = self.damaged_replicas(gossip, replica).collect();
        reports.sort_unstable();
        reports.dedup();
        let whole = self.end_suspicions(gossip, replica);
        self.salvage.repeat(&whole);
        self.forget_given_up(gossip, replica);
        let stale = gossip.holdings().stale().iter().copied();
        let is_full = replica.engine().is_disk_full();
        let is_tight = free_bytes.is_some_and(|it| it < BUSY_BYTES);
        self.was_full = is_full || self.was_full && is_tight;
        let is_kept = |pair| {
            self.fallbacks
                .keeps(pair, self.me, &topology, is_full, is_alive)
        };
        let (mut kept, mut pairs): (Vec<_>, Vec<_>) = stale
            .filter(|it| !self.given_up.contains(it))
            .partition(|it| is_kept(*it));
        self.stale_since = (!pairs.is_empty()).then(|| self.stale_since.unwrap_or(now));
        if let Some(since) = self.stale_since
            && now.since(since) < DISCARD_INTERVAL
            && suspects.is_empty()
            && !is_full
            && free_bytes.is_none_or(|free| free >= AMPLE_BYTES)
            && self.expects_more(&pairs, &topology)
        {
            kept.append(&mut pairs);
        }
        kept.extend(marked_as_damaged(gossip));
        replica.engine().set_aside(&kept);
        let is_needless = suspects.is_all() && self.damaged.is_empty();
        let has_work = !pairs.is_empty() || !whole.is_empty() || is_needless;
        if has_work && self.discarding.is_none() {
            let discarding = Discarding {
                pairs: pairs.iter().copied().collect(),
                whole: whole.clone(),
            };
            let partitions = topology.partitioning.count();
            if replica
                .defer(Work::Discard {
                    pairs,
                    whole,
                    partitions,
                })
                .is_ok()
            {
                self.discarding = Some(discarding);
                self.stale_since = None;
            }
        }
        reports
    }

    /// Whether all these partitions have moved to other nodes, and more are about to.
    fn expects_more(&self, pairs: &[(PartitionId, KeyspaceId)], topology: &Topology) -> bool {
        let has_moved = |unit: Unit| {
            let replicas = topology.replicas(unit.keyspace, unit.partition);
            replicas.is_some_and(|it| it.since(self.me).is_none())
        };
        let mut all = topology
            .assignments
            .iter()
            .flat_map(|it| it.partitions.iter());
        pairs.iter().copied().map(unit_of).all(has_moved)
            && all.any(|it| {
                it.since(self.me).is_some() && it.target().iter().all(|it| it.node != self.me)
            })
    }

    /// Those of `keyspaces` of which this node has a replica in a partition, each with its
    /// assignment and the epoch in which the replica began.
    fn replicas_in(
        &self,
        partition: PartitionId,
        keyspaces: Vec<(KeyspaceId, u16)>,
        gossip: &Gossip,
    ) -> impl Iterator<Item = (KeyspaceId, u16, Epoch)> {
        let topology = gossip.placement().topology();
        let keepers = (KeyspaceId::TOPOLOGY, Moving::KEEPERS);
        let keepers = (partition == topology.own_partition()).then_some(keepers);
        keyspaces
            .into_iter()
            .chain(keepers)
            .filter_map(move |(id, assignment)| {
                let since = topology.replicas(id, partition)?.since(self.me)?;
                Some((id, assignment, since))
            })
    }

    /// The partitions of which some replica here may have lost something.
    pub(crate) fn damaged_partitions(gossip: &Gossip, replica: &Replica) -> BTreeSet<PartitionId> {
        let topology = gossip.placement().topology();
        let mut damaged = gossip.holdings().damaged(topology);
        let suspects = replica.engine().suspect_partitions();
        if !suspects.is_empty() {
            let all = topology.partitioning.all();
            damaged.extend(all.filter(|partition| suspects.contains(*partition)));
        }
        damaged
    }

    /// This node's replicas that may have lost something.
    pub(crate) fn damaged_replicas(
        &self,
        gossip: &Gossip,
        replica: &Replica,
    ) -> impl Iterator<Item = Moving> {
        let keyspaces = representatives(gossip);
        let suspects = replica.engine().suspect_partitions();
        let epoch = gossip.placement().topology().epoch;
        Self::damaged_partitions(gossip, replica)
            .into_iter()
            .flat_map(move |partition| {
                // What the engine has found since the last step counts, or `recover` would miss it.
                let fresh = suspects.contains(partition).then_some(epoch);
                let noticed = self.damaged.get(&partition).copied().or(fresh);
                self.replicas_in(partition, keyspaces.clone(), gossip)
                    .filter_map(move |(keyspace, assignment, since)| {
                        let is_marked = gossip.holdings().is_damaged(keyspace, partition);
                        let noticed = noticed.filter(|noticed| since <= *noticed);
                        let moving = Moving {
                            assignment,
                            partition,
                            number: noticed.or(is_marked.then_some(since))?,
                        };
                        let is_salvaged = self.salvage.has(Unit {
                            keyspace,
                            partition,
                        });
                        (!is_salvaged).then_some(moving)
                    })
            })
    }

    /// Returns the partitions that the engine need not suspect any more.
    ///
    /// The engine suspects a partition in all keyspaces. If only some of them have begun anew, the
    /// others are first marked as damaged in the holdings. So each keyspace heals independently.
    /// Only a salvage removes that mark, so it waits until checks have confirmed the damage.
    fn end_suspicions(&mut self, gossip: &mut Gossip, replica: &mut Replica) -> Vec<PartitionId> {
        let holdings = gossip.holdings().clone();
        let (mut whole, mut mixed, mut unconfirmed) = (Vec::new(), Vec::new(), Vec::new());
        let keyspaces = representatives(gossip);
        for (partition, noticed) in &self.damaged {
            let (mut has_new, mut has_unmarked, mut is_salvaged) = (false, false, false);
            for (keyspace, _, since) in self.replicas_in(*partition, keyspaces.clone(), gossip) {
                has_new |= since > *noticed;
                is_salvaged |= self.salvage.has(Unit {
                    keyspace,
                    partition: *partition,
                });
                has_unmarked |= since <= *noticed && !holdings.is_damaged(keyspace, *partition);
            }
            match (has_unmarked, has_new) {
                (false, _) => whole.push(*partition),
                _ if is_salvaged || has_new && self.rechecks.is_confirmed(*partition) => {
                    mixed.push((*partition, *noticed))
                }
                (true, true) => unconfirmed.push(*partition),
                (true, false) => {}
            }
        }
        if !mixed.is_empty() {
            let marked = holdings.with_damaged(&mixed, gossip.placement().topology());
            if marked != *holdings {
                gossip.topologies.hold(marked);
            }
        }
        let renewed = mixed.iter().map(|(partition, _)| partition).chain(&whole);
        replica.renew(renewed.copied().chain(unconfirmed).collect());
        whole
    }

    /// Forgets the names of what no file of the engine has any more.
    fn forget_given_up(&mut self, gossip: &mut Gossip, replica: &mut Replica) {
        if self.given_up.is_empty() {
            return;
        }
        let pending: BTreeSet<_> = replica.engine().discarded().into_iter().collect();
        let given_up = &mut self.given_up;
        let gone: BTreeSet<_> = given_up.difference(&pending).copied().collect();
        if !gone.is_empty() {
            given_up.retain(|pair| pending.contains(pair));
            gossip.topologies.forget_stale(&gone);
            replica.hold(gossip.holdings().clone());
        }
    }

    /// Notes that the engine gives up what it was told to, or has failed.
    pub(crate) fn discarded(&mut self, is_done: bool) {
        let discarding = self.discarding.take();
        if let Some(discarding) = discarding.filter(|_| is_done) {
            Mark::Discards.meet();
            self.fallbacks.discarded(&discarding.pairs);
            self.given_up.extend(discarding.pairs);
            for partition in discarding.whole {
                self.damaged.remove(&partition);
            }
        }
    }
}

/// Returns the replicas that are marked as damaged, as the engine names them. If their damage made
/// the partition suspect again, the keyspaces that have healed would be copied again.
fn marked_as_damaged(gossip: &Gossip) -> Vec<(PartitionId, KeyspaceId)> {
    let (topology, holdings) = (gossip.placement().topology(), gossip.holdings());
    let mut marked = Vec::new();
    for partition in holdings.damaged(topology) {
        let ids = topology.live_keyspaces().map(|it| it.id);
        let ids = ids.chain([KeyspaceId::TOPOLOGY]);
        let ids = ids.filter(|id| holdings.is_damaged(*id, partition));
        marked.extend(ids.map(|id| (partition, holdings.stored(id, partition))));
    }
    marked
}

/// Returns the first of all keyspaces that are damaged and heal together, with their assignment.
fn representatives(gossip: &Gossip) -> Vec<(KeyspaceId, u16)> {
    let mut seen = BTreeSet::new();
    let all = gossip.placement().topology().live_keyspaces();
    all.filter(|it| seen.insert((it.assignment, gossip.holdings().share_of(it.id))))
        .map(|it| (it.id, it.assignment))
        .collect()
}

/// Returns these partitions in each keyspace of their assignments.
fn units_of(all: &BTreeSet<Moving>, gossip: &Gossip) -> impl Iterator<Item = Unit> {
    all.iter().flat_map(|moving| {
        let keyspaces = gossip.placement().topology().live_keyspaces();
        let own = keyspaces.filter(|it| it.assignment == moving.assignment);
        own.map(|it| Unit {
            keyspace: it.id,
            partition: moving.partition,
        })
    })
}
