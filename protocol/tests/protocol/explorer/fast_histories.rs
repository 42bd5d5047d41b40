//! Histories that would go wrong without a condition of the fast round (docs/protocol.md 1.13).
//! Those with rebalancing are in `partition/needed_for_fast.rs`.

use std::time::Duration;

use dunlin_paxos::{Attempt, Config, Effect, Ending, Proposer};
use dunlin_protocol::register::{ReadJudgement, RegisterReply, RegisterRequest, judge_read};
use dunlin_protocol::{Answer, Level, Millis, Quorums, Record, Stamp, Status, Tick};
use dunlin_quorum::{Read, ReadEffect, ReadEnding, Target};

use super::Break;
use super::clock::Clock;
use super::coordinator::Task::{self, Add, Cas, Put};
use super::coordinator::{content, value_of};
use super::replica::Replica;
use super::world::TIMES;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const D: usize = 3;
const E: usize = 4;
const ALL: &[usize] = &[A, B, C];
const CREATE: Task = Cas { expect: 0, new: 1 };

/// The replicas of a key. Each operation starts later than the last, so it has higher ballots.
struct Key {
    replicas: Vec<Replica>,
    quorums: Quorums,
    now: Millis,
}

/// A proposer with one operation, and its latest request to each replica.
struct Operation {
    proposer: Proposer,
    clock: Clock,
    began: Millis,
    requests: [Option<(u32, RegisterRequest)>; 5],
    ending: Option<Ending>,
}

impl Operation {
    fn drain(&mut self) {
        while let Some(effect) = self.proposer.poll_effect() {
            match effect {
                Effect::Send {
                    replica,
                    round,
                    request,
                } => self.requests[replica] = Some((round, request)),
                Effect::Finish { ending, .. } => self.ending = Some(ending),
                Effect::Notify { .. } => unreachable!("notifications are not allowed"),
            }
        }
    }

    fn time_out(&mut self) {
        let at = self.proposer.poll_timeout().expect("it waits");
        self.proposer
            .handle_timeout(&mut self.clock.context(at, self.began));
        self.drain();
    }

    fn is_applied(&self) -> bool {
        matches!(self.ending, Some(Ending::Applied { .. }))
    }
}

impl Key {
    fn new(count: usize) -> Self {
        Self {
            replicas: (0..count)
                .map(|_| Replica::new(0, Break::Nothing))
                .collect(),
            quorums: Quorums::majority(count),
            now: Millis(1_000_000),
        }
    }

    fn call(&mut self, replica: usize, request: &RegisterRequest) -> RegisterReply {
        let reply = self.replicas[replica].handle(request, Millis::MAX, self.now, &TIMES);
        reply.expect("there is no deadline")
    }

    fn write(&mut self, value: u32, replicas: &[usize]) {
        self.now.0 += 1;
        let record = Record::plain(Stamp::new(self.now, 0, 1), content(value), Millis::NONE);
        let request = RegisterRequest::Write { record };
        for replica in replicas {
            assert!(matches!(
                self.call(*replica, &request),
                RegisterReply::Written { .. }
            ));
        }
    }

    /// Starts an operation. With a local replica, it reads that for a fast round.
    fn start(&mut self, task: Task, local: Option<usize>) -> Operation {
        self.now.0 += 1;
        let mut clock = Clock::new(self.now.0, 0, true);
        let mut proposer = Proposer::new(Config::default(), self.quorums, 0);
        if let Some(local) = local {
            proposer.allow_fast_round(local, Duration::ZERO);
        }
        let attempt = Attempt {
            step: None,
            plain: dunlin_paxos::Plain::Stored,
            action: task.action(),
            op_id: clock.generate(self.now),
            tried: false,
            need: 0,
            wants_current: false,
        };
        proposer.submit(&mut clock.context(Tick(0), self.now), 0, attempt);
        let mut it = Operation {
            proposer,
            clock,
            began: self.now,
            requests: Default::default(),
            ending: None,
        };
        it.drain();
        self.trip(&mut it, local.as_slice());
        it
    }

    /// Makes one round trip to these replicas.
    fn trip(&mut self, it: &mut Operation, replicas: &[usize]) {
        let take = |replica: &usize| Some((*replica, it.requests[*replica].take()?));
        for (replica, (round, request)) in Vec::from_iter(replicas.iter().filter_map(take)) {
            let answer = Answer::Reply(self.call(replica, &request));
            it.proposer.handle(
                &mut it.clock.context(Tick(0), it.began),
                replica,
                round,
                answer,
            );
            it.drain();
        }
    }

