//! The watermarks `fresh` and `complete`, which follow from the covers of a unit.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_membership::Placement;
use dunlin_protocol::message::{Cut, KeyspaceRepair, Unit};
use dunlin_protocol::{Canary, Epoch, KeyspaceId, NodeId, ReplicaSet, Tick};
use dunlin_protocol::{MAX_REPLICAS, PreferenceList, Quorums};

use super::CatchUp;
use super::cursors::{Cursor, Marks, UnitState};
use crate::core::context::Context;
use crate::core::replica::Replica;
use crate::core::timekeeper::Pauses;

/// A node is catching up while `fresh` is older than this in a unit that has a quorum. A pending
/// proposal that has to be settled holds it back for less.
const BEHIND_AFTER: Duration = Duration::from_secs(15);

/// Returns the watermarks that follow from the times at which a unit's replicas are covered.
fn reached(unit: Unit, covered: &dyn Fn(NodeId) -> Option<Tick>, cx: &Context<'_>) -> Marks {
    let Some(list) = cx.placement.preference_list(unit.keyspace, unit.partition) else {
        return (None, None);
    };
    let quorums = vouching(unit, list, cx);
    let mut all = [None; MAX_REPLICAS];
    for (time, node) in all.iter_mut().zip(&list.nodes) {
        *time = covered(*node);
    }
    let is_fresh = |time: &Tick| {
        let replicas = (0..list.nodes.len()).filter(|r| all[*r] >= Some(*time));
        quorums.is_quorum(replicas.collect::<ReplicaSet>())
            || Canary::FreshWithoutQuorum.is_planted()
    };
    let times = || all.iter().take(list.nodes.len()).copied();
    let later = |best: Option<Tick>, time| {
        Some(time)
            .filter(|it| Some(*it) > best && is_fresh(it))
            .or(best)
    };
    let fresh = times().flatten().fold(None, later);
    debug_assert!(fresh <= Some(cx.now.tick));
    // Without a quorum that has kept its data, nothing is known.
    (fresh, times().min().flatten().min(fresh))
}

impl UnitState {
    /// Whether the unit is behind, although live replicas could bring it up to date.
    fn is_behind(&self, unit: Unit, slack: Duration, cx: &Context<'_>) -> bool {
        let since = self.fresh.or(self.got_at);
        let is_old = since.is_none_or(|since| cx.now.tick.since(since) > BEHIND_AFTER + slack);
        let can_help =
            |node| cx.peers.is_alive(node) && !self.cursor(node).is_some_and(|it| it.is_withheld);
        is_old && {
            let topology = cx.placement.topology();
            let replicas = topology.replicas(unit.keyspace, unit.partition);
            let list = cx.placement.preference_list(unit.keyspace, unit.partition);
            replicas.is_some_and(|it| it.new.is_none())
                && list.is_some_and(|list| {
                    let helping = (0..list.nodes.len()).filter(|it| can_help(list.nodes[*it]));
                    vouching(unit, list, cx).is_quorum(helping.collect())
                })
        }
    }
}

/// The sets of replicas that together have every write for which `fresh` vouches. A majority of all
/// replicas can miss a write that one region has confirmed.
fn vouching(unit: Unit, list: &PreferenceList, cx: &Context<'_>) -> Quorums {
    if cx.placement.topology().is_serial_off(unit.keyspace) {
        list.quorums.meeting_each_region()
    } else {
        list.quorums
    }
}

impl CatchUp {
    /// Raises all watermarks, a slice at a time, and notes whether this node is behind.
    pub(crate) fn raise_watermarks(&mut self, cx: &mut Context<'_>) {
        cx.replica.take_inventory(cx.placement);
        let suspects = cx.replica.engine().suspect_partitions();
        if !suspects.is_empty() {
            // Damage clears watermarks, and that must not wait for a later slice.
            let units = self.cursors.units.keys().copied();
            let damaged = Vec::from_iter(units.filter(|it| suspects.contains(it.partition)));
            self.raise_watermarks_of(damaged, cx);
        }
        self.unraised = self.cursors.units.len();
        self.raise_slice(cx);
    }

    /// Continues round-robin, so that no unit starves if the passes overlap.
    pub(super) fn raise_slice(&mut self, cx: &mut Context<'_>) {
        let all = &self.cursors.units;
        let count = self.unraised.min(self.slice());
        let rest = self
            .raise_from
            .into_iter()
            .flat_map(|from| all.range(from..));
        let mut units = rest.chain(all).map(|(unit, _)| *unit);
        let slice = Vec::from_iter(units.by_ref().take(count));
        self.raise_from = units.next();
        self.unraised -= count;
        self.raise_watermarks_of(slice, cx);
        if self.unraised > 0 {
            self.pause(cx);
        }
    }

    pub(super) fn raise_watermarks_of(
        &mut self,
        units: impl IntoIterator<Item = Unit>,
        cx: &mut Context<'_>,
    ) {
        // The record that has replaced a pending proposal may not be durable yet. So this node's
        // own time comes from a cover, too.
        let (unsettled, settled_upto) = &self.own;
        let (suspects, slack) = (cx.replica.engine().suspect_partitions(), self.slack());
        for unit in units {
            self.behind.remove(&unit);
            let Some(state) = self.cursors.units.get_mut(&unit) else {
                continue;
            };
            match cx.replica.answers_for_group(unit, cx.placement, &suspects) {
                Some(number) if number == state.number => {}
                // The cursors have yet to follow the placement.
                Some(_) => continue,
                None => {
                    state.clear_marks();
                    continue;
                }
            }
            let held = unsettled.under(unit, &self.cursors.groups);
            state.raise((cx.me, *settled_upto), held, |it| reached(unit, it, cx));
            if state.is_behind(unit, slack, cx) {
                self.behind.insert(unit);
            }
        }
        let is_behind = !self.behind.is_empty();
        if cx.peers.set_behind(cx.me, is_behind) {
            info!(is_behind, "catching up with the other replicas");
            // Every request tells the peer, and the next round may be seconds away.
            for member in &cx.placement.topology().members {
                self.ask_cut(member.id, cx);
            }
        }
    }

