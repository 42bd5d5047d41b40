//! [`Series`]: the requests of one kind to one node, and the verdict on them.

use std::time::Duration;

use super::FACTOR;
use crate::Tick;

/// No request is late before this.
const LEAST_LATE: Duration = Duration::from_millis(20);
/// The same for a node of which nothing is known.
const UNKNOWN_LATE: Duration = Duration::from_millis(1_500);
/// No silence counts as a stall before this.
const LEAST_STALL: Duration = Duration::from_millis(2);
/// A node is in trouble once its late requests have taken this long together.
const MAX_DELAY: Duration = Duration::from_millis(80);
/// How long a doubt lasts before an ejection. If the judge itself was paused, it reads the answers
/// that have waited within this time.
const CONFIRMATION: Duration = Duration::from_millis(20);
/// A doubt ends after this time if no other node has shown that it does better.
const LONGEST_DOUBT: Duration = Duration::from_secs(1);
/// A request fails if it is unanswered for this long. Any failure counts as an answer this slow.
const GIVE_UP: Duration = Duration::from_secs(2);
/// Answers are recent for this long.
pub(super) const RECENT: Duration = Duration::from_millis(250);
/// The time within which faster answers become the usual ones.
const MEMORY: Duration = Duration::from_secs(2);
/// How long a node must be without trouble after its first ejection. Each further one doubles it.
const PENALTY: Duration = Duration::from_secs(1);
/// Maximum number of ejections that count. The penalty is then 32 s.
const MOST_STRIKES: u32 = 6;
/// One ejection is forgotten in this time.
const STRIKE_LIFETIME: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum State {
    #[default]
    Well,
    /// The node seems slower than the others. It is avoided, which makes the others show their
    /// present speed.
    Doubted {
        since: Tick,
    },
    Ejected {
        since: Tick,
        until: Tick,
    },
}

/// The request that is being timed.
#[derive(Clone, Copy, Debug)]
struct Timed {
    id: u64,
    at: Tick,
    allowance: Duration,
}

/// The time of the slowest among some answers: without what was excused, and with it.
#[derive(Clone, Copy, Debug, Default)]
struct Peak {
    net: Duration,
    gross: Duration,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Series {
    state: State,
    timed: Option<Timed>,
    /// The shortest round trip to the node.
    distance: Option<Duration>,
    /// The time of the slower ones among the usual answers, without what was excused.
    usual: Option<Duration>,
    /// The time that was excused recently. A request without an answer gets it in advance.
    slack: Duration,
    /// The slowest answer since `peaks_since`, and the slowest one shortly before.
    peaks: [Peak; 2],
    peaks_since: Tick,
    /// The time lost to late and failed requests. Timely answers pay it back.
    debt: Duration,
    /// When a request last ended: in any way, with an answer, and late or in failure.
    ended_at: Option<Tick>,
    succeeded_at: Tick,
    troubled_at: Tick,
    probed_at: Option<Tick>,
    /// The number of recent ejections, and when the last one ended.
    strikes: u32,
    released_at: Tick,
}

impl Series {
    pub(super) fn state(&self) -> State {
        self.state
    }

    pub(super) fn succeeded_at(&self) -> Tick {
        self.succeeded_at
    }

    pub(super) fn note_distance(&mut self, round_trip: Duration) {
        let shortest = self.distance.unwrap_or(GIVE_UP).min(round_trip);
        self.distance = Some(shortest);
    }

    /// Times a request, unless another one is being timed.
    pub(super) fn time(&mut self, id: u64, allowance: Duration, at: Tick) -> bool {
        let is_free = self.timed.is_none();
        self.timed.get_or_insert(Timed { id, at, allowance });
        is_free
    }

    pub(super) fn times(&self, id: u64) -> bool {
        self.timed.is_some_and(|timed| timed.id == id)
    }

    pub(super) fn take_probe(&mut self, gap: Duration, now: Tick) -> bool {
        let is_due = self.timed.is_none() && self.probed_at.is_none_or(|at| now.since(at) >= gap);
        if is_due {
            self.probed_at = Some(now);
        }
        is_due
    }

