//! `Node`: a replica of the partition, with its clocks, its cuts and what it knows of its peers.

use std::convert::Infallible;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use dunlin_protocol::register::{
    Change, Held, PendingView, RecordView, Register, RegisterReply, RegisterRequest, Survey, View,
};
use dunlin_protocol::{Ballot, HybridClock, Millis, NodeId, Record, ReplicaSet, Stamp};

use super::super::replica::record_of;
use super::super::world::TIMES;
use super::placement::Placement;
use super::{KEYS, Rule};

/// How far the durable mark lies ahead of a confirmed clock.
const RESERVE: Duration = Duration::from_millis(300);

/// A moment in the life of a replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cut {
    /// Every later change has a higher `stored_at`.
    pub(super) stored_at: Millis,
    /// A root as of this second undoes no earlier change.
    pub(super) second: u64,
    /// How long the oldest pending proposal has waited, or `None` if that is unknown.
    pub(super) age: Option<Duration>,
    /// The ballot and stamp of each key. Only checks look at these.
    pub(super) versions: [(Ballot, Stamp); KEYS],
}

/// What a replica knows of another one, or of itself.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Peer {
    /// The `stored_at` of the last cut that this replica has whole.
    pub(super) cursor: Option<Millis>,
    /// The peer's latest cut, with the time at which it was asked for.
    pub(super) latest: Option<(Cut, Millis)>,
    /// The latest time at which this replica covers the peer.
    pub(super) covered: Option<Millis>,
}

/// A proposal that has not given way to a record of its ballot or a higher one.
#[derive(Clone, Copy, Debug)]
struct Undecided {
    key: usize,
    ballot: Ballot,
    /// When it was accepted, or `None` if that was before a restart.
    since: Option<Millis>,
}

/// A node. `now` is always the true time, which also serves as its monotonic clock.
pub(super) struct Node {
    broken: Option<Rule>,
    me: usize,
    /// The newest placement that it knows.
    pub(super) placement: Placement,
    /// How far its physical clock is ahead, in milliseconds.
    pub(super) offset: i64,
    /// Since when a majority has confirmed that clock.
    pub(super) confirmed: Option<Millis>,
    pub(super) clock: HybridClock,
    /// The durable mark of the clock. It rises only while the clock is confirmed.
    mark: Millis,
    /// The lowest `stored_at` that the next change may get.
    floor: Millis,
    pub(super) registers: [Register<usize>; KEYS],
    records: Vec<Record>,
    /// The changes of the root that can be undone, each with its second.
    undo: Vec<(u64, u64)>,
    /// The highest second that was noted in `undo`.
    second: u64,
    undecided: Vec<Undecided>,
    pub(super) peers: Vec<Peer>,
}

impl Node {
    pub(super) fn new(me: usize, nodes: usize, placement: Placement, broken: Option<Rule>) -> Self {
        let mut clock = HybridClock::new(NodeId(me as u64 + 1), Millis(0), &TIMES);
        clock.confirm(true);
        clock.set_reserve(Millis::MAX);
        Self {
            broken,
            me,
            placement,
            offset: 0,
            confirmed: Some(Millis(1)),
            clock,
            mark: Millis::NONE,
            floor: Millis::NONE,
            registers: Default::default(),
            records: Vec::new(),
            undo: Vec::new(),
            second: 0,
            undecided: Vec::new(),
            peers: vec![Peer::default(); nodes],
        }
    }

