//! Lets concurrent reads of one key share a round (docs/protocol.md 2.2).
//!
//! A read waits if its key has enough rounds in flight. Reads that have waited together are
//! coalesced into one round: the *leader* runs the machine, and each *follower* judges a copy of
//! its result. No read joins a round that has sent anything.

use std::time::Duration;

use dunlin_protocol::{Action, Canary, Failure, Key, Level, Operation, Status, Tick};
use dunlin_quorum::{ReadEnding, Scope};

use super::flight::{Flight, Requester};
use super::machine::{Ending, Machine, Sharing};
use super::{Context, Coordinator, reply};
use crate::core::numbered::Numbered;

/// How long a read waits at most for a round to end. So slow, far or hanging rounds cost the reads
/// behind them no more than this.
const LONGEST_WAIT: Duration = Duration::from_millis(1);

/// A keyspace, a partition and 16 bits of a key's hash. Keys that collide share only their queue.
type Place = u64;

/// The keys of which clients have reads in flight.
#[derive(Default)]
pub(super) struct Rounds(Numbered<ReadQueue>);

/// The reads of one key.
#[derive(Default)]
struct ReadQueue {
    /// Number of rounds in flight.
    running: usize,
    /// The reads that wait for the next round.
    waiting: Vec<u64>,
    /// When they begin at the latest, if there are any.
    due: Option<Tick>,
}

/// What reads must have in common to share a round.
#[derive(PartialEq)]
struct Kind {
    key: Key,
    level: Level,
    scope: Scope,
    wants_value: bool,
    is_timed: bool,
    /// The time limit up to a factor of two. It says how soon a slow replica is replaced.
    timeout_class: Option<u32>,
}

/// Returns whether an operation may share a round with others.
pub(super) fn is_shared(requester: Requester, operation: &Operation) -> bool {
    matches!(requester, Requester::Client(_))
        && matches!(operation.action, Action::Read { .. })
        && !operation.keyspace.is_chunks()
}

impl Coordinator {
    /// Gives a new read a round of its own, or lets it wait for the next one.
    pub(super) fn coalesce_read(&mut self, number: u64, cx: &mut Context<'_>) {
        if Canary::ReadJoinsLate.is_planted() && self.join_late(number) {
            return;
        }
        let Some(flight) = self.flights.get_mut(&number) else {
            return;
        };
        let queue = self.rounds.0.get_or_default(place_of(flight));
        let wait = LONGEST_WAIT.min(flight.deadline.since(cx.now.tick) / 8);
        if queue.running < self.config.max_read_rounds.max(1) || wait.is_zero() {
            queue.running += 1;
            flight.followers = Some(Vec::new());
            return self.begin(number, cx);
        }
        // One timer begins the round for all.
        let until = Some(cx.now.tick + wait).filter(|it| queue.due.is_none_or(|due| *it < due));
        queue.due = until.or(queue.due);
        queue.waiting.push(number);
        flight.machine = Machine::Sharing(Sharing::Waiting { until });
    }

    /// Handles the timer of a read that waits or follows.
    pub(super) fn sharing_timeout(&mut self, number: u64, cx: &mut Context<'_>) {
        let Some(flight) = self.flights.get(&number) else {
            return;
        };
        match flight.machine {
            Machine::Sharing(Sharing::Waiting { until: Some(until) }) if until <= cx.now.tick => {
                self.begin_rounds(&place_of(flight), cx);
            }
            Machine::Sharing(Sharing::Following { leader }) if flight.deadline <= cx.now.tick => {
                if let Some(Machine::Read(read)) = self.flights.get(&leader).map(|it| &it.machine) {
                    self.answer(number, reply::of_failure(read.timed_out(), false), cx);
                }
            }
            _ => {}
        }
    }

    /// Ends the round that an operation leads, if there is one. Without an `ending`, its followers
    /// read independently.
    pub(super) fn end_round(
        &mut self,
        leader: u64,
        ending: Option<&ReadEnding>,
        cx: &mut Context<'_>,
    ) {
        let Some(flight) = self.flights.get_mut(&leader) else {
            return;
        };
        let Some(followers) = flight.followers.take() else {
            return;
        };
        let place = place_of(flight);
        if !followers.is_empty() {
            self.serve_followers(leader, &followers, ending.filter(|it| is_for_all(it)), cx);
        }
        let Some(queue) = self.rounds.0.get_mut(&place) else {
            return;
        };
        queue.running -= 1;
        if queue.waiting.is_empty() {
            if queue.running == 0 {
                self.rounds.0.remove(&place);
            }
        } else if queue.running < self.config.max_read_rounds.max(1) {
            self.begin_rounds(&place, cx);
        }
    }

    /// Forgets the rounds of an operation's key, because all reads of it begin again automatically.
    pub(super) fn forget_rounds(&mut self, number: u64) {
        if let Some(flight) = self.flights.get_mut(&number)
            && flight.followers.take().is_some()
        {
            self.rounds.0.remove(&place_of(flight));
        }
    }