    /// After a rollback, opens the units for plain writes that have the serial records of all
    /// copies. A peer that is in sync has them, too.
    pub(super) fn review_unsynced(&mut self, cx: &mut Context<'_>) {
        let Some(unsynced) = &mut cx.replica.unsynced else {
            return;
        };
        unsynced.open.clear();
        unsynced.awaited.clear();
        (unsynced.is_over, self.is_urgent) = (true, true);
        for (unit, state) in &self.cursors.units {
            let replicas = cx.placement.replicas(unit.keyspace, unit.partition);
            let has_data = |node| replicas.is_some_and(|it| !it.is_copying(node));
            let is_late = |time| unsynced.met_at.is_some() && time >= unsynced.met_at;
            let vouches = |peer: &Cursor| {
                let since = unsynced.synced_peers.get(&peer.node);
                has_data(peer.node) && since.is_some_and(|it| peer.covered > Some(*it))
            };
            // `complete` stands still while Old has a replica that was given up.
            let (unsettled, settled_upto) = &self.own;
            let covers_all = state.peers.iter().all(|it| is_late(it.covered))
                && is_late(*settled_upto)
                && unsettled.under(*unit, &self.cursors.groups).is_empty();
            let is_synced = state.peers.is_empty()
                || covers_all
                || is_late(state.complete)
                || state.peers.iter().any(vouches);
            unsynced.is_over &= is_synced;
            // Every quorum with a replica that still copies has a majority of the old ones, too.
            if is_synced || !has_data(cx.me) {
                unsynced.open.insert(*unit);
            } else {
                let awaited = state.peers.iter().filter(|it| !is_late(it.covered));
                unsynced.awaited.extend(awaited.map(|it| it.node));
            }
        }
        unsynced.is_open = unsynced.open.len() == self.cursors.units.len();
    }

    /// Returns the watermarks `fresh` and `complete` of a unit, if this node has it.
    pub(crate) fn watermarks(&self, unit: Unit) -> Option<(Option<Tick>, Option<Tick>)> {
        Some(self.cursors.of(unit)?.marks(Some(unit.keyspace)))
    }

    /// Returns the last cut of a peer that this node has whole, under this number of a unit.
    pub(crate) fn cursor(&self, unit: Unit, number: Epoch, peer: NodeId) -> Option<Cut> {
        let state = self.cursors.of(unit);
        state.filter(|it| it.number == number)?.cursor(peer)?.cut
    }

    /// Returns how far each keyspace is. `holds_back` names the replica that keeps a unit's
    /// tombstones from being collected, and is `None` if no replica does.
    pub(crate) fn keyspaces(
        &self,
        now: Tick,
        pauses: &Pauses,
        me: NodeId,
        replica: &Replica,
        placement: &Placement,
        holds_back: Option<impl Fn(Unit, &[NodeId]) -> Option<NodeId>>,
    ) -> Vec<KeyspaceRepair> {
        let units: Vec<_> = self.cursors.units.iter().collect();
        let lag = |time: Option<Tick>| {
            let age = now.since(pauses.backdate(time?)?);
            Some(age.as_micros().div_ceil(1000) as u64)
        };
        let of_group = |units: &[(&Unit, &UnitState)], keyspace: Option<KeyspaceId>| {
            let mut repair = KeyspaceRepair::default();
            let (_, worst) = units.iter().min_by_key(|(_, it)| it.marks(keyspace).1)?;
            let (_, complete) = worst.marks(keyspace);
            repair.complete_millis = lag(complete);
            repair.fresh_millis = lag(units.iter().map(|(_, it)| it.marks(keyspace).0).min()?);
            let slowest = worst.peers.iter().min_by_key(|cursor| cursor.covered);
            // If all peers are ahead of the watermark, local damage or pending proposals hold it.
            let slowest = slowest.filter(|cursor| cursor.covered <= complete);
            repair.held_back_by = Some(slowest.map_or(me, |cursor| cursor.node));
            Some(repair)
        };
        let (mut groups, mut held) = (BTreeMap::new(), BTreeMap::new());
        for units in units.chunk_by(|(a, _), (b, _)| a.keyspace == b.keyspace) {
            groups.insert(units[0].0.keyspace, of_group(units, None));
            let rests = units.iter().filter_map(|(_, it)| it.rest.as_deref());
            for id in rests.flat_map(|it| &it.0) {
                let key = (*id, units[0].0.keyspace);
                held.entry(key)
                    .or_insert_with(|| of_group(units, Some(*id)));
            }
        }
        let of_keyspace = |(keyspace, lead)| {
            let mut repair = held.get(&(keyspace, lead)).or(groups.get(&lead))?.clone()?;
            repair.keyspace = keyspace;
            if let Some(totals) = replica.inventory.totals.get(&keyspace) {
                repair.tombstones = totals.tombstones;
                repair.collection_held_back_by = holds_back.as_ref().and_then(|holds_back| {
                    totals.with_tombstones.iter().find_map(|&partition| {
                        let list = placement.preference_list(keyspace, partition)?;
                        holds_back(
                            Unit {
                                keyspace,
                                partition,
                            },
                            &list.nodes,
                        )
                    })
                });
            }
            Some(repair)
        };
        self.cursors.groups.iter().filter_map(of_keyspace).collect()
    }
}
