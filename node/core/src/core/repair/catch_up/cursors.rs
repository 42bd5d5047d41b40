//! [`Cursors`]: how far this node has all that each other replica of its units has.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_protocol::message::{Cut, Unit};
use dunlin_protocol::{Epoch, KeyspaceId, Mark, NodeId, Tick, Topology};

use crate::core::replica::Groups;

/// This node's lead units, with a cursor for each of their other replicas.
#[derive(Default)]
pub(super) struct Cursors {
    pub(super) groups: Arc<Groups>,
    pub(super) units: BTreeMap<Unit, UnitState>,
    /// Whether a cursor has moved in its peer's log since they were last encoded.
    pub(super) has_changed: bool,
}

/// What this node knows of one of its units.
#[derive(Clone)]
pub(super) struct UnitState {
    /// The number of its placement.
    pub(super) number: Epoch,
    /// Since when this node is its replica.
    since: Epoch,
    /// When it got the unit, or `None` if it had it at its start.
    pub(super) got_at: Option<Tick>,
    pub(super) peers: Vec<Cursor>,
    /// The watermarks. They only rise.
    pub(super) fresh: Option<Tick>,
    pub(super) complete: Option<Tick>,
    /// While some keyspaces hold those back: these keyspaces, and the watermarks of the others.
    pub(super) rest: Option<Box<(Vec<KeyspaceId>, Marks)>>,
}

/// The watermarks `fresh` and `complete`.
pub(super) type Marks = (Option<Tick>, Option<Tick>);

/// How far this node has what one other replica of a unit has.
#[derive(Clone)]
pub(super) struct Cursor {
    pub(super) node: NodeId,
    /// Since when that node is a replica.
    since: Epoch,
    /// The last of its cuts that this node has whole.
    pub(super) cut: Option<Cut>,
    /// The latest time at which this node covers it, under the present number.
    pub(super) covered: Option<Tick>,
    /// The latest cover, if it has exceptions.
    pub(super) partial: Option<Box<Cover>>,
    /// When the cursor last moved, in this life of the node.
    pub(super) moved_at: Option<Tick>,
    /// Since when their roots have differed in every round.
    pub(super) differs_since: Option<Tick>,
    /// Whether it showed no root in the last round, as it is damaged or far behind itself.
    pub(super) is_withheld: bool,
    /// Whether a rebalancing waits for the first cut.
    pub(super) is_awaited: bool,
    /// The number of lists that have failed in a row, and when the next one may begin.
    pub(super) failures: u32,
    pub(super) retry_at: Tick,
    /// Set while the roots differ, and another replica of the region may list this far peer.
    pub(super) wait: Option<Wait>,
}

/// How long a list has waited for its turn.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub(super) began: Tick,
    /// When an earlier replica of the region last seemed to be at work on the unit.
    pub(super) busy_at: Tick,
}

/// This node has all that a peer held at a cut.
#[derive(Clone)]
pub(super) struct Cover {
    pub(super) unit: Unit,
    pub(super) peer: NodeId,
    /// The epoch in which the cut was made.
    pub(super) epoch: Epoch,
    pub(super) cut: Cut,
    /// The time for which the cut vouches.
    pub(super) time: Option<Tick>,
    /// The exceptions: keyspaces in which this node has skipped a key, and keyspaces in which the
    /// peer had old pending proposals.
    pub(super) missing: Vec<KeyspaceId>,
    pub(super) unsettled: Vec<KeyspaceId>,
}

/// The units that have old pending proposals. It names them and not their leads, which may change.
#[derive(Default)]
pub(super) struct Unsettled(Vec<Unit>);

impl Unsettled {
    pub(super) fn new(mut units: Vec<Unit>) -> Self {
        units.sort_unstable_by_key(|unit| unit.partition);
        Self(units)
    }

    /// Returns the keyspaces of those that a lead unit stands for.
    pub(super) fn under(&self, lead: Unit, groups: &Groups) -> Vec<KeyspaceId> {
        let first = self.0.partition_point(|it| it.partition < lead.partition);
        let units = self.0[first..]
            .iter()
            .take_while(|it| it.partition == lead.partition);
        let units = units.filter(|it| groups.lead_unit(**it) == Some(lead));
        units.map(|it| it.keyspace).collect()
    }
}

/// The peer, since when this node and the peer are replicas, and the cut.
type Shared = (NodeId, Epoch, Epoch, Cut);
/// The contents of the file `CURSORS`, as MessagePack. If a group has several keyspaces, the file
/// has a pair of the [`Groups`] and this.
type Encoded = Vec<(Shared, Vec<Unit>)>;

