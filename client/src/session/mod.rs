//! `Session`: what a client remembers from one operation to the next.

pub(crate) mod history;
pub(crate) mod route;

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::message::ClientReply;
use dunlin_protocol::message::{Health, ReplyBody};
use dunlin_protocol::{Millis, NodeId, OpId, Stamp, Status, Tick, Times};

use crate::time::clock::ClusterClock;

/// How long a node that did not answer is avoided. Doubles each time, up to [`MAX_SHUNNED`].
const SHUNNED: Duration = Duration::from_millis(500);
const MAX_SHUNNED: Duration = Duration::from_secs(4);
/// How long the time of a confirmed clock is preferred to that of any other.
const CONFIRMED_FOR: Duration = Duration::from_secs(60);
/// How long nodes have to refuse the highest stamp, with none accepting it, before it is dropped.
const REFUSED_FOR: Duration = Duration::from_secs(30);
/// Difference between two successive origins of a session. It is odd, so all 2^64 origins are used
/// before one repeats.
const OTHER_ORIGIN: u64 = 0x9e37_79b9_7f4a_7c15;

/// The memory of a client: the cluster's time, the highest stamp seen, the ids generated, and the
/// nodes that did not answer recently.
///
/// It does no I/O. One session serves all operations of a client.
#[derive(Clone, Debug)]
pub struct Session {
    clock: ClusterClock,
    /// When a node last carried out an operation, and its time then. Only a node whose clock a
    /// majority has confirmed does that.
    confirmed: Option<(Tick, Millis)>,
    confirmed_by: NodeId,
    /// Whether a node has refused an id for its time since then.
    is_doubted: bool,
    /// When no node last answered a request for a confirmed time.
    pub(crate) unconfirmed_at: Option<Tick>,
    origin: u64,
    last_id: u64,
    seen: Stamp,
    /// The node that reported `seen`, and when.
    source: (NodeId, Tick),
    /// Whether that node is leaving the cluster, or has left.
    is_source_gone: bool,
    /// Which node first refused `seen`, and when. None has served by such a time since.
    first_refusal: Option<(NodeId, Tick)>,
    /// The highest stamp that was dropped because the nodes refused it.
    dropped: Stamp,
    silent: BTreeMap<NodeId, Silence>,
    times: Times,
}

#[derive(Clone, Copy, Debug)]
struct Silence {
    /// The node is avoided until then.
    until: Tick,
    length: Duration,
    /// Until then, one request is finding out whether the node answers again.
    tried_until: Tick,
}

impl Session {
    /// Creates a session. `origin` should be random, because it makes the operation ids unique.
    pub fn new(origin: u64) -> Self {
        Self {
            clock: ClusterClock::default(),
            confirmed: None,
            confirmed_by: NodeId(0),
            is_doubted: false,
            unconfirmed_at: None,
            origin,
            last_id: 0,
            seen: Stamp::ZERO,
            source: (NodeId(0), Tick(0)),
            is_source_gone: false,
            first_refusal: None,
            dropped: Stamp::ZERO,
            silent: BTreeMap::new(),
            times: Times::default(),
        }
    }

    /// Returns the estimate of the cluster's time.
    pub fn clock(&self) -> &ClusterClock {
        &self.clock
    }

    /// Returns the cluster's time: that of a node which has carried out an operation recently, or
    /// else that of the node heard last.
    pub(crate) fn cluster_time(&self, now: Tick) -> Option<Millis> {
        self.confirmed_time(now)
            .or_else(|| self.clock.now(NodeId(0), now))
    }

    /// Returns the time of a node which has carried out an operation recently.
    pub(crate) fn confirmed_time(&self, now: Tick) -> Option<Millis> {
        self.confirmed_within(CONFIRMED_FOR, now)
    }

    pub(crate) fn confirmed_within(&self, age: Duration, now: Tick) -> Option<Millis> {
        let (at, time) = self.confirmed?;
        (now.since(at) < age).then(|| time + now.since(at))
    }

    /// Generates an id for any node. It has the time of the node that was confirmed within `age`.
    /// Otherwise, or if a node has refused an id since, it uses the latest reply's time.
    pub(crate) fn draw_confirmed(&mut self, age: Duration, now: Tick) -> Option<OpId> {
        let confirmed = self.confirmed_within(age, now).filter(|_| !self.is_doubted);
        self.draw(confirmed.map_or(NodeId(0), |_| self.confirmed_by), now)
    }