    pub(super) fn answered(&mut self, excused: Duration, now: Tick) {
        let Some(timed) = self.timed.take() else {
            return;
        };
        let took = now.since(timed.at);
        let excused = excused.min(took);
        let net = (took - excused).saturating_sub(timed.allowance);
        let (limit, idle) = (self.limit(), now.since(self.ended_at.unwrap_or(now)));
        if net > limit {
            self.owe(took - excused, now);
        } else {
            self.debt = self.debt.saturating_sub(idle / 4);
            if matches!(self.state, State::Ejected { since, .. } if timed.at < since)
                && took.saturating_sub(timed.allowance) > limit
            {
                // The node was ejected for this request, which had a reason to take long.
                self.strikes = self.strikes.saturating_sub(1);
                self.release(now);
            }
        }
        let fading = || idle.div_duration_f64(MEMORY).min(0.25);
        // `mul_f64` is slow, and most answers are like the last one, or arrive together with it.
        self.slack = match self.slack {
            slack if slack <= excused || idle.is_zero() => excused.max(slack),
            slack => excused.max(slack.mul_f64(1.0 - fading())),
        };
        if self.state == State::Well {
            // One very late answer must not pass for the usual.
            let sample = net.min(limit);
            self.usual = Some(match self.usual {
                Some(usual) if sample >= usual => usual + (sample - usual) / 8,
                Some(usual) if idle.is_zero() => usual,
                Some(usual) => usual.saturating_sub((usual - sample).mul_f64(fading())),
                None => sample,
            });
        }
        self.succeeded_at = now;
        self.end(net, took, now);
    }

    pub(super) fn failed(&mut self, now: Tick) {
        if let Some(timed) = self.timed.take() {
            self.owe(now.since(timed.at).max(MAX_DELAY / 2), now);
            self.end(GIVE_UP, GIVE_UP, now);
        }
    }

    pub(super) fn abandoned(&mut self, now: Tick) {
        let waited = self.waited(now);
        if let Some(timed) = self.timed.take()
            && waited > self.limit()
        {
            self.owe(now.since(timed.at), now);
            self.end(waited, now.since(timed.at), now);
        }
    }

    fn owe(&mut self, lost: Duration, now: Tick) {
        let is_confirmed = match self.state {
            State::Well => false,
            State::Doubted { since } => now.since(since) >= CONFIRMATION,
            State::Ejected { .. } => true,
        };
        // A single late answer may be the judge's own fault.
        let most = if is_confirmed {
            MAX_DELAY * 2
        } else {
            MAX_DELAY * 3 / 4
        };
        self.debt = (self.debt + lost.min(most)).min(MAX_DELAY * 2);
        self.troubled_at = now;
    }

    fn end(&mut self, net: Duration, gross: Duration, now: Tick) {
        let age = now.since(self.peaks_since);
        if age >= RECENT / 2 {
            let before = (age < RECENT).then_some(self.peaks[0]);
            (self.peaks, self.peaks_since) = ([Peak::default(), before.unwrap_or_default()], now);
        }
        let peak = &mut self.peaks[0];
        peak.net = peak.net.max(net.min(GIVE_UP));
        peak.gross = peak.gross.max(gross.min(GIVE_UP));
        self.ended_at = Some(now);
    }

    /// The time after which an answer is late, without allowances.
    fn limit(&self) -> Duration {
        let usual = self.usual.max(self.distance);
        usual.map_or(UNKNOWN_LATE, |it| (it * FACTOR).max(LEAST_LATE))
    }

    pub(super) fn late_after(&self) -> Duration {
        self.limit() + self.slack * FACTOR
    }

    /// How long the timed request has waited, without allowances.
    fn waited(&self, now: Tick) -> Duration {
        self.timed.map_or(Duration::ZERO, |timed| {
            let allowed = timed.allowance.saturating_add(self.slack);
            now.since(timed.at).saturating_sub(allowed)
        })
    }

    /// How long the timed request has waited, if that is unusual and the node has not answered
    /// since it was sent.
    pub(super) fn stall(&self, answered_at: Tick, now: Tick) -> Option<Duration> {
        let (timed, usual) = (self.timed?, self.usual.max(self.distance)?);
        let waited = self.waited(now);
        (timed.at >= answered_at && waited > LEAST_STALL.max(usual * FACTOR)).then_some(waited)
    }

    /// The time of the slowest among the last answers, without what was excused.
    pub(super) fn slowest_answer(&self) -> Duration {
        self.peaks[0].net.max(self.peaks[1].net)
    }