impl Cursors {
    /// Gives each new group what held for all its keyspaces. Returns whether any groups merged.
    pub(super) fn regroup(&mut self, groups: Arc<Groups>, units: &[Unit]) -> bool {
        let sources = groups.sources(&self.groups);
        self.groups = groups;
        if sources
            .iter()
            .all(|(lead, of)| of.iter().all(|it| *it == Some(*lead)))
        {
            return false;
        }
        let inherit = |unit: &Unit| {
            let state = |source: &Option<KeyspaceId>| {
                self.units.get(&Unit {
                    keyspace: (*source)?,
                    ..*unit
                })
            };
            let mut states = sources.get(&unit.keyspace)?.iter().map(state);
            let first = states.next()??.clone();
            Some((*unit, states.try_fold(first, |all, it| all.merged(it?))?))
        };
        self.units = units.iter().filter_map(inherit).collect();
        self.has_changed = true;
        sources.values().any(|it| it.len() > 1)
    }

    /// Returns the state that a unit shares with its group.
    pub(super) fn of(&self, unit: Unit) -> Option<&UnitState> {
        self.units.get(&self.groups.lead_unit(unit)?)
    }

    /// Takes the sorted units of a new topology. A cursor belongs to a pair of replicas, and ends
    /// with either. The time of a cover ends with the number: an old quorum may hold what the new
    /// replicas had not copied by then.
    pub(super) fn follow(
        &mut self,
        me: NodeId,
        units: &[Unit],
        topology: &Topology,
        now: Option<Tick>,
    ) {
        let mut before = std::mem::take(&mut self.units).into_iter().peekable();
        let mut after = Vec::with_capacity(units.len());
        for unit in units {
            let replicas = topology.replicas(unit.keyspace, unit.partition);
            let Some((replicas, since)) = replicas.and_then(|it| Some((it, it.since(me)?))) else {
                continue;
            };
            while before.next_if(|(it, _)| it < unit).is_some() {}
            let known = before.next_if(|(it, _)| it == unit).map(|(_, it)| it);
            let known = known.filter(|known| known.since == since);
            let mut state = known.unwrap_or(UnitState {
                number: Epoch(0),
                since,
                got_at: now,
                peers: Vec::new(),
                fresh: None,
                complete: None,
                rest: None,
            });
            if std::mem::replace(&mut state.number, replicas.number) != replicas.number {
                let others = replicas.nodes().filter(|node| *node != me);
                let cursor = |node| {
                    let since = replicas.since(node)?;
                    let known = state.cursor(node).filter(|known| known.since == since);
                    Some(Cursor {
                        node,
                        since,
                        cut: known.and_then(|known| known.cut),
                        covered: None,
                        partial: None,
                        moved_at: known.and_then(|known| known.moved_at),
                        differs_since: None,
                        is_withheld: false,
                        is_awaited: false,
                        failures: 0,
                        retry_at: Tick::default(),
                        wait: None,
                    })
                };
                state.peers = others.filter_map(cursor).collect();
            }
            after.push((*unit, state));
        }
        self.units = after.into_iter().collect();
    }

    /// Returns the cursor for a peer, unless the unit's replicas have changed after this epoch.
    pub(super) fn get_mut(
        &mut self,
        unit: Unit,
        peer: NodeId,
        epoch: Epoch,
    ) -> Option<&mut Cursor> {
        let state = self.units.get_mut(&unit).filter(|it| it.number <= epoch)?;
        state.peers.iter_mut().find(|cursor| cursor.node == peer)
    }

    /// Moves a cursor on. All that the cover rests on must be durable.
    pub(super) fn advance(&mut self, cover: Cover, now: Tick) {
        let Some(cursor) = self.get_mut(cover.unit, cover.peer, cover.epoch) else {
            return;
        };
        let before = cursor.cut.map(|cut| cut.position);
        if cover.missing.is_empty() {
            cursor.cut = cursor.cut.max(Some(cover.cut));
        }
        if cover.missing.is_empty() && cover.unsettled.is_empty() {
            cursor.covered = cursor.covered.max(cover.time);
            cursor.partial.take_if(|it| it.cut <= cover.cut);
        } else {
            cursor.partial = Some(Box::new(cover));
        }
        (cursor.moved_at, cursor.wait) = (Some(now), None);
        self.has_changed |= cursor.cut.map(|cut| cut.position) != before;
    }

    /// Lets all lists that have failed begin again at once.
    pub(super) fn end_pauses(&mut self, now: Tick) {
        for cursor in self.units.values_mut().flat_map(|it| &mut it.peers) {
            (cursor.failures, cursor.retry_at) = (0, now);
        }
    }

