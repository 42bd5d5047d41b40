//! Rounds with several operations, and the ballots and memory that one round leaves for the next.

use dunlin_protocol::{Edit, Expiry, RecordHead};

use super::*;

fn add(by: i64) -> Action {
    Action::Write {
        conditions: Vec::new(),
        mutation: Mutation::increment(by),
    }
}

/// Returns the record that was proposed last.
fn proposed(script: &Script) -> Record {
    match &script.sent.last().expect("a request").2 {
        RegisterRequest::Accept { record, .. } => record.clone(),
        other => panic!("{other:?} instead of a proposal"),
    }
}

fn number_of(script: &Script, number: u64) -> Option<i64> {
    let is_it = |(other, _): &&(u64, _)| *other == number;
    match script.endings.iter().find(is_it).map(|(_, ending)| ending) {
        Some(Ending::Applied { number, .. }) => *number,
        other => panic!("{number} ended as {other:?}"),
    }
}

#[test]
fn operations_that_wait_are_decided_together_in_one_round_trip() {
    let mut script = Script::new(add(1)).start();
    for number in 1..4 {
        script.submit(number, add(1));
        assert!(script.sent.is_empty(), "a round is under way");
    }
    script.submit(4, READ);
    let mut script = script.promised();
    assert_eq!(proposed(&script).content, Content::value("1"));
    script.accept(0);
    script.accept(1);
    assert_eq!(number_of(&script, 0), Some(1));
    // The next round needs no Prepare.
    let record = proposed(&script);
    assert_eq!(record.content, Content::value("4"));
    assert_eq!((record.lineage.len(), script.endings.len()), (3, 1));
    script.accept(0);
    script.accept(2);
    let sums = [1, 2, 3].map(|number| number_of(&script, number));
    assert_eq!(sums, [Some(2), Some(3), Some(4)]);
    let read = Ending::Read {
        record: RecordView {
            lineage: Some(Vec::new()),
            head: RecordHead {
                reach: Stamp::ZERO,
                ..record.head()
            },
            content: Some(record.content),
        },
    };
    assert_eq!(script.endings.last(), Some(&(4, read)));
}

/// Returns a write for which the key has to be absent.
fn create() -> Action {
    let Action::Write { mutation, .. } = put() else {
        unreachable!("it writes");
    };
    Action::Write {
        conditions: vec![Condition::Absent],
        mutation,
    }
}

#[test]
fn a_winner_is_answered_after_those_that_wait() {
    let order = |script: &Script| -> Vec<u64> { script.endings.iter().map(|e| e.0).collect() };
    for is_late in [false, true] {
        let mut script = Script::new(create()).start();
        script.submit(1, create());
        script.submit(2, create());
        let mut script = script.promised();
        script.accept(0);
        script.accept(1);
        assert_eq!(order(&script), []);
        if is_late {
            // The next round takes long, and nobody waits for it without need.
            script.wait();
            assert_eq!(order(&script), [0]);
        } else {
            script.accept(0);
            script.accept(1);
            assert_eq!(order(&script), [1, 2, 0]);
        }
        assert!(matches!(script.ending(), Some(Ending::Applied { .. })));
    }
}

#[test]
fn a_rejected_proposer_keeps_its_longer_memory_only_for_its_own_record() {
    let mut script = Script::new(add(1));
    script.proposer.config.lineage = 1;
    let mut script = script.start();
    for number in 1..100 {
        script.submit(number, add(1));
    }
    script = script.promised();
    for _ in 0..2 {
        script.accept(0);
        script.accept(1);
    }
    assert_eq!(script.endings.len(), 100);
    // Rounds of single operations follow. The record forgets those before them.
    let mut last = None;
    for number in 100..106 {
        script.submit(number, add(1));
        last = Some(proposed(&script));
        script.accept(0);
        script.accept(1);
    }
    let last = last.expect("six rounds");
    assert!(last.lineage.len() < 100 && last.reach > Stamp::ZERO);
    // Operation 3 is tried again.
    script.proposer.next = None;
    let again = |script: &mut Script, number| {
        let attempt = Attempt {
            op_id: Stamp::new(WALL, 0, 77 + 3),
            tried: true,
            ..script.attempt.clone()
        };
        script.call(|proposer, cx| proposer.submit(cx, number, attempt));
    };
    let ballot = script.proposer.ballot;
    again(&mut script, 200);
    script.promise(0, view_of(last.clone(), ballot));
    script.promise(1, view_of(last.clone(), ballot));
    assert_eq!(number_of(&script, 200), None, "applied, by another attempt");
    let other = Record {
        stamp: Stamp::new(WALL, 9_000, 5),
        op_id: Stamp::new(WALL, 8_000, 5),
        ..last
    };
    script.proposer.next = None;
    again(&mut script, 201);
    script.promise(0, view_of(other.clone(), Stamp::new(WALL, 8_500, 5)));
    script.promise(1, view_of(other, Stamp::new(WALL, 8_500, 5)));
    assert_eq!(script.endings.last(), Some(&(201, Ending::Unknown)));
}

