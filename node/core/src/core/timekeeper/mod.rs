//! [`Timekeeper`]: the cluster's time, and whether this node knows it (docs/protocol.md 2.7).
//!
//! A majority of the members must confirm the node's clock after a start and after every jump. From
//! then on the monotonic clock vouches for it, also against a step of all wall clocks, until peers
//! contradict it. The cluster's time never falls far behind a durable mark.

mod pauses;
mod region;
mod steady_clock;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::{Canary, Millis, NodeId, Now, RESERVE_STEP, Tick, Times};

pub(crate) use self::pauses::Pauses;
pub(crate) use self::steady_clock::{ClockNote, Deviation};
use self::steady_clock::{STEP_MILLIS, SteadyClock, difference};

/// How often a time that only the region has confirmed is stored. The next life resumes from it, so
/// this must be shorter than its wait for a majority.
const NOTE_EVERY: Duration = Duration::from_secs(1);
/// How long a node waits for a majority before it moves up to a peer's mark.
const MARKS_AFTER: Duration = Duration::from_secs(2);
/// How long peers have to contradict a node's clock before the node starts over, as after a boot.
const GIVE_UP_AFTER: Duration = Duration::from_secs(10);
/// How long a sample counts, plus a second for each member, because peers are asked in turn.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(10);
/// A start this long after the last mark is reported, and for this long.
const LONG_GAP: Duration = Duration::from_secs(3_600);
/// Smaller corrections are noise, and must not add up in the offset.
const NOISE_MILLIS: i64 = 100;
/// A smaller move of the wall clock against the monotonic clock may come from rounding.
const ROUNDING_MILLIS: i64 = 2;
/// After a larger move, all peers are asked for their time.
const RESAMPLE_MILLIS: i64 = 20;

/// A peer's clock minus this node's, and the maximum error of that, in milliseconds.
#[derive(Clone, Copy, Debug)]
struct Sample {
    offset: i64,
    error: i64,
    /// The error of the measurement that `offset` comes from, which may be an earlier one.
    precision: i64,
    taken: Tick,
}

/// Compares this node's clock with those of its peers.
#[derive(Debug)]
pub(crate) struct Timekeeper {
    /// The members whose clocks count, with this node.
    members: Vec<NodeId>,
    /// The other members of this node's region, or `None` if the cluster has one region.
    region: Option<Vec<NodeId>>,
    /// Clocks agree if they differ by at most this many milliseconds.
    tolerance: i64,
    /// `None` before the first reading.
    clock: Option<SteadyClock>,
    /// The note of the node's last life, with the latest `region_time`.
    note: ClockNote,
    /// Whether steps of the wall clock are accepted at once.
    trusts_steps: bool,
    /// The time of the last reading.
    now: Tick,
    /// This node's durable mark.
    mark: Millis,
    /// The highest mark that a peer has reported recently, and when.
    peer_mark: (Millis, Tick),
    samples: BTreeMap<NodeId, Sample>,
    /// Replies to earlier requests are no samples.
    samples_from: Tick,
    /// Whether all peers should be asked for their time at once.
    wants_samples: bool,
    /// Whether the cluster's time has leapt ahead here, so that peers should follow at once.
    pub(crate) has_leapt: bool,
    /// The verdict on the samples. Cached, because it is asked with every input.
    confirmed: bool,
    /// Whether a majority has confirmed the clock since it last jumped.
    was_confirmed: bool,
    unconfirmed_since: Option<Tick>,
    contradicted_since: Option<Tick>,
    /// The time that a majority's clocks have reached, minus this node's clock, in milliseconds.
    correction: i64,
    /// The highest correction that the clocks which are not heard could justify.
    highest_correction: i64,
    /// The wall clock minus the monotonic clock when the samples were last adjusted to it.
    origin: i64,
    /// The highest time at which the node has served.
    peak: Millis,
    /// When the clock was last confirmed, with the cluster's time then.
    trusted: Option<Now>,
    /// The last time for which there is more evidence than a wall clock: a mark, a confirmation or
    /// an operator's command.
    known: Option<Now>,
    /// The same without the peers' marks. A single peer may have used a wrong time.
    proven: Option<Now>,
    /// A time that had certainly passed, even if the wall clock is ahead.
    passed: Option<Now>,
    /// Whether peers tell such times.
    shares_passed_time: bool,
    /// When the clock was first read, or last jumped.
    since: Tick,
    /// When the clock was first read, and how far it was past the mark of the last life.
    gap: Option<(Tick, Duration)>,
    pauses: Pauses,
    /// When a peer's clock last leapt beyond the tolerance.
    overtaken_at: Option<Tick>,
}

