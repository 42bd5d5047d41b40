//! Rounds, refusals, clocks, fetches and commits, with scripted answers. The tests of `judge` have
//! tables of what follows from a record.

mod combining;
mod committing;
mod contending;
mod script;

use bytes::Bytes;
use dunlin_protocol::register::{PendingView, RecordView, View};
use dunlin_protocol::{
    Action, Attributes, Condition, Content, Failure, HybridClock, Mutation, NodeId, Record, Times,
};

use super::*;

use self::script::Script;

const READ: Action = Action::Read { value: true };
const WALL: Millis = Millis(1_000_000);

fn at(wall: u64) -> Stamp {
    Stamp::new(Millis(wall), 0, 9)
}

fn put() -> Action {
    let mutation = Mutation::Put {
        value: Bytes::from("new"),
        attributes: Attributes::default(),
        ttl_millis: 0,
    };
    Action::Write {
        conditions: Vec::new(),
        mutation,
    }
}

fn timed_out(got: usize, indefinite: bool) -> Option<Ending> {
    Some(Ending::Failed(Failure::TimedOut {
        need: 2,
        got,
        indefinite,
    }))
}

fn is_prepare(request: &RegisterRequest) -> bool {
    matches!(request, RegisterRequest::Prepare { .. })
}

fn is_accept(request: &RegisterRequest) -> bool {
    matches!(request, RegisterRequest::Accept { .. })
}

fn is_commit(request: &RegisterRequest) -> bool {
    matches!(request, RegisterRequest::Commit { record: None, .. })
}

fn is_whole_commit(request: &RegisterRequest) -> bool {
    matches!(
        request,
        RegisterRequest::Commit {
            record: Some(_),
            ..
        }
    )
}

fn view_of(record: Record, ballot: Ballot) -> View {
    View {
        record: record.into(),
        ballot,
        ..View::absent()
    }
}

fn large() -> Record {
    Record {
        stamp: at(500),
        version: at(500),
        op_id: at(400),
        ..Record::plain(at(400), Content::value("too large to inline"), Millis::NONE)
    }
}

fn without_content(record: Record) -> RecordView {
    RecordView {
        content: None,
        ..record.into()
    }
}

#[test]
fn a_write_goes_through_two_rounds_and_is_committed() {
    let script = Script::new(put()).start();
    script.check_sent(is_prepare, &[0, 1, 2]);
    let wants = |r: &RegisterRequest| match r {
        RegisterRequest::Prepare { want, .. } => want.value_upto,
        _ => panic!("a prepare"),
    };
    assert_eq!(
        script
            .sent
            .iter()
            .map(|(_, _, r)| wants(r))
            .collect::<Vec<_>>(),
        [u32::MAX, 4, 4]
    );
    let mut script = script.promised();
    script.check_sent(is_accept, &[0, 1, 2]);
    script.accept(0);
    script.accept(0);
    assert_eq!(script.ending(), None, "one replica counts once");
    let accept_round = script.proposer.round;
    script.accept(1);
    script.check_sent(is_commit, &[0, 1]);
    let Some(Ending::Applied {
        version,
        number: None,
        expires_at: Millis::NONE,
    }) = script.ending()
    else {
        panic!("{:?}", script.ending())
    };
    assert!(version > script.proposer.ballot);
    // The last replica accepts late, and has taken another record since.
    script.answer_in(accept_round, 2, script.accepted());
    script.check_sent(is_commit, &[2]);
    script.reply(2, RegisterReply::NeedRecord);
    script.check_sent(is_whole_commit, &[2]);
    for replica in 0..3 {
        assert!(!script.proposer.is_idle());
        script.reply(replica, RegisterReply::Committed);
    }
    assert!(script.proposer.is_idle());
    assert_eq!(script.proposer.poll_timeout(), None);
}

#[test]
fn a_replica_that_did_not_accept_is_sent_the_record() {
    let mut script = Script::new(put()).start().promised();
    script.reply(
        2,
        RegisterReply::Reject {
            max: script.proposer.ballot,
        },
    );
    script.accept(0);
    script.accept(1);
    let commits: Vec<bool> = script
        .sent
        .iter()
        .map(|(_, _, request)| is_whole_commit(request))
        .collect();
    assert_eq!(commits, [false, false, true]);

    let mut script = Script::new(put()).start().promised();
    script.accept(0);
    script.accept(1);
    script.wait();
    script.check_sent(is_whole_commit, &[2]);
    script.wait();
    assert!(script.proposer.is_idle());
}