    /// Whether each key counts the rounds that it has, and only keys with a round are kept.
    pub(super) fn counts_rounds(&self) -> bool {
        let leaders = || self.flights.values().filter(|it| it.followers.is_some());
        let queues = &self.rounds.0;
        leaders().count() == queues.values().map(|queue| queue.running).sum::<usize>()
            && queues.values().all(|queue| queue.running > 0)
    }

    /// Begins a round for each kind of the reads that wait for a key.
    fn begin_rounds(&mut self, place: &Place, cx: &mut Context<'_>) {
        let Some(queue) = self.rounds.0.get_mut(place) else {
            return;
        };
        queue.due = None;
        let mut rounds: Vec<(Kind, Vec<(Tick, u64)>)> = Vec::new();
        for number in std::mem::take(&mut queue.waiting) {
            let Some(flight) = self.flights.get(&number) else {
                continue;
            };
            let (kind, read) = (kind_of(flight), (flight.deadline, number));
            match rounds.iter_mut().find(|(other, _)| *other == kind) {
                Some((_, reads)) => reads.push(read),
                None => rounds.push((kind, vec![read])),
            }
        }
        queue.running += rounds.len();
        for (_, reads) in rounds {
            // The round lasts as long as any of its reads may.
            let Some((_, leader)) = reads.iter().max().copied() else {
                continue;
            };
            let followers = reads.into_iter().map(|(_, number)| number);
            let followers: Vec<_> = followers.filter(|number| *number != leader).collect();
            for follower in &followers {
                if let Some(flight) = self.flights.get_mut(follower) {
                    flight.machine = Machine::Sharing(Sharing::Following { leader });
                }
                if cx.tracer.is_busy() {
                    self.trace_proposal(*follower, leader, cx);
                }
            }
            cx.counters.shared_reads += followers.len() as u64;
            if let Some(flight) = self.flights.get_mut(&leader) {
                flight.followers = Some(followers);
            }
            self.begin(leader, cx);
            self.drive(leader, cx);
        }
    }

    /// Continues each follower with the leader's result.
    fn serve_followers(
        &mut self,
        leader: u64,
        followers: &[u64],
        ending: Option<&ReadEnding>,
        cx: &mut Context<'_>,
    ) {
        let Some(flight) = self.flights.get(&leader) else {
            return;
        };
        let (confirmed, repairs) = flight.machine.confirmation().unwrap_or_default();
        let timings = flight.requests.timings();
        for follower in followers.iter().copied() {
            // Its time may be over.
            let Some(flight) = self.flights.get_mut(&follower) else {
                continue;
            };
            flight.machine = Machine::Sharing(Sharing::Served {
                leader,
                confirmed,
                repairs,
            });
            flight.requests.adopt(timings.clone());
            match ending {
                Some(ending) => self.finish(follower, Ending::Read(ending.clone()), cx),
                None => self.begin(follower, cx),
            }
            self.drive(follower, cx);
        }
    }

    /// The planted bug: lets a read join a round that is in flight.
    fn join_late(&mut self, number: u64) -> bool {
        let Some(own) = self.flights.get(&number) else {
            return false;
        };
        let wanted = (place_of(own), kind_of(own));
        let leaders = self.flights.iter().filter(|it| it.1.followers.is_some());
        let Some((&leader, _)) = { leaders }.find(|it| (place_of(it.1), kind_of(it.1)) == wanted)
        else {
            return false;
        };
        if let Some(flight) = self.flights.get_mut(&leader) {
            flight.followers.get_or_insert_default().push(number);
        }
        if let Some(own) = self.flights.get_mut(&number) {
            own.machine = Machine::Sharing(Sharing::Following { leader });
        }
        true
    }
}

fn place_of(flight: &Flight) -> Place {
    let requests = &flight.requests;
    let hash = crc32fast::hash(requests.key.as_bytes()) as u16;
    u64::from(requests.keyspace.0) << 32 | u64::from(requests.partition.0) << 16 | u64::from(hash)
}

fn kind_of(flight: &Flight) -> Kind {
    let operation = &flight.operation;
    Kind {
        key: operation.key.clone(),
        level: flight.selection.level,
        scope: flight.selection.scope,
        wants_value: operation.action == Action::Read { value: true },
        is_timed: flight.wants_regions(),
        timeout_class: operation.timeout_millis.checked_ilog2(),
    }
}

/// Whether the ending of a round holds for its followers. A write-back has a deadline that follows
/// from the leader's id, which may be much older than theirs.
fn is_for_all(ending: &ReadEnding) -> bool {
    !matches!(
        ending,
        ReadEnding::Failed(Failure::Refused {
            status: Status::OpExpired,
            ..
        })
    )
}