impl Timekeeper {
    /// Creates the timekeeper of a node whose last life has left this mark and note.
    pub(crate) fn new(mark: Millis, note: ClockNote, times: &Times) -> Self {
        Self {
            members: Vec::new(),
            region: None,
            tolerance: (times.max_clock_skew / 2).as_millis() as i64,
            clock: None,
            note,
            trusts_steps: false,
            now: Tick(0),
            mark,
            peer_mark: Default::default(),
            samples: BTreeMap::new(),
            samples_from: Tick(0),
            wants_samples: false,
            has_leapt: false,
            confirmed: false,
            was_confirmed: false,
            unconfirmed_since: None,
            contradicted_since: None,
            correction: 0,
            highest_correction: 0,
            origin: 0,
            peak: mark,
            trusted: None,
            known: None,
            proven: None,
            passed: None,
            shares_passed_time: false,
            since: Tick(0),
            gap: None,
            pauses: Pauses::default(),
            overtaken_at: None,
        }
    }

    /// Names the members whose clocks count, with this node, and the others of them in its region.
    /// `region` is `None` if the cluster has one region.
    pub(crate) fn set_members(&mut self, members: Vec<NodeId>, region: Option<Vec<NodeId>>) {
        self.samples.retain(|node, _| members.contains(node));
        (self.members, self.region) = (members, region);
        self.judge();
    }

    /// Lets steps of the wall clock be accepted at once.
    pub(crate) fn trust_steps(&mut self) {
        self.trusts_steps = true;
    }