    /// Returns the latest time that the cluster may have. It may have stepped forward since it was
    /// confirmed, as it does after all nodes were paused.
    pub(crate) fn latest_time(&self, now: Tick) -> Option<Millis> {
        let estimate = self.cluster_time(now).max(self.clock.now(NodeId(0), now))?;
        Some(estimate.max(self.seen.wall()))
    }

    /// Returns the highest stamp that a reply has contained. It falls back to the cluster's time
    /// if it turns out to come from a wrong clock.
    pub fn seen(&self) -> Stamp {
        self.seen
    }

    /// Learns from the greeting of a node on a new connection.
    pub fn welcomed(&mut self, node: NodeId, sent: Tick, received: Tick, theirs: Millis) {
        let quorum = Duration::ZERO;
        self.clock.observe(node, sent, received, theirs, quorum);
        self.silent.remove(&node);
    }

    /// Learns from the reply of a node to a request that was sent at `sent`.
    pub fn replied(&mut self, node: NodeId, sent: Tick, received: Tick, reply: &ClientReply) {
        if !reply.now.is_some() {
            // The client has refused the request in the name of the node.
            return;
        }
        let quorum = Duration::from_micros(reply.quorum_micros.into());
        // The time for which the node held the request is no part of the round trip.
        let sent = received.min(sent + Duration::from_micros(reply.held_micros.into()));
        self.clock.observe(node, sent, received, reply.now, quorum);
        match &reply.body {
            // It will not answer for long.
            ReplyBody::Outcome(outcome) if outcome.status == Status::ShuttingDown => {
                self.unanswered(node, received);
            }
            _ => self.answered(node),
        }
        let is_confirmed = match &reply.body {
            ReplyBody::Outcome(it) => it.status == Status::NotFound || !it.version.is_zero(),
            ReplyBody::Batch(_) => true,
            // An idle client learns from this that its machine was suspended.
            ReplyBody::Status { health, .. } => {
                !matches!(health, Health::Starting | Health::Failed)
            }
            _ => false,
        };
        self.is_doubted |= matches!(&reply.body, ReplyBody::Outcome(it)
            if matches!(it.status, Status::Redraw | Status::OpExpired | Status::ClockSkew));
        if is_confirmed {
            self.confirmed = self.clock.now(node, received).map(|time| (received, time));
            (self.confirmed_by, self.is_doubted) = (node, false);
        } else if node == self.confirmed_by
            && matches!(&reply.body, ReplyBody::Outcome(it) if it.status == Status::ClockSkew)
            && self.cluster_time(sent) > Some(reply.now + self.times.redraw_window)
        {
            // A time that is ahead of the wall clocks stops while all nodes are down.
            self.confirmed = None;
        }
        if self.seen.wall().since(reply.now) > 2 * self.times.max_clock_skew {
            self.doubt_seen(node, sent, reply);
        } else if is_confirmed {
            self.first_refusal = None;
        }
        // A node whose clock is not confirmed may report stamps that no other node has seen.
        match &reply.body {
            ReplyBody::Outcome(outcome) if outcome.status != Status::NotReady => {
                self.saw(node, received, outcome.seen);
                self.saw(node, received, outcome.version);
            }
            ReplyBody::Batch(batch) => self.saw(node, received, batch.seen),
            ReplyBody::Page(page) => {
                self.saw(node, received, page.seen);
                for entry in &page.entries {
                    if entry.version > self.seen {
                        self.saw(node, received, entry.version);
                    }
                }
            }
            ReplyBody::Counted(counted) => self.saw(node, received, counted.seen),
            _ => {}
        }
    }

    /// Handles a reply whose time is far behind the highest stamp. Drops the stamp if it comes from
    /// a time that the cluster does not have, because every request with it would be refused.
    fn doubt_seen(&mut self, node: NodeId, sent: Tick, reply: &ClientReply) {
        // A node of an older release may only report its own clock, which has stepped.
        if !matches!(&reply.body, ReplyBody::Outcome(it) if it.status == Status::ClockSkew) {
            return;
        }
        // A time that a majority has confirmed does not go back this far.
        let is_retracted = node == self.source.0 && sent > self.source.1;
        // One refusal proves nothing: that node may have been paused.
        let (first, since) = *self.first_refusal.get_or_insert((node, sent));
        let is_confirmed = self.is_source_gone && node != first;
        if is_retracted || is_confirmed || sent.since(since) >= REFUSED_FOR {
            self.is_source_gone = false;
            self.dropped = self.dropped.max(self.seen);
            (self.seen, self.source) = (Stamp::new(reply.now, 0, 0), (node, sent));
            (self.first_refusal, self.confirmed) = (None, None);
        }
    }