#[test]
fn an_answer_to_an_earlier_round_counts_for_nothing() {
    let mut script = Script::new(put()).start().promised();
    let (earlier, late) = (script.proposer.round, script.accepted());
    script.wait();
    script.check_sent(is_prepare, &[0, 1, 2]);
    script.answer_in(earlier, 0, late.clone());
    let mut script = script.promised();
    script.check_sent(is_accept, &[0, 1, 2]);
    // The ballot alone shows that it is late. The answer to the present round may still come.
    for round in [earlier, script.proposer.round] {
        script.answer_in(round, 0, late.clone());
        script.answer_in(round, 1, late.clone());
        assert_eq!(script.ending(), None);
    }
    script.accept(0);
    script.accept(1);
    assert!(matches!(script.ending(), Some(Ending::Applied { .. })));
    // A promise for another ballot does not count either.
    let mut script = Script::new(put()).start();
    for replica in 0..3 {
        script.reply(
            replica,
            RegisterReply::Promise(View {
                promised: at(1),
                ..View::absent()
            }),
        );
    }
    assert!(script.sent.is_empty());
}

#[test]
fn a_rejected_proposer_backs_off_and_goes_above() {
    let mut script = Script::new(put()).start();
    let max = Stamp::new(Millis(WALL.0 + 3000), 0, 5);
    script.reply(0, RegisterReply::Reject { max });
    script.reply(1, RegisterReply::Reject { max });
    assert!(script.sent.is_empty());
    assert!(script.proposer.poll_timeout().expect("a delay") < Tick(200_000_000));
    script.wait();
    script.check_sent(is_prepare, &[0, 1, 2]);
    assert!(script.proposer.ballot > max);
    // Without answers it tries again until the operation is given up.
    for _ in 0..20 {
        script.wait();
        script.check_sent(is_prepare, &[0, 1, 2]);
    }
    script.call(|proposer, _| proposer.give_up(0));
    assert_eq!(script.ending(), timed_out(0, false));
    script.wait();
    assert!(script.sent.is_empty() && script.proposer.is_idle());

    let mut script = Script::new(put()).start().promised();
    script.accept(2);
    script.call(|proposer, _| proposer.give_up(0));
    assert_eq!(script.ending(), timed_out(1, true));
}

#[test]
fn a_wait_shrinks_with_the_round_trips() {
    let (stalled, usual) = (Duration::from_secs(20), Duration::from_millis(1));
    for backs_off in [false, true] {
        let mut script = Script::new(put());
        script.proposer.set_round_trips(stalled, stalled);
        let mut script = script.start();
        if backs_off {
            script.answer(0, Answer::Lost);
            script.answer(1, Answer::Lost);
            assert!(matches!(script.proposer.state, State::BackOff));
        }
        let soon = script.now.tick + Config::default().round_timeout;
        assert!(script.proposer.poll_timeout() > Some(soon));
        script.proposer.set_round_trips(usual, usual);
        script.submit(1, put());
        assert_eq!(script.proposer.poll_timeout(), Some(soon));
        script.wait();
        script.check_sent(is_prepare, &[0, 1, 2]);
    }
}

#[test]
fn too_few_replicas() {
    let mut script = Script::new(put()).start();
    script.answer(0, Answer::NotSent);
    script.answer(2, Answer::NotSent);
    assert_eq!(
        script.ending(),
        Some(Ending::Failed(Failure::Unavailable { need: 2, alive: 1 }))
    );

    // If a replica may have accepted the write, the proposer tries again while there is time.
    let mut script = Script::new(put()).start().promised();
    script.answer(0, Answer::NotSent);
    script.answer(1, Answer::NotSent);
    assert_eq!(script.ending(), None);
    script.wait();
    script.check_sent(is_prepare, &[0, 1, 2]);
}

fn refused(status: Status, got: usize, indefinite: bool) -> Option<Ending> {
    Some(Ending::Failed(Failure::Refused {
        status,
        need: 2,
        got,
        indefinite,
    }))
}