    /// Takes a reading of the machine's clocks, and returns the node's clock.
    pub(crate) fn read(&mut self, machine: Now) -> Now {
        let tick = machine.tick;
        self.now = tick;
        if self.clock.is_none() {
            let clock = SteadyClock::start(machine, self.mark, self.note, self.tolerance);
            if self.mark.is_some() {
                self.gap = Some((tick, clock.at(tick).since(self.mark)));
            }
            self.clock = Some(clock);
            self.raise_known(self.mark.max(self.note.region_time));
            self.proven = self.known;
            self.hear_passed_time(self.mark.minus(RESERVE_STEP).max(self.note.region_time));
            self.start_over();
            // Each peer is asked when it connects.
            self.wants_samples = false;
        }
        let has_lasted = |since: Option<Tick>, time| since.is_some_and(|it| tick.since(it) >= time);
        let is_trusted = self.confirmed || self.confirmed_in_region(tick);
        let gives_up = has_lasted(self.contradicted_since, GIVE_UP_AFTER);
        self.was_confirmed &= !gives_up;
        let clock = self.clock.as_mut().expect("started above");
        let step = clock.advance(machine);
        let before = clock.at(tick);
        if let Some(millis) = step {
            warn!(millis, "the machine's clock has stepped");
            if let Ok(millis) = u64::try_from(millis) {
                // A hypervisor corrects the clock of a guest that it has paused in this way.
                self.pauses.note(tick, Duration::from_millis(millis));
            }
            clock.hold(millis);
            // A large step may have corrected the time of the start.
            self.gap = self.gap.filter(|_| millis >= -self.tolerance);
        }
        // A majority may have continued from old marks, while another node kept running.
        let is_outrun =
            clock.offset() > 0 && difference(self.peer_mark.0, before) > 2 * self.tolerance;
        // Also without a majority, which may need the members that have accepted the step.
        let has_step_lasted = clock.offset() < -self.tolerance && clock.hold_left().is_zero();
        if Canary::ClockStepIsAdopted.is_planted() {
            clock.stand_at(Millis::NONE);
        } else if is_outrun {
            clock.stand_at(self.peer_mark.0.max(self.mark));
            self.trusted = None;
        } else if has_step_lasted || clock.is_step_confirmed_by(self.peer_mark.0) {
            clock.accept();
        } else if is_trusted {
            if self.trusts_steps || clock.hold_left().is_zero() {
                clock.accept();
            }
        } else {
            // Nodes that start at different moments agree only if they all wait at the same mark.
            let stands = clock.offset() > 0 && !self.was_confirmed;
            let heeds_peers = stands || has_lasted(self.unconfirmed_since, MARKS_AFTER);
            let mark = if heeds_peers {
                self.mark.max(self.peer_mark.0)
            } else {
                self.mark
            };
            let is_behind = heeds_peers && difference(mark, before) > self.tolerance;
            if step.is_some() || gives_up || stands || is_behind {
                clock.stand_at(mark);
                self.trusted = self.trusted.filter(|_| clock.offset() == 0 && !is_behind);
            }
        }
        let wall = clock.at(tick);
        let jump = difference(wall, before);
        if jump.abs() > STEP_MILLIS {
            self.start_over();
        }
        let drift = self.take_drift(machine, step.is_some());
        self.discount(jump + drift);
        self.trust();
        if is_trusted && step.is_none() {
            self.keep_known(Now { tick, wall });
        }
        Now { tick, wall }
    }

    /// Returns how far the wall clock has moved against the monotonic clock without a step.
    fn take_drift(&mut self, machine: Now, has_stepped: bool) -> i64 {
        let origin = difference(machine.wall, Millis(machine.tick.0 / 1_000_000));
        let drift = origin - self.origin;
        if drift.abs() <= ROUNDING_MILLIS {
            return 0;
        }
        self.origin = origin;
        if has_stepped { 0 } else { drift }
    }

    /// Keeps a small move of this node's clock from moving the cluster's time. The peers' clocks
    /// have not moved with it.
    fn discount(&mut self, moved: i64) {
        if moved != 0 && self.was_confirmed {
            self.correction -= moved;
            (self.samples.values_mut()).for_each(|sample| sample.offset -= moved);
            self.wants_samples |= moved.abs() > RESAMPLE_MILLIS;
            self.judge();
        }
    }

    /// Remembers the time of a confirmed clock, also for the next start.
    fn keep_known(&mut self, now: Now) {
        let wall = self.time(now);
        self.known = Some(Now { wall, ..now });
        self.proven = self.known;
        self.passed = self.trusted.or(self.passed);
        // A time that is far ahead was a wrong one.
        let is_near = difference(self.peak, wall) <= self.tolerance;
        self.peak = if is_near { self.peak.max(wall) } else { wall };
        if !self.confirmed && wall.since(self.mark.max(self.note.region_time)) >= NOTE_EVERY {
            self.note.region_time = wall;
        }
    }

    /// Notes evidence that the time is at least `wall`.
    fn raise_known(&mut self, wall: Millis) {
        if wall > self.known_time().unwrap_or(Millis::NONE) {
            let tick = self.now;
            self.known = Some(Now { tick, wall });
        }
    }

    fn known_time(&self) -> Option<Millis> {
        self.known.map(|it| it.wall + self.now.since(it.tick))
    }