    /// The same, but a request without an answer counts, too.
    pub(super) fn unexcused(&self, now: Tick) -> Duration {
        self.slowest_answer().max(self.waited(now))
    }

    /// How long requests take at present, for whatever reason.
    pub(super) fn latency(&self, now: Tick) -> Duration {
        let open = self.timed.map(|timed| now.since(timed.at));
        let answered = self.peaks[0].gross.max(self.peaks[1].gross);
        answered.max(open.unwrap_or_default())
    }

    /// Whether [`latency`](Self::latency) describes a time that is at most `age` ago.
    pub(super) fn is_known_within(&self, age: Duration, now: Tick) -> bool {
        let is_recent = self.ended_at.is_some_and(|at| now.since(at) < age);
        is_recent || self.timed.is_some() || self.state != State::Well
    }

    /// Whether the node does much worse than is usual for it.
    pub(super) fn is_in_trouble(&self, now: Tick) -> bool {
        match self.timed.filter(|_| self.waited(now) > self.limit()) {
            Some(late) => self.debt + now.since(late.at) >= MAX_DELAY,
            None => self.debt >= MAX_DELAY,
        }
    }

    /// Ends a request and a verdict whose time is over.
    pub(super) fn expire(&mut self, now: Tick) {
        if self.waited(now) >= GIVE_UP {
            self.failed(now);
        }
        match self.state {
            State::Doubted { since } if now.since(since) >= LONGEST_DOUBT => {
                (self.state, self.debt) = (State::Well, Duration::ZERO);
                // No node does better, so such answers are usual for now.
                if self.slowest_answer() < GIVE_UP {
                    self.usual = self.usual.max(Some(self.slowest_answer() / 2));
                }
            }
            State::Ejected { until, .. } if until <= now && self.waited(now) <= self.limit() => {
                self.release(now);
            }
            _ => {}
        }
    }

    /// Draws the verdict from a comparison with the other nodes.
    ///
    /// `seems_outlier` goes by their answers alone. `outlier` goes by all that their requests take,
    /// and has the time of their last success.
    pub(super) fn judge(&mut self, seems_outlier: bool, outlier: Option<Tick>, now: Tick) {
        match (self.state, outlier) {
            (State::Well, _) if seems_outlier => self.state = State::Doubted { since: now },
            (State::Doubted { .. }, _) if !seems_outlier => self.state = State::Well,
            (State::Doubted { since }, Some(witnessed_at))
                if witnessed_at >= since && now.since(since) >= CONFIRMATION =>
            {
                let forgotten = now.since(self.released_at).as_secs() / STRIKE_LIFETIME.as_secs();
                let forgotten = u32::try_from(forgotten).unwrap_or(u32::MAX);
                self.strikes = (self.strikes.saturating_sub(forgotten) + 1).min(MOST_STRIKES);
                let until = now + self.penalty();
                self.state = State::Ejected { since: now, until };
            }
            (State::Ejected { since, until }, Some(_)) => {
                let is_late = self.waited(now) > self.limit();
                let troubled_at = if is_late { now } else { self.troubled_at };
                let until = until.max(troubled_at + self.penalty());
                self.state = State::Ejected { since, until };
            }
            _ => {}
        }
    }

    /// Lets a node come back that has been ejected for this long and still answers. Its slow
    /// answers become the usual ones.
    pub(super) fn tolerate(&mut self, after: Duration, now: Tick) {
        let is_long =
            matches!(self.state, State::Ejected { since, .. } if now.since(since) >= after);
        if is_long && self.slowest_answer() < GIVE_UP {
            self.usual = self.usual.max(Some(self.slowest_answer()));
            self.release(now);
        }
    }

    fn penalty(&self) -> Duration {
        PENALTY * (1 << self.strikes.saturating_sub(1))
    }

    fn release(&mut self, now: Tick) {
        (self.state, self.debt, self.released_at) = (State::Well, Duration::ZERO, now);
    }

    /// Forgets all but the ejections.
    pub(super) fn reset(&mut self) {
        let released_at = match self.state {
            State::Ejected { until, .. } => until,
            State::Well | State::Doubted { .. } => self.released_at,
        };
        *self = Self {
            strikes: self.strikes,
            released_at,
            ..Self::default()
        };
    }
}