    /// Continues until the operation has ended. Its Commits stay in flight.
    fn finish(&mut self, it: &mut Operation, replicas: &[usize]) {
        for _ in 0..10 {
            if it.ending.is_some() {
                return;
            }
            if replicas
                .iter()
                .all(|replica| it.requests[*replica].is_none())
            {
                it.time_out();
            }
            self.trip(it, replicas);
        }
        panic!("the operation does not end");
    }

    fn classic(&mut self, task: Task, replicas: &[usize]) -> Operation {
        let mut it = self.start(task, None);
        self.finish(&mut it, replicas);
        it
    }

    /// Makes a fast round that reaches these replicas. The first is the local one.
    fn fast(&mut self, task: Task, replicas: &[usize]) -> Operation {
        let mut it = self.start(task, Some(replicas[0]));
        self.trip(&mut it, replicas);
        it
    }

    /// Reads through a proposer.
    fn value(&mut self, replicas: &[usize]) -> u32 {
        match self.classic(Task::Read, replicas).ending {
            Some(Ending::Read { record }) => value_of(record.content.as_ref()),
            other => panic!("{other:?}"),
        }
    }

    /// Returns what a quorum read answers without a proposer.
    fn read(&self, replicas: &[usize]) -> Option<u32> {
        let views = Vec::from_iter(replicas.iter().map(|it| (*it, self.replicas[*it].view())));
        match judge_read(&views, &self.quorums) {
            ReadJudgement::Answer(it) => Some(value_of(it.find(&views).content.as_ref())),
            _ => None,
        }
    }

    /// Returns what a read answers on full disks.
    fn read_only(&mut self) -> Option<u32> {
        let target = Target {
            scope: Default::default(),
            quorums: self.quorums,
            replicas: self.replicas.len(),
            alive: self.quorums.all(),
            level: Level::Quorum,
            deadline: Tick::NEVER,
        };
        let mut read = Read::new(target, &[], true, Duration::ZERO);
        read.start_read_only(Status::DiskFull);
        loop {
            match read.poll_effect()? {
                ReadEffect::Send { replica, request } => read.handle(
                    Tick(0),
                    replica,
                    Answer::Reply(self.call(replica, &request)),
                ),
                ReadEffect::Finish(ReadEnding::Found { record, .. }) => {
                    return Some(value_of(record.content.as_ref()));
                }
                ReadEffect::Finish(_) => return None,
            }
        }
    }
}

#[test]
fn four_of_five_do_not_choose() {
    let mut key = Key::new(5);
    key.write(7, &[C]);
    assert_eq!(key.fast(CREATE, &[A, B, D, E]).ending, None);
    assert_eq!(key.value(&[A, B, C]), 7);
}

#[test]
fn a_fast_round_respects_promises() {
    let mut key = Key::new(3);
    let mut p = key.start(Add(1), Some(C));
    let mut q = key.start(Add(2), None);
    key.trip(&mut q, &[A, B]);
    key.trip(&mut p, ALL);
    assert_eq!(p.ending, None);
    key.finish(&mut q, &[A, B]);
    key.finish(&mut p, ALL);
    assert_eq!(key.value(ALL), 3);
}

#[test]
fn a_replica_that_declines_still_promises() {
    let mut key = Key::new(3);
    key.write(4, &[B]);
    let (mut p, mut q) = (key.fast(Add(1), &[A, B]), key.fast(Add(2), &[C, B]));
    key.trip(&mut p, &[A, B]);
    assert_eq!(p.ending, None);
    key.trip(&mut q, &[B, C]);
    assert!(q.is_applied(), "the fallback takes two round trips in all");
    key.finish(&mut p, ALL);
    assert_eq!(key.value(ALL), 7);
}

#[test]
fn a_stale_base_replaces_neither_a_record_nor_a_pending_proposal() {
    for committed in [&[A, B][..], &[]] {
        let mut key = Key::new(3);
        let mut q = key.classic(Add(2), &[A, B]);
        key.trip(&mut q, committed);
        let mut p = key.fast(Add(1), &[C, A, B]);
        assert_eq!(p.ending, None);
        key.trip(&mut p, ALL);
        assert!(p.is_applied());
        assert_eq!(key.value(ALL), 3);
    }
}

#[test]
fn a_late_install_of_a_collected_tombstone_erases_no_chosen_proposal() {
    for holders in [&[A][..], &[A, B], ALL] {
        let mut key = Key::new(3);
        let stamp = Stamp::new(key.now, 0, 1);
        let record = Record::plain(stamp, dunlin_protocol::Content::Tombstone, Millis::NONE);
        // All replicas have collected it since a repair has read it.
        key.now = key.now + TIMES.grace;
        assert!(key.fast(CREATE, ALL).is_applied());
        let ballot = stamp;
        let install = RegisterRequest::Install { ballot, record };
        holders.iter().for_each(|it| drop(key.call(*it, &install)));
        assert_eq!(key.value(&[A, B]), 1);
    }
}