    /// Returns the latest time for which an unconfirmed node has evidence: its own last confirmed
    /// time, or a time that the clocks of a majority have reached.
    pub(crate) fn proven_time(&self) -> Millis {
        let own = self.proven.map(|it| it.wall + self.now.since(it.tick));
        let mut offsets = Vec::from_iter(self.samples.values().map(|it| it.offset).chain([0]));
        offsets.sort_unstable();
        let reached = offsets.iter().rev().nth(self.members.len() / 2);
        let reached = reached.map(|it| Millis(self.reading().0.saturating_add_signed(*it)));
        own.max(reached).unwrap_or(Millis::NONE)
    }

    /// Returns by how many milliseconds the wall clock has stepped since the last reading.
    pub(crate) fn step(&self, machine: Now) -> Option<i64> {
        self.clock.as_ref()?.step(machine)
    }

    /// Notes that the machine was suspended since the last reading.
    pub(crate) fn note_suspend(&mut self, length: Duration) {
        if let Some(clock) = &mut self.clock {
            clock.skip(length);
        }
        let times = [
            &mut self.trusted,
            &mut self.known,
            &mut self.proven,
            &mut self.passed,
        ];
        for time in times.into_iter().flatten() {
            time.wall = time.wall + length;
        }
        self.pauses.note(self.now, length);
        self.samples_from = Tick(self.now.0 + 1);
    }

    /// Takes the wall clock for right, because an operator says so.
    pub(crate) fn accept(&mut self) {
        let jumps = self.offset() < 0;
        if let Some(clock) = &mut self.clock {
            clock.accept();
        }
        let (tick, wall) = (self.now, self.reading());
        self.raise_known(wall);
        self.proven = Some(Now { tick, wall });
        self.passed = self.proven;
        if jumps {
            self.start_over();
            self.trust();
        }
    }

    /// Forgets all that has confirmed the clock, because it has jumped.
    fn start_over(&mut self) {
        (self.was_confirmed, self.since, self.unconfirmed_since) = (false, self.now, None);
        self.forget_samples();
        self.judge();
    }

    fn forget_samples(&mut self) {
        self.samples.clear();
        (self.samples_from, self.wants_samples) = (self.now, true);
    }

    /// Returns whether all peers should be asked for their time now.
    pub(crate) fn take_wants_samples(&mut self) -> bool {
        std::mem::take(&mut self.wants_samples)
    }

    /// Forgets the evidence that is too old. Call it every round.
    pub(crate) fn expire(&mut self) {
        let lifetime = SAMPLE_LIFETIME + Duration::from_secs(self.members.len() as u64);
        let is_young = |taken| self.now.since(taken) < lifetime;
        self.samples.retain(|_, sample| is_young(sample.taken));
        if !is_young(self.peer_mark.1) {
            self.peer_mark = Default::default();
        }
        self.judge();
    }

    /// Notes this node's new durable mark.
    pub(crate) fn reserved(&mut self, mark: Millis) {
        self.mark = self.mark.max(mark);
    }

    /// Notes a peer's durable mark. Only a confirmed clock raises a mark.
    pub(crate) fn hear_mark(&mut self, peer: NodeId, mark: Millis) {
        if mark >= self.peer_mark.0 && self.members.contains(&peer) {
            self.peer_mark = (mark, self.now);
            self.raise_known(mark);
        }
    }

    /// Adds a peer's clock, from its reply to a request that was sent at `sent`.
    pub(crate) fn sample(&mut self, peer: NodeId, theirs: Millis, sent: Tick) {
        let error = (self.now.since(sent) / 2).as_millis() as i64;
        if sent >= self.samples_from && error <= self.tolerance / 2 {
            self.add(peer, difference(theirs, self.reading()) + error, error);
        }
    }

    /// Returns whether the time in a peer's reply agrees with the cluster's, at whichever moment of
    /// the round trip the peer read it.
    pub(crate) fn agrees_with(&self, theirs: Millis, round_trip: Duration) -> bool {
        let now = self.corrected(self.reading());
        let agrees = |it| difference(it, now).abs() <= self.tolerance;
        agrees(theirs) && agrees(theirs + round_trip)
    }