    /// Notes that `node` answered a request whose duration says nothing about its clock.
    pub(crate) fn answered(&mut self, node: NodeId) {
        self.silent.remove(&node);
    }

    /// Notes that `node` could not be reached or did not answer. Other nodes are preferred for a
    /// while.
    pub fn unanswered(&mut self, node: NodeId, now: Tick) {
        let length = match self.silent.get(&node) {
            // Several operations that wait for the same node count as one silence.
            Some(silence) if silence.until > now => return,
            Some(silence) => (silence.length * 2).min(MAX_SHUNNED),
            None => SHUNNED,
        };
        self.silent.insert(
            node,
            Silence {
                until: now + length,
                length,
                tried_until: Tick(0),
            },
        );
    }

    /// Notes that a request waits for `node` until `until`. If it is the first one after a silence,
    /// others need not try the node, too.
    pub(crate) fn tries(&mut self, node: NodeId, now: Tick, until: Tick) {
        if let Some(silence) = self.silent.get_mut(&node)
            && silence.until.max(silence.tried_until) <= now
        {
            silence.tried_until = until.min(now + MAX_SHUNNED);
        }
    }

    /// Returns whether a request is finding out if `node` answers again.
    pub(crate) fn is_tried(&self, node: NodeId, now: Tick) -> bool {
        let silence = self.silent.get(&node);
        silence.is_some_and(|silence| silence.tried_until > now)
    }

    /// Returns whether `node` did not answer recently.
    pub fn is_silent(&self, node: NodeId, now: Tick) -> bool {
        self.silent
            .get(&node)
            .is_some_and(|silence| silence.until > now)
    }

    /// Puts the nodes last that have not answered since they failed, however long ago that was.
    /// Among these, the one whose silence ends first comes first, so that they take turns.
    pub(crate) fn prefer_answering(&self, nodes: &mut [NodeId]) {
        nodes.sort_by_key(|node| self.silent.get(node).map(|silence| silence.until));
    }

    /// Notes which members stay. A node that is replaced for its wrong time never retracts it.
    pub(crate) fn note_staying(&mut self, stays: impl Fn(NodeId) -> bool) {
        self.is_source_gone = !stays(self.source.0);
    }