#[test]
fn a_proposal_at_a_minority_is_left_out() {
    let mut key = Key::new(3);
    key.fast(CREATE, &[A]);
    key.write(7, &[B, C]);
    assert_eq!(key.value(&[A, B]), 7);
}

#[test]
fn a_proposal_at_a_quorum_is_not_stable() {
    let mut key = Key::new(3);
    assert_eq!(key.fast(CREATE, &[A, B]).ending, None);
    assert_eq!(key.read(&[A, B]), None);
    assert_eq!(key.read_only(), Some(0));
    assert_eq!(key.value(&[B, C]), 0);
}

#[test]
fn a_fast_proposal_makes_its_operation_tried() {
    let mut key = Key::new(3);
    let mut p = key.start(Put(1), Some(B));
    let (_, unanswered) = p.requests[A].take().expect("it was sent");
    key.call(A, &unanswered);
    key.write(7, &[C]);
    key.finish(&mut p, &[B, C]);
    assert_eq!(p.ending, Some(Ending::Unknown));
    assert_eq!(key.value(&[A, B]), 1);
}

#[test]
fn an_operation_that_a_quorum_declines_is_not_tried() {
    let mut key = Key::new(3);
    let mut p = key.start(Put(1), Some(A));
    key.write(7, &[B, C]);
    key.trip(&mut p, ALL);
    // A still holds the proposal.
    assert_eq!(p.ending, None);
    key.finish(&mut p, ALL);
    assert!(matches!(p.ending, Some(Ending::Redraw { .. })));
    assert_eq!(key.value(&[A, B]), 7);
}

#[test]
fn the_local_record_fails_no_condition() {
    let mut key = Key::new(3);
    key.write(7, &[A, B]);
    let mut p = key.fast(Cas { expect: 7, new: 8 }, &[C, A, B]);
    key.trip(&mut p, ALL);
    assert!(p.is_applied());
}

#[test]
fn an_operation_that_only_half_declines_stays_tried() {
    let mut key = Key::new(2);
    let mut p = key.start(Put(1), Some(A));
    key.write(7, &[B]);
    key.trip(&mut p, &[A, B]);
    assert_eq!(p.ending, Some(Ending::Unknown));
    key.quorums = Quorums::majority(1);
    assert_eq!(key.value(&[A]), 1);
}

#[test]
fn reads_heed_a_chosen_proposal_before_its_commit() {
    let mut key = Key::new(3);
    let mut first = key.fast(Put(7), ALL);
    key.trip(&mut first, ALL);
    assert!(key.fast(Put(8), ALL).is_applied());
    assert_eq!((key.read(&[A, B]), key.read(ALL)), (None, Some(8)));
    assert_eq!(key.read_only(), Some(8));
    assert_eq!(key.value(&[B, C]), 8);
}

#[test]
fn a_read_on_full_disks_heeds_a_proposal_at_half_of_the_replicas() {
    let mut key = Key::new(4);
    assert!(key.fast(Put(1), &[A, B, C, D]).is_applied());
    let mut q = key.start(Put(2), None);
    key.trip(&mut q, ALL);
    key.trip(&mut q, &[A, B]);
    assert_eq!(key.read_only(), None);
}

#[test]
fn a_late_commit_leaves_a_later_proposal() {
    let mut key = Key::new(3);
    key.write(7, ALL);
    let mut settling = key.classic(Task::Read, &[A, B]);
    key.trip(&mut settling, &[A, B]);
    settling.time_out();
    assert!(key.fast(Add(1), ALL).is_applied());
    key.trip(&mut settling, &[C]);
    assert!(!key.replicas[C].register.ballot.is_zero());
    assert_eq!(key.value(&[B, C]), 8);
}

#[test]
fn a_failed_proposal_does_not_replace_the_record_of_the_only_survivor() {
    let mut key = Key::new(3);
    let mut first = key.classic(Put(7), &[B, C]);
    first.time_out();
    key.trip(&mut first, &[B, C]);
    let mut failed = key.fast(CREATE, ALL);
    key.finish(&mut failed, ALL);
    assert!(!failed.is_applied() && key.replicas[A].register.pending.is_some());
    let want = dunlin_protocol::register::Want::ALL;
    let RegisterReply::View(view) = key.call(B, &RegisterRequest::Read { want }) else {
        panic!("a read has a view")
    };
    let (ballot, record) = (view.ballot, view.record.to_record().expect("it is whole"));
    key.call(A, &RegisterRequest::Install { ballot, record });
    key.quorums = Quorums::majority(1);
    assert_eq!(key.value(&[A]), 7);
}