#[test]
fn refusals() {
    let mut script = Script::new(put()).start();
    script.refuse(0, Status::Suspect);
    script.refuse(1, Status::Suspect);
    assert_eq!(script.ending(), refused(Status::Suspect, 0, false));

    // One stale epoch is a reason to fetch the topology, but not to give up what the others can
    // decide.
    let mut script = Script::new(put()).start();
    script.refuse(0, Status::StaleEpoch);
    assert_eq!(script.ending(), None);
    script.answer(1, Answer::Lost);
    assert_eq!(script.ending(), refused(Status::StaleEpoch, 0, false));

    // A full disk is no reason for a higher ballot. Once all have refused, nothing was accepted.
    let mut script = Script::new(put()).start().promised();
    script.refuse(0, Status::DiskFull);
    script.refuse(1, Status::DiskFull);
    assert_eq!(script.ending(), None);
    script.refuse(2, Status::DiskFull);
    assert!(script.sent.is_empty());
    assert_eq!(script.ending(), refused(Status::DiskFull, 0, false));

    let mut script = Script::new(put()).start().promised();
    script.refuse(0, Status::DiskFull);
    script.accept(2);
    script.refuse(1, Status::DiskFull);
    assert_eq!(script.ending(), refused(Status::DiskFull, 1, true));

    let mut script = Script::new(put()).start().promised();
    script.refuse(0, Status::DiskFull);
    script.refuse(1, Status::DiskFull);
    script.wait();
    assert_eq!(
        script.ending(),
        refused(Status::DiskFull, 0, true),
        "the third may have accepted"
    );

    // A log that fails while it writes an accepted record may hold the record when it is reopened.
    let mut script = Script::new(put()).start().promised();
    script.refuse(0, Status::StorageFailed);
    script.answer(1, Answer::NotSent);
    script.answer(2, Answer::NotSent);
    assert_eq!(script.ending(), refused(Status::StorageFailed, 0, true));
}

#[test]
fn full_disks_refuse_a_fast_round_definitely() {
    let mut script = Script::new(put());
    script.proposer.allow_fast_round(0, Default::default());
    let mut script = script.start();
    script.reply(0, RegisterReply::View(View::absent()));
    let fast = script.proposer.round;
    for replica in 0..3 {
        let (status, seen) = (Status::DiskFull, Stamp::ZERO);
        script.answer_in(fast, replica, Answer::Refused { status, seen });
    }
    let mut script = script.promised();
    (0..3).for_each(|replica| script.refuse(replica, Status::DiskFull));
    assert_eq!(script.ending(), refused(Status::DiskFull, 0, false));
}

#[test]
fn clocks() {
    let mut script = Script::new(put());
    script.clock.confirm(false);
    let script = script.start();
    assert_eq!(script.ending(), Some(Ending::Clock(DrawError::Unconfirmed)));

    let mut script = Script::new(put());
    script.now.wall = Millis(WALL.0 - 11_000);
    let script = script.start();
    assert_eq!(script.ending(), Some(Ending::ClockSkew));

    // A stamp seen just now lies beyond the durable reserve. The next mark is on its way to the
    // disk, and the attempt waits for it.
    let mut script = Script::new(put());
    script.clock = HybridClock::new(NodeId(1), Millis(0), &Times::default());
    script.clock.confirm(true);
    script.clock.set_reserve(WALL);
    let mut script = script.start();
    assert!(script.sent.is_empty() && script.ending().is_none());
    script.clock.set_reserve(Millis::MAX);
    script.wait();
    assert_eq!(script.sent.len(), 3);

    // A reply with a stamp from the future raises no clock. It counts only if that is confirmed.
    let far = Stamp::new(Millis(WALL.0 + 11_000), 0, 5);
    let record = || Record {
        stamp: at(500),
        ..Record::absent()
    };
    let pending = PendingView {
        ballot: far,
        record: record().into(),
    };
    let views = [
        view_of(
            Record {
                stamp: far,
                ..record()
            },
            at(500),
        ),
        view_of(
            Record {
                reach: far,
                ..record()
            },
            at(500),
        ),
        view_of(record(), far),
        View {
            pending: Some(pending.into()),
            ..View::absent()
        },
    ];
    for view in views {
        let mut script = Script::new(put()).start();
        script.promise(0, view.clone());
        script.promise(1, View::absent());
        assert!(
            script.sent.len() == 3 || script.ending().is_some(),
            "{view:?}"
        );
        assert_eq!(script.clock.hlc() >> 16, WALL.0);

        let mut script = Script::new(put()).start();
        script.clock.confirm(false);
        let hlc = script.clock.hlc();
        script.promise(0, view.clone());
        script.promise(1, View::absent());
        assert!(script.sent.is_empty(), "{view:?}");
        script.promise(2, view);
        assert_eq!(script.clock.hlc(), hlc);
        assert_eq!(script.ending(), Some(Ending::ClockSkew));
    }
}