    /// Forgets all nodes that are no longer members.
    pub fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.clock.retain(&is_member);
        self.silent.retain(|node, _| is_member(*node));
    }

    /// Generates an operation id at the cluster's time, above everything that this client has seen.
    /// Returns `None` if no node was heard yet.
    pub fn draw(&mut self, node: NodeId, now: Tick) -> Option<OpId> {
        self.generate_above(Stamp::ZERO, node, now)
    }

    /// Whether a version that this client has seen comes from a time that the cluster has given
    /// up: the nodes refused it, and a majority has since confirmed a much earlier time.
    pub(crate) fn is_abandoned(&self, version: Stamp, now: Tick) -> bool {
        version <= self.dropped
            && self.confirmed.is_some_and(|(at, time)| {
                version.wall().since(time + now.since(at)) > 2 * self.times.max_clock_skew
            })
    }

    /// Whether [`is_abandoned`](Self::is_abandoned) lacks only a confirmed time.
    pub(crate) fn may_be_abandoned(&self, version: Stamp) -> bool {
        self.seen < version && version <= self.dropped && self.confirmed.is_none()
    }

    /// Returns how long a write through `node` has to wait before its id can exceed `floor`. A
    /// session token may come from anywhere, and must not push the clocks ahead: values and locks
    /// would expire early.
    pub(crate) fn wait_for(&self, floor: Stamp, node: NodeId, now: Tick) -> Duration {
        if floor <= self.seen {
            return Duration::ZERO;
        }
        let ahead = |time| floor.wall().since(time + self.times.redraw_window / 2);
        self.clock.now(node, now).map_or(Duration::ZERO, ahead)
    }

    /// Like [`draw`](Self::draw), for an id that also exceeds `floor`.
    pub(crate) fn generate_above(&mut self, floor: Stamp, node: NodeId, now: Tick) -> Option<OpId> {
        let time = self.clock.now(node, now)?;
        if Millis(self.last_id >> 16).since(time) > self.times.redraw_window {
            // The last id came from the clock of a node that is far ahead, and other nodes would
            // refuse an id above it. With another origin, ids can start again at this node's time
            // without a repetition.
            self.origin = self.origin.wrapping_add(OTHER_ORIGIN);
            self.last_id = 0;
        }
        // What this client has seen happened before what it does next, whatever the clocks say.
        let hlc = (time.0.min(Millis::MAX.0) << 16)
            .max(self.seen.max(floor).hlc() + 1)
            .max(self.last_id + 1);
        self.last_id = hlc;
        // Nodes refuse an id that looks like a UUID, whose origin begins with the bits 10.
        Some(OpId::from_hlc(hlc, self.origin | self.origin >> 63 << 62))
    }

    /// Reserves the ids that follow the last one, for the other writes of its batch.
    pub(crate) fn reserve_ids(&mut self, count: usize) {
        self.last_id = self.last_id.saturating_add(count as u64);
    }

    /// Remembers a stamp, unless it lies too far in the future to come from a node. Carrying such a
    /// stamp along would get every request refused.
    fn saw(&mut self, node: NodeId, now: Tick, stamp: Stamp) {
        let plausible = self
            .clock
            .now(node, now)
            .is_some_and(|time| stamp.wall() <= time + self.times.max_clock_skew);
        // A successor shows no clock's time.
        if plausible && !stamp.is_successor() && stamp > self.seen {
            (self.seen, self.source, self.first_refusal) = (stamp, (node, now), None);
            self.is_source_gone = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_protocol::{Epoch, Outcome};

    fn reply(now: u64, seen: Stamp) -> ClientReply {
        let outcome = Outcome {
            seen,
            ..Outcome::of(Status::Ok)
        };
        ClientReply {
            now: Millis(now),
            held_micros: 0,
            quorum_micros: 0,
            epoch: Epoch(1),
            body: ReplyBody::Outcome(outcome),
        }
    }

    #[test]
    fn its_own_ids_are_not_ahead_after_the_time_has_stepped_forward() {
        let mut session = Session::new(1);
        let confirmed = ClientReply {
            body: ReplyBody::Outcome(Outcome::of(Status::NotFound)),
            ..reply(50_000, Stamp::ZERO)
        };
        session.replied(NodeId(1), Tick(0), Tick(0), &confirmed);
        session.welcomed(NodeId(2), Tick(0), Tick(0), Millis(66_000));
        let id = session.draw(NodeId(0), Tick(0)).expect("has a time");
        let latest = session.latest_time(Tick(0)).expect("has a time");
        assert_eq!(Times::default().check_chosen(id, latest), Ok(()));
        assert_eq!(session.cluster_time(Tick(0)), Some(Millis(50_000)));
    }

    #[test]
    fn the_round_trip_excludes_the_time_that_a_node_held_the_request() {
        let mut session = Session::new(1);
        let sent = Tick(0);
        let held = Duration::from_secs(4);
        let received = sent + held + Duration::from_millis(2);
        // An increment waited in the queue of its key. The node's clock showed 54,001 when it
        // answered.
        let answer = ClientReply {
            held_micros: 4_000_000,
            ..reply(54_001, Stamp::ZERO)
        };
        session.replied(NodeId(1), sent, received, &answer);
        assert_eq!(
            session.clock().now(NodeId(1), received),
            Some(Millis(54_002))
        );
    }

    #[test]
    fn ids_are_unique_and_above_what_was_seen() {
        let mut session = Session::new(77);
        assert_eq!(session.draw(NodeId(1), Tick(0)), None);
        let seen = Stamp::new(Millis(50_400), 3, 2);
        session.replied(NodeId(1), Tick(0), Tick(0), &reply(50_000, seen));
        let ids: Vec<_> = (0..3)
            .map(|_| session.draw(NodeId(1), Tick(0)).expect("time known"))
            .collect();
        assert!(ids[0] > seen && ids.is_sorted_by(|a, b| a < b), "{ids:?}");
        assert!(ids.iter().all(|id| id.origin() == 77));
        let later = session
            .draw(NodeId(1), Tick(900_000_000))
            .expect("time known");
        assert_eq!(later.wall(), Millis(50_900));
    }

    #[test]
    fn one_clock_far_ahead_does_not_lead_the_ids_away() {
        let mut session = Session::new(77);
        let hour = 3_600_000;
        session.welcomed(NodeId(1), Tick(0), Tick(0), Millis(50_000 + hour));
        session.welcomed(NodeId(2), Tick(0), Tick(0), Millis(50_000));
        let far = session.draw(NodeId(1), Tick(0)).expect("time known");
        assert_eq!((far.wall(), far.origin()), (Millis(50_000 + hour), 77));
        let near = session.draw(NodeId(2), Tick(0)).expect("time known");
        assert_eq!(near.wall(), Millis(50_000));
        assert_ne!(
            near.origin(),
            77,
            "when its time comes, the far id is not drawn again"
        );
        assert!(session.draw(NodeId(2), Tick(0)).expect("time known") > near);
    }

    #[test]
    fn a_stamp_of_the_far_future_is_not_carried_along() {
        let mut session = Session::new(1);
        session.replied(NodeId(1), Tick(0), Tick(0), &reply(50_000, Stamp::MAX));
        assert_eq!(session.seen(), Stamp::ZERO);
    }

    #[test]
    fn a_stamp_is_dropped_if_its_node_goes_back_or_others_keep_refusing_it() {
        let far = Stamp::new(Millis(9_000_000), 0, 1);
        let refusal = ClientReply {
            body: ReplyBody::Outcome(Outcome::of(Status::ClockSkew)),
            ..reply(50_000, Stamp::ZERO)
        };
        for (node, last, seconds, stays) in [(1, 1, 1, true), (2, 3, 31, true), (2, 3, 3, false)] {
            let mut session = Session::new(1);
            session.replied(NodeId(1), Tick(0), Tick(0), &reply(9_000_000, far));
            session.note_staying(|_| stays);
            for second in 1..=seconds {
                assert_eq!(session.seen(), far);
                let now = Tick(0) + Duration::from_secs(second);
                let node = if second == seconds { last } else { node };
                session.replied(NodeId(node), now, now, &refusal);
            }
            assert_eq!(session.seen().wall(), Millis(50_000));

            // Writes wait for such a version until a majority has confirmed the earlier time.
            let now = Tick(0) + Duration::from_secs(seconds);
            assert!(!session.is_abandoned(far, now));
            let served = ClientReply {
                body: ReplyBody::Outcome(Outcome::of(Status::NotFound)),
                ..reply(50_000, Stamp::ZERO)
            };
            session.replied(NodeId(last), now, now, &served);
            assert!(session.is_abandoned(far, now));
            for kept in [50_100, 9_000_001] {
                assert!(!session.is_abandoned(Stamp::new(Millis(kept), 0, 1), now));
            }
        }
    }

    #[test]
    fn silence_doubles_and_ends_with_an_answer() {
        let (mut session, node) = (Session::new(1), NodeId(4));
        let mut now = Tick(0);
        for length in [500, 1_000, 2_000, 4_000, 4_000] {
            session.unanswered(node, now);
            session.unanswered(node, now);
            now = now + Duration::from_millis(length - 1);
            assert!(session.is_silent(node, now));
            now = now + Duration::from_millis(1);
            assert!(!session.is_silent(node, now));
        }
        session.unanswered(node, now);
        session.replied(node, now, now, &reply(1, Stamp::ZERO));
        assert!(!session.is_silent(node, now));
    }

    #[test]
    fn the_clusters_time_is_not_that_of_an_unconfirmed_clock() {
        let mut session = Session::new(1);
        let of = |millis, status| ClientReply {
            body: ReplyBody::Outcome(dunlin_protocol::Outcome::of(status)),
            ..reply(millis, Stamp::ZERO)
        };
        session.replied(NodeId(1), Tick(0), Tick(0), &of(1_000, Status::NotFound));
        session.replied(
            NodeId(2),
            Tick(0),
            Tick(0),
            &of(9_000_000, Status::NotReady),
        );
        let later = Tick(0) + Duration::from_secs(1);
        assert_eq!(session.cluster_time(later), Some(Millis(2_000)));

        // Ids follow the confirmed time until a node refuses one.
        let mut drawing = session.clone();
        for (status, time) in [(Status::NotReady, 2_000), (Status::OpExpired, 9_000_000)] {
            drawing.replied(NodeId(2), later, later, &of(9_000_000, status));
            let id = drawing.draw_confirmed(CONFIRMED_FOR, later);
            assert_eq!(id.map(|it| it.wall()), Some(Millis(time)));
        }

        // Only the node that confirmed the time can show that it has stopped for a while.
        let later = Tick(0) + Duration::from_secs(30);
        for (node, status, time) in [
            (2, Status::ClockSkew, 31_000),
            (1, Status::NotReady, 31_000),
            (1, Status::ClockSkew, 3_000),
        ] {
            session.replied(NodeId(node), later, later, &of(3_000, status));
            assert_eq!(session.cluster_time(later), Some(Millis(time)));
        }
    }
}