    /// Checks the time in any other reply. It may be the first sign that this machine was paused.
    /// Returns `true` if so.
    pub(crate) fn check_reply(&mut self, peer: NodeId, theirs: Millis) -> bool {
        let lead = difference(theirs, self.reading());
        let known = || self.samples.get(&peer).map_or(0, |it| it.offset);
        let is_news = lead > 2 * self.tolerance && lead - known() > 2 * self.tolerance;
        if is_news {
            self.add(peer, lead, 0);
        }
        is_news
    }

    fn add(&mut self, peer: NodeId, offset: i64, error: i64) {
        if !self.members.contains(&peer) {
            return;
        }
        let (taken, least) = (self.now, offset - error);
        let before = self.samples.get(&peer);
        let (expected, slack) = match before.filter(|it| it.offset >= -self.tolerance) {
            Some(before) => (before.offset, before.error + 2 * STEP_MILLIS),
            None => (0, self.tolerance),
        };
        // A slow round trip corrects only what it disproves, and a first one never moves the time
        // ahead by what may be its own delay.
        let is_within = |old: i64| (old - offset).abs() <= error + ROUNDING_MILLIS;
        let (kept, precision) = match before {
            Some(it) if it.precision < error && is_within(it.offset) => {
                (it.offset, it.precision + 1)
            }
            None if (0..=error).contains(&offset) => (0, error),
            _ => (offset, error),
        };
        // Either the peer's clock has leapt, or this machine stood still. In the second case all
        // other evidence is older than it seems.
        if least > expected + slack {
            let length = Duration::from_millis((offset + error - expected).unsigned_abs());
            self.pauses.note(taken, length);
            // Two peers that are ahead must not void each other's samples for ever.
            let is_first = self.samples.values().all(|it| it.offset <= self.tolerance);
            if least > self.tolerance && (before.is_some() || is_first) {
                self.forget_samples();
                self.overtaken_at = Some(taken);
            }
        }
        let sample = Sample {
            offset: kept,
            error,
            precision,
            taken,
        };
        self.samples.insert(peer, sample);
        self.judge();
        self.steer();
        self.trust();
    }

    /// Keeps a clock that does not follow its wall clock close to those of the peers.
    fn steer(&mut self) {
        let is_due = self.confirmed && self.correction.abs() > NOISE_MILLIS;
        if let Some(clock) = &mut self.clock
            && is_due
            && clock.deviation().is_some()
        {
            let correction = std::mem::take(&mut self.correction);
            clock.shift(correction);
            (self.samples.values_mut()).for_each(|sample| sample.offset -= correction);
        }
    }

    /// Notes the cluster's time if the clock is confirmed.
    fn trust(&mut self) {
        if self.confirmed {
            let (tick, wall) = (self.now, self.corrected(self.reading()));
            self.trusted = Some(Now { tick, wall });
        }
    }

    fn judge(&mut self) {
        let offsets = self.samples.values().map(|sample| sample.offset).chain([0]);
        let mut agreeing = Vec::from_iter(offsets.filter(|it| it.abs() <= self.tolerance));
        let disagreeing = self.samples.len() + 1 - agreeing.len();
        let has_majority = agreeing.len() > self.members.len() / 2;
        if has_majority {
            agreeing.sort_unstable();
            let half = self.members.len() / 2;
            let reached = agreeing[agreeing.len() - 1 - half];
            let is_complete = self.samples.len() + 1 == self.members.len();
            self.highest_correction = if is_complete { reached } else { agreeing[half] };
            // A wrong clock must not move the time only because a right one is not heard.
            let before = match self.passed_time(self.now) {
                _ if self.was_confirmed => self.correction,
                Some(passed) => difference(passed, self.reading()),
                None => reached,
            };
            self.correction = before.min(self.highest_correction).max(reached);
            self.has_leapt |= self.was_confirmed && reached - before > NOISE_MILLIS;
        }
        let time = self.corrected(self.reading());
        let is_behind = disagreeing > 0 && difference(self.peer_mark.0, time) > self.tolerance;
        let is_contradicted = !has_majority && (disagreeing >= agreeing.len() || is_behind);
        self.was_confirmed |= has_majority;
        self.confirmed = self.was_confirmed && !is_contradicted;
        let since = |holds: bool, old: Option<Tick>| holds.then(|| old.unwrap_or(self.now));
        self.contradicted_since = since(is_contradicted, self.contradicted_since);
        self.unconfirmed_since = since(!self.confirmed, self.unconfirmed_since);
    }