    fn keeps(&self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    pub(super) fn is_member(&self) -> bool {
        self.placement.members().contains(self.me)
    }

    pub(super) fn wall(&self, now: Millis) -> Millis {
        Millis(now.0.saturating_add_signed(self.offset))
    }

    /// Keeps the durable mark ahead of the clock. This happens before every request.
    pub(super) fn reserve(&mut self, now: Millis) {
        if self.confirmed.is_some() {
            self.mark = self.mark.max(self.wall(now) + RESERVE);
        }
    }

    /// Adopts a placement if it is newer. A replica with another `since` begins anew.
    pub(super) fn learn(&mut self, placement: Placement) {
        let known = self.placement;
        if placement.number <= known.number {
            return;
        }
        self.placement = placement;
        let is_new = |node| placement.since(node) != known.since(node);
        if is_new(self.me) && self.keeps(Rule::ReturnsEmpty) {
            self.registers = Default::default();
            self.undo.clear();
            self.undecided.clear();
        }
        let voids_cursors = is_new(self.me) && self.keeps(Rule::CursorsEndWithReplica);
        let keeps_covers = !self.keeps(Rule::CoversEndWithNumber);
        for (node, peer) in self.peers.iter_mut().enumerate() {
            let is_void = voids_cursors || is_new(node);
            *peer = Peer {
                cursor: peer.cursor.filter(|_| !is_void),
                latest: None,
                covered: peer.covered.filter(|_| keeps_covers && !is_void),
            };
        }
    }

    /// Restarts with another clock, which is not confirmed. Registers and cursors are durable.
    pub(super) fn restart(&mut self, offset: i64) {
        (self.offset, self.confirmed) = (offset, None);
        self.floor = if self.keeps(Rule::StoredAtRisesAfterRestart) {
            Millis(self.mark.0 + 1)
        } else {
            Millis::NONE
        };
        self.undo.clear();
        self.second = 0;
        for peer in &mut self.peers {
            (peer.latest, peer.covered) = (None, None);
        }
        if !self.keeps(Rule::OldPendingsCount) {
            self.undecided.clear();
        }
        self.undecided.iter_mut().for_each(|it| it.since = None);
    }

    /// Drops an unreadable key, with its promise and its pending proposal.
    pub(super) fn salvage(&mut self, key: usize) {
        self.registers[key] = Register::default();
        self.undo.clear();
        self.undecided.retain(|it| it.key != key);
        self.peers.fill(Peer::default());
    }

    /// Forgets how to undo the changes up to a second.
    pub(super) fn forget_undo(&mut self, upto: u64) {
        self.undo.retain(|(second, _)| *second > upto);
    }

    /// Carries out a request. Returns `None` if it is refused.
    pub(super) fn handle(
        &mut self,
        key: usize,
        request: &RegisterRequest,
        deadline: Millis,
        now: Millis,
    ) -> Option<RegisterReply> {
        let wall = self.wall(now);
        let is_late = deadline < wall || deadline < self.mark && self.keeps(Rule::DeadlineByMark);
        let record = record_of(request);
        if is_late || record.is_some_and(|it| it.stamp.wall() > wall + TIMES.max_clock_skew) {
            return None;
        }
        let decision = match *request {
            RegisterRequest::Drop { .. } if !self.keeps(Rule::DropTests) => {
                self.apply(key, Change::Forget, None, now);
                return Some(RegisterReply::Dropped);
            }
            RegisterRequest::Drop { .. } if !self.may_remove(now) => return None,
            RegisterRequest::Drop { .. } => self.judged(key).decide(request, wall, &self.times()),
            _ => self.registers[key].decide(request, wall, &TIMES),
        };
        if let Some(change) = decision.change {
            self.apply(key, change, record.cloned(), now);
        }
        let Ok(reply) = decision.reply.show(|_| Ok::<_, Infallible>(self.view(key)));
        Some(reply)
    }

    /// Answers a collector that started at `at`.
    pub(super) fn survey(&self, key: usize, at: Millis, now: Millis) -> Survey {
        let mut register = self.judged(key);
        if !self.keeps(Rule::AgedEverywhere) {
            register.stored_at = Millis::NONE;
        }
        match register.survey(at, self.wall(now), &self.times()) {
            Survey::Collectable { .. } if !self.may_remove(now) => Survey::Kept,
            survey => survey,
        }
    }

    /// Whether the clock is good enough to tell that a key has aged.
    fn may_remove(&self, now: Millis) -> bool {
        let long = TIMES.op_lifetime + 2 * TIMES.max_clock_skew;
        let is_long = |since| now.since(since) > long || !self.keeps(Rule::ConfirmedForLong);
        self.confirmed.is_some_and(is_long) || !self.keeps(Rule::Confirmed)
    }

    /// Returns the register without the part that a broken condition ignores.
    fn judged(&self, key: usize) -> Register<usize> {
        let mut register = self.registers[key];
        match (self.broken, &mut register.record) {
            (Some(Rule::NoPending), _) => register.pending = None,
            (Some(Rule::NoBallot), Some(held)) => {
                held.head.tombstone |= held.head.expires_at.is_some();
            }
            _ => {}
        }
        register
    }

    fn times(&self) -> dunlin_protocol::Times {
        let mut times = TIMES;
        if !self.keeps(Rule::Aged) {
            times.grace = Duration::ZERO;
        }
        times
    }

    /// Replaces an expired value by its stub. Returns whether there was one.
    pub(super) fn stub(&mut self, key: usize, now: Millis) -> bool {
        let before = self.wall(now).minus(TIMES.max_clock_skew);
        let may_stub = self.confirmed.is_some() || !self.keeps(Rule::StubConfirmed);
        let Some(stub) = self.registers[key].decide_stub(before).filter(|_| may_stub) else {
            return false;
        };
        let (ballot, stored_at) = (Ballot::ZERO, self.registers[key].stored_at);
        self.apply(key, Change::Store { ballot }, Some(stub), now);
        self.registers[key].stored_at = stored_at;
        true
    }

    fn apply(&mut self, key: usize, change: Change, record: Option<Record>, now: Millis) {
        let held = record.filter(|_| change.takes_record()).map(|record| {
            let (head, place) = (record.head(), self.records.len());
            self.records.push(record);
            Held { head, place }
        });
        let floor = self.keeps(Rule::StoredAtRises).then_some(self.floor);
        let stored_at = self.wall(now).max(floor.unwrap_or_default());
        let before = self.digest(key);
        self.registers[key].apply(change, held, stored_at);
        let register = self.registers[key];
        if before != self.digest(key) {
            let second = register.head().stamp.max(register.ballot).wall().0 / 1000;
            self.undo.push((second, before ^ self.digest(key)));
            self.second = self.second.max(second);
        }
        if let Change::Accept { ballot, .. } = change {
            if !self.keeps(Rule::ReplacedPendingsCount) {
                self.undecided.retain(|it| it.key != key);
            }
            let since = Some(now);
            self.undecided.push(Undecided { key, ballot, since });
        }
        let is_open = |it: &Undecided| register.pending.is_some() && it.ballot > register.ballot;
        self.undecided.retain(|it| it.key != key || is_open(it));
    }

    /// What a key adds to the root.
    fn digest(&self, key: usize) -> u64 {
        let register = &self.registers[key];
        register.record.map_or(0, |held| {
            let mut hasher = DefaultHasher::new();
            (key, held.head.stamp, register.ballot).hash(&mut hasher);
            hasher.finish()
        })
    }

    /// Returns the root as of a second.
    pub(super) fn root(&self, as_of: u64) -> u64 {
        let later = self.undo.iter().filter(|(second, _)| *second > as_of);
        let digests = (0..KEYS).map(|key| self.digest(key));
        let all = digests.chain(later.map(|(_, change)| *change));
        all.fold(0, |root, digest| root ^ digest)
    }

    pub(super) fn cut(&mut self, now: Millis) -> Cut {
        let stored_at = self.wall(now).max(self.floor).min(self.mark);
        self.floor = self.floor.max(Millis(stored_at.0 + 1));
        let second = if self.keeps(Rule::UndoOnlyLater) {
            self.second
        } else {
            self.wall(now).0 / 1000
        };
        let oldest = self.undecided.iter().map(|it| it.since).min();
        let oldest = oldest.filter(|_| self.keeps(Rule::CutCountsPendings));
        let age = oldest.unwrap_or(Some(now)).map(|since| now.since(since));
        Cut {
            stored_at,
            second,
            age,
            versions: self.versions(),
        }
    }

    pub(super) fn versions(&self) -> [(Ballot, Stamp); KEYS] {
        self.registers
            .map(|register| (register.ballot, register.head().stamp))
    }

    /// Lists the keys that changed after a cursor, or all keys.
    pub(super) fn list(&self, after: Option<Millis>) -> Vec<(usize, View)> {
        let is_listed = |key: &usize| {
            let register = &self.registers[*key];
            !register.is_absent() && Some(register.stored_at) > after
        };
        let keys = (0..KEYS).filter(is_listed);
        keys.map(|key| (key, self.view(key))).collect()
    }

    /// The latest time at which this replica covers a quorum and, in `off`, half of each region.
    pub(super) fn fresh(&self) -> Option<Millis> {
        let placement = &self.placement;
        let quorums = if placement.is_off && self.keeps(Rule::FreshCoversRegions) {
            placement.quorums.meeting_each_region()
        } else {
            placement.quorums
        };
        let time = |replica| Some((self.peers[placement.node_of(replica)].covered?, replica));
        let mut times: Vec<_> = quorums.all().iter().filter_map(time).collect();
        times.sort_unstable();
        let mut covered = ReplicaSet::EMPTY;
        let is_enough = |(_, replica): &(Millis, usize)| {
            covered.insert(*replica);
            quorums.is_quorum(covered)
        };
        times.into_iter().rfind(is_enough).map(|(at, _)| at)
    }

    /// The latest time at which this replica covers all replicas.
    pub(super) fn complete(&self) -> Option<Millis> {
        let members = self.placement.members().iter();
        members.map(|node| self.peers[node].covered).min()?
    }

    pub(super) fn view(&self, key: usize) -> View {
        let register = &self.registers[key];
        let show = |held: Held<usize>| RecordView::from(self.records[held.place].clone());
        let pending = register.pending.map(|(ballot, held)| PendingView {
            ballot,
            record: show(held),
        });
        View {
            record: register.record.map_or_else(RecordView::absent, show),
            ballot: register.ballot,
            promised: register.promised,
            pending: pending.map(Box::new),
        }
    }
}