#[test]
fn a_large_value_is_fetched_from_a_replica_that_showed_it() {
    let large_view = || View {
        record: without_content(large()),
        ballot: at(450),
        ..View::absent()
    };
    let read =
        |request: &RegisterRequest| matches!(request, RegisterRequest::Read { want: Want::ALL });
    let mut script = Script::new(READ).start();
    script.promise(1, large_view());
    script.promise(2, large_view());
    script.check_sent(read, &[1]);
    // The first replica has another record by now. The second still has this one.
    script.reply(
        1,
        RegisterReply::View(view_of(
            Record {
                stamp: at(700),
                ..large()
            },
            at(650),
        )),
    );
    script.check_sent(read, &[2]);
    script.reply(2, RegisterReply::View(view_of(large(), at(450))));
    let expected = Ending::Read {
        record: large().into(),
    };
    assert_eq!(script.ending(), Some(expected.clone()));

    // The nearest replica sends the value with its promise.
    let mut script = Script::new(READ).start();
    script.promise(1, large_view());
    script.promise(0, view_of(large(), at(450)));
    assert_eq!(script.ending(), Some(expected));

    // If no replica has the record any more, it was overwritten, and the proposer starts again.
    let mut script = Script::new(READ).start();
    script.promise(1, large_view());
    script.promise(2, large_view());
    script.answer(1, Answer::Lost);
    script.wait();
    assert!(script.sent.is_empty() && script.ending().is_none());
    script.wait();
    script.check_sent(is_prepare, &[0, 1, 2]);
}

#[test]
fn a_failed_condition_brings_the_value_when_asked() {
    let action = Action::Write {
        conditions: vec![Condition::Absent],
        mutation: Mutation::Delete,
    };
    for is_asked in [false, true] {
        let mut script = Script::new(action.clone());
        script.attempt.wants_current = is_asked;
        let mut script = script.start();
        let shown = View {
            record: without_content(large()),
            ..view_of(large(), at(600))
        };
        script.promise(0, shown.clone());
        script.promise(1, shown);
        if is_asked {
            // No promise carried the value.
            assert_eq!(script.ending(), None);
            script.reply(0, RegisterReply::View(view_of(large(), at(600))));
        }
        let failed = Ending::ConditionFailed {
            current: at(500),
            found: is_asked.then(|| large().into()),
        };
        assert_eq!(script.ending(), Some(failed));
    }
}

#[test]
fn settling_proposes_the_record_unchanged() {
    let pending = PendingView {
        ballot: at(450),
        record: large().into(),
    };
    let mut script = Script::new(READ).start();
    script.promise(
        0,
        View {
            pending: Some(pending.into()),
            ..View::absent()
        },
    );
    script.promise(1, View::absent());
    script.check_sent(is_accept, &[0, 1, 2]);
    let is_whole = |request: &RegisterRequest| matches!(request, RegisterRequest::Accept { record, .. } if *record == large());
    assert!(script.sent.iter().all(|(_, _, request)| is_whole(request)));
    script.accept(1);
    script.accept(2);
    assert_eq!(
        script.ending(),
        Some(Ending::Read {
            record: large().into()
        })
    );
}

#[test]
fn an_increment_found_applied_knows_its_number() {
    let mut script = Script::new(Action::Write {
        conditions: Vec::new(),
        mutation: Mutation::increment(5),
    })
    .start();
    script = script.promised();
    let RegisterRequest::Accept { record, .. } = script.sent[0].2.clone() else {
        panic!("an accept")
    };
    script.wait();
    // Another proposer decided the proposal, and another operation overwrote the result.
    let ancestor = dunlin_protocol::Ancestor {
        op_id: record.op_id,
        stamp: record.stamp,
    };
    let later = Record {
        stamp: Stamp::new(WALL, 900, 5),
        version: Stamp::new(WALL, 900, 5),
        op_id: Stamp::new(WALL, 800, 5),
        lineage: vec![ancestor],
        content: Content::Tombstone,
        ..record.clone()
    };
    let ballot = Stamp::new(WALL, 850, 5);
    script.promise(0, view_of(later.clone(), ballot));
    script.promise(1, view_of(later, ballot));
    let expected = Ending::Applied {
        version: record.stamp,
        number: Some(5),
        expires_at: Millis::NONE,
    };
    assert_eq!(script.ending(), Some(expected));
    assert!(script.proposer.is_idle());
}