    /// Returns whether a majority of the members, this node included, has agreed with its clock,
    /// and the peers that it hears now do not contradict it.
    pub(crate) fn confirmed(&self) -> bool {
        self.confirmed
    }

    /// Returns whether the peers that this node hears disagree with its clock.
    pub(crate) fn is_contradicted(&self) -> bool {
        self.contradicted_since.is_some()
    }

    /// Each peer's clock minus this node's, in milliseconds.
    pub(crate) fn offsets(&self) -> BTreeMap<NodeId, i64> {
        let samples = self.samples.iter();
        samples.map(|(node, it)| (*node, it.offset)).collect()
    }

    /// The node's clock minus the wall clock, in milliseconds.
    pub(crate) fn offset(&self) -> i64 {
        self.clock.as_ref().map_or(0, SteadyClock::offset)
    }

    /// Returns how the wall clock differs from the node's clock, unless that is ordinary skew.
    pub(crate) fn deviation(&self) -> Option<Deviation> {
        self.clock.as_ref()?.deviation()
    }

    /// Returns how long the node seems to have been down, if that is long and has ended recently.
    /// A boot with a clock that is ahead looks the same.
    pub(crate) fn long_gap(&self) -> Option<Duration> {
        let (started, gap) = self.gap.filter(|_| !self.trusts_steps)?;
        (gap >= LONG_GAP && self.now.since(started) < LONG_GAP).then_some(gap)
    }

    pub(crate) fn note(&self) -> ClockNote {
        (self.clock.as_ref()).map_or(self.note, |clock| clock.note(self.note.region_time))
    }

    pub(crate) fn pauses(&self) -> &Pauses {
        &self.pauses
    }

    /// When this node last found that its clock may have fallen far behind.
    pub(crate) fn overtaken_at(&self) -> Option<Tick> {
        self.overtaken_at
    }

    /// Returns the cluster's time: the latest one that the clocks of a majority have reached. While
    /// some are not heard, it stays as it was, as far as the others allow. So a minority of wrong
    /// clocks neither expires values early nor reorders writes.
    ///
    /// While the clock is not confirmed, this is the last confirmed time. The monotonic clock
    /// advances both, because the wall clock may have stepped since the last reading.
    pub(crate) fn time(&self, now: Now) -> Millis {
        match self.trusted {
            Some(_) => self.claimed_time(now),
            None => self.claimed_time(now).minus(self.held_back(now)),
        }
    }

    /// Returns the highest time at which the node has served. It is ahead after a step back.
    pub(crate) fn peak(&self) -> Millis {
        self.peak
    }

    /// Like [`time`](Self::time), but never held back.
    fn claimed_time(&self, now: Now) -> Millis {
        match (self.trusted, &self.clock) {
            (Some(trusted), _) => trusted.wall + now.tick.since(trusted.tick),
            (None, Some(clock)) => clock.at(now.tick),
            (None, None) => now.wall,
        }
    }

    fn reading(&self) -> Millis {
        (self.clock.as_ref()).map_or(Millis::NONE, |clock| clock.at(self.now))
    }

    fn corrected(&self, wall: Millis) -> Millis {
        Millis(wall.0.saturating_add_signed(self.correction))
    }
}