#[test]
fn one_value_that_is_refused_does_not_fail_the_others() {
    let mut script = Script::new(add(1)).start();
    script.submit(1, add(1));
    script.submit(2, put());
    let mut script = script.promised();
    script.accept(0);
    script.accept(1);
    assert_eq!(script.endings.len(), 1);
    for replica in 0..3 {
        script.refuse(replica, Status::DiskFull);
    }
    // Each of the two gets a round of its own.
    script.check_sent(is_prepare, &[0, 1, 2]);
    let mut script = script.promised();
    assert_eq!(proposed(&script).content, Content::value("1"));
    script.accept(0);
    script.accept(1);
    assert_eq!(number_of(&script, 1), Some(1));
    assert_eq!(proposed(&script).content, Content::value("new"));
    for replica in 0..3 {
        script.refuse(replica, Status::DiskFull);
    }
    let (number, ending) = script.endings.last().expect("it ended");
    let is_refused = matches!(
        ending,
        Ending::Failed(Failure::Refused {
            status: Status::DiskFull,
            indefinite: false,
            ..
        })
    );
    assert!(*number == 2 && is_refused, "{ending:?}");
}

#[test]
fn an_operation_that_needs_all_replicas_holds_up_no_other() {
    let mut script = Script::new(put());
    script.attempt.need = 3;
    let mut script = script.start().promised();
    script.accept(0);
    script.accept(1);
    assert_eq!(script.ending(), None);
    script.attempt.need = 0;
    script.submit(1, READ);
    script.accept(0);
    script.accept(1);
    assert_eq!(script.endings.len(), 1);
    // All replicas commit the record that follows.
    let round = script.proposer.round - 1;
    script.answer_in(round, 2, script.accepted());
    for replica in 0..3 {
        assert_eq!(script.ending(), None);
        script.reply(replica, RegisterReply::Committed);
    }
    assert!(matches!(script.ending(), Some(Ending::Applied { .. })));
}

#[test]
fn an_answer_that_nothing_happened_waits_for_no_replica() {
    let mut script = Script::new(put());
    script.attempt.need = 3;
    let mut script = script.start();
    let forgetful = Record {
        reach: Stamp::new(WALL, 5, 1),
        ..large()
    };
    script.promise(0, view_of(forgetful.clone(), at(600)));
    script.promise(1, view_of(forgetful, at(600)));
    let ending = script.ending();
    assert!(matches!(ending, Some(Ending::Redraw { .. })), "{ending:?}");
}

#[test]
fn a_record_also_carries_the_operations_of_a_round_that_was_finished_later() {
    let mut script = Script::new(add(1));
    script.proposer.config.lineage = 1;
    let mut script = script.start();
    (1..100).for_each(|number| script.submit(number, add(1)));
    let mut script = script.promised();
    let first = view_of(proposed(&script), script.proposer.ballot);
    script.accept(0);
    script.accept(1);
    // One replica accepts 99 operations. Then the same proposer finds them there.
    let pending = PendingView {
        ballot: script.proposer.ballot,
        record: proposed(&script).into(),
    };
    script.accept(0);
    let max = Stamp::new(WALL, 900, 9);
    script.reply(1, RegisterReply::Reject { max });
    script.reply(2, RegisterReply::Reject { max });
    script.wait();
    let accepted = View {
        pending: Some(Box::new(pending)),
        ..first.clone()
    };
    script.promise(0, accepted);
    script.promise(1, first);
    script.accept(0);
    script.accept(1);
    assert_eq!(script.endings.len(), 100);
    script.submit(100, add(1));
    assert!(proposed(&script).lineage.len() >= 99);
}

#[test]
fn an_idle_proposer_keeps_no_empty_buffers() {
    let mut script = Script::new(put()).start().promised();
    script.accept(0);
    script.accept(1);
    while !script.proposer.is_idle() {
        script.wait();
    }
    let Proposer { queue, effects, .. } = &script.proposer;
    assert_eq!((queue.capacity(), effects.capacity()), (0, 0));
}

/// Each append makes a value as long as all before it. In one round, 64 of them would take 15 MiB.
#[test]
fn appends_that_make_long_values_are_spread_over_rounds() {
    const PIECE: usize = 16 << 10;
    let append = || Action::Write {
        conditions: Vec::new(),
        mutation: Mutation::Edit {
            edit: Edit::Append {
                bytes: vec![b'a'; PIECE].into(),
                max_len: None,
            },
            expiry: Expiry::Keep,
        },
    };
    let mut script = Script::new(append()).start();
    (1..64).for_each(|number| script.submit(number, append()));
    script.submit(64, add(1));
    let (mut script, mut rounds) = (script.promised(), 0);
    while script.endings.len() < 65 {
        assert!(rounds < 9, "{} have ended", script.endings.len());
        rounds += 1;
        script.accept(0);
        script.accept(1);
    }
    assert!(rounds > 3, "{rounds}");
    // The value is full after 16 appends. That harms no other operation.
    for (number, ending) in &script.endings {
        let length = (*number as i64 + 1) * PIECE as i64;
        match ending {
            Ending::Applied { number: told, .. } => assert_eq!(*told, Some(length)),
            Ending::TooLarge => assert!(*number >= 16),
            Ending::NotANumber => assert_eq!(*number, 64),
            other => panic!("{number} ended as {other:?}"),
        }
    }
}

/// The lineage of a hot key takes 32 KiB. A round can answer 256 reads, which need none of it.
#[test]
fn the_answers_to_reads_have_no_copies_of_the_lineage() {
    let mut script = Script::new(add(1)).start().promised();
    for (number, action) in [(1, add(1)), (2, Action::Read { value: true })] {
        script.submit(number, action);
        (0..2).for_each(|replica| script.accept(replica));
    }
    assert_eq!(proposed(&script).lineage.len(), 1);
    (0..2).for_each(|replica| script.accept(replica));
    match script.endings.last() {
        Some((2, Ending::Read { record })) => assert_eq!(record.lineage, Some(Vec::new())),
        other => panic!("{other:?}"),
    }
}