    /// Encodes the cuts. Most units share theirs.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut groups = BTreeMap::<Shared, Vec<Unit>>::new();
        for (unit, state) in &self.units {
            for cursor in &state.peers {
                if let Some(cut) = cursor.cut {
                    let shared = (cursor.node, state.since, cursor.since, cut);
                    groups.entry(shared).or_default().push(*unit);
                }
            }
        }
        let encoded: Encoded = groups.into_iter().collect();
        let bytes = if *self.groups == self.groups.separated() {
            rmp_serde::to_vec(&encoded)
        } else {
            rmp_serde::to_vec(&(&*self.groups, encoded))
        };
        bytes.expect("memory takes all of it")
    }

    /// Takes the stored cuts that still belong to their pairs of replicas. Without a cut, catch-up
    /// only takes longer, so bytes that make no sense are ignored.
    pub(super) fn load(&mut self, bytes: &[u8]) {
        let (groups, encoded): (Groups, Encoded) = rmp_serde::from_slice(bytes)
            .or_else(|_| rmp_serde::from_slice(bytes).map(|it| (self.groups.separated(), it)))
            .unwrap_or_default();
        let mut stored = BTreeMap::new();
        for ((node, own, theirs, cut), units) in encoded {
            stored.extend(
                units
                    .into_iter()
                    .map(|unit| ((unit, node, own, theirs), cut)),
            );
        }
        let sources = self.groups.sources(&groups);
        for (unit, state) in &mut self.units {
            for cursor in &mut state.peers {
                let cut = |source: &Option<KeyspaceId>| {
                    let unit = Unit {
                        keyspace: (*source)?,
                        ..*unit
                    };
                    stored
                        .get(&(unit, cursor.node, state.since, cursor.since))
                        .copied()
                };
                let cuts = sources.get(&unit.keyspace).into_iter().flatten().map(cut);
                let cuts: Option<Vec<Cut>> = cuts.collect();
                cursor.cut = cuts.into_iter().flatten().min();
            }
        }
    }
}

impl UnitState {
    /// Returns what holds for two units, or `None` if they have different replicas.
    fn merged(mut self, other: &Self) -> Option<Self> {
        Mark::CursorsMerged.meet();
        for own in &mut self.peers {
            let other = other.cursor(own.node).filter(|it| it.since == own.since)?;
            own.cut = own.cut.min(other.cut);
            own.covered = own.covered.min(other.covered);
            own.moved_at = own.moved_at.min(other.moved_at);
            own.partial = None;
        }
        self.rest = None;
        self.got_at = self.got_at.max(other.got_at);
        self.fresh = self.fresh.min(other.fresh);
        self.complete = self.complete.min(other.complete);
        ((self.number, self.since) == (other.number, other.since)).then_some(self)
    }

    /// Raises the watermarks. This node has no pending proposal from before `own`, except in the
    /// keyspaces `held`. `reached` computes watermarks from the times at which nodes are covered.
    pub(super) fn raise(
        &mut self,
        (me, own): (NodeId, Option<Tick>),
        mut held: Vec<KeyspaceId>,
        reached: impl Fn(&dyn Fn(NodeId) -> Option<Tick>) -> Marks,
    ) {
        let (fresh, complete) = reached(&|node| match self.cursor(node) {
            Some(cursor) => cursor.covered,
            None => own.filter(|_| node == me && held.is_empty()),
        });
        (self.fresh, self.complete) = (self.fresh.max(fresh), self.complete.max(complete));
        for cover in self.peers.iter().filter_map(|it| it.partial.as_ref()) {
            held.extend(cover.missing.iter().chain(&cover.unsettled));
        }
        // The earlier watermarks say nothing about a keyspace that was held then.
        let before = self.rest.take();
        let before = before.filter(|it| it.0.iter().all(|id| held.contains(id)));
        if held.is_empty() {
            return;
        }
        let (fresh, complete) = reached(&|node| match self.cursor(node) {
            Some(it) => it.covered.max(it.partial.as_ref().and_then(|it| it.time)),
            None => own.filter(|_| node == me),
        });
        let before = before.map(|it| it.1).unwrap_or_default();
        let marks = (before.0.max(fresh), before.1.max(complete));
        self.rest = Some(Box::new((held, marks)));
    }

    /// Returns the watermarks of one of the keyspaces. `None` stands for any that is not held.
    pub(super) fn marks(&self, keyspace: Option<KeyspaceId>) -> Marks {
        let rest = self.rest.as_deref();
        let rest = rest.filter(|(held, _)| keyspace.is_none_or(|it| !held.contains(&it)));
        let (fresh, complete) = rest.map(|it| it.1).unwrap_or_default();
        (self.fresh.max(fresh), self.complete.max(complete))
    }

    /// Forgets the watermarks, because this node may have lost records.
    pub(super) fn clear_marks(&mut self) {
        (self.fresh, self.complete, self.rest) = (None, None, None);
    }

    pub(super) fn cursor(&self, node: NodeId) -> Option<&Cursor> {
        self.peers.iter().find(|cursor| cursor.node == node)
    }
}
