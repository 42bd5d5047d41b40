//! Commits on a busy key, and operations that wait for them. Replica 2 is slow.

use super::*;

const COMMITTED: Answer = Answer::Reply(RegisterReply::Committed);

/// Returns the round and the request of the only Commit that the last call sent to a replica.
#[track_caller]
fn commit_to(script: &Script, replica: usize) -> (u32, RegisterRequest) {
    let mut commits = script.sent.iter().filter(|(to, _, request)| {
        *to == replica && matches!(request, RegisterRequest::Commit { .. })
    });
    let (_, round, request) = commits.next().expect("a Commit");
    assert_eq!(commits.next(), None);
    (*round, request.clone())
}

/// Lets replicas 0 and 1 choose the present proposal, while operation `next` waits.
fn choose_before(script: &mut Script, next: u64) {
    script.submit(next, put());
    script.accept(0);
    script.accept(1);
}

/// Returns a proposer that proposes operation 0, which needs all replicas.
fn needing_all() -> Script {
    let mut script = Script::new(put());
    script.attempt.need = usize::MAX;
    let mut script = script.start().promised();
    script.attempt.need = 0;
    script
}

#[test]
fn a_slow_replica_gets_each_commit_before_the_next_accept() {
    let mut script = Script::new(put()).start().promised();
    for next in 1..4 {
        let chosen = script.proposer.ballot;
        choose_before(&mut script, next);
        assert_eq!(script.sent.len(), 6, "a Commit and an Accept for each");
        let slow = script.sent.iter().filter(|(to, _, _)| *to == 2);
        let slow: Vec<_> = slow.map(|(_, _, request)| request).collect();
        let RegisterRequest::Commit { ballot, record, .. } = slow[0] else {
            panic!("{slow:?}");
        };
        assert_eq!((*ballot, record), (chosen, &None));
        assert!(is_accept(slow[1]));
    }
}

#[test]
fn a_slow_replica_gets_its_commit_when_the_next_operation_arrives() {
    let mut script = Script::new(put()).start().promised();
    script.accept(0);
    script.accept(1);
    script.check_sent(is_commit, &[0, 1]);
    script.submit(1, put());
    assert!(is_commit(&commit_to(&script, 2).1));
    assert_eq!(script.sent.len(), 4, "the others have theirs");
}

#[test]
fn a_slow_replica_that_lacked_a_record_gets_the_next_one_whole() {
    let mut script = Script::new(put()).start().promised();
    choose_before(&mut script, 1);
    let (round, _) = commit_to(&script, 2);
    script.answer_in(round, 2, Answer::Reply(RegisterReply::NeedRecord));
    assert_eq!(script.sent, []);
    choose_before(&mut script, 2);
    assert!(is_whole_commit(&commit_to(&script, 2).1));
    choose_before(&mut script, 3);
    assert!(is_commit(&commit_to(&script, 2).1));
}

#[test]
fn all_counts_commits_and_no_accepts() {
    let mut script = needing_all();
    let round = script.proposer.round;
    script.accept(0);
    script.accept(1);
    script.answer_in(round, 2, script.accepted());
    for replica in 0..3 {
        assert_eq!(script.ending(), None);
        script.answer(replica, COMMITTED);
    }
    assert!(matches!(script.ending(), Some(Ending::Applied { .. })));
    assert!(script.proposer.is_idle());
}

#[test]
fn all_counts_the_commits_of_its_own_round_and_of_later_ones() {
    let mut script = Script::new(put()).start().promised();
    script.attempt.need = 3;
    choose_before(&mut script, 1);
    let (earlier, _) = commit_to(&script, 2);
    script.attempt.need = 0;
    choose_before(&mut script, 2);
    let (own, _) = commit_to(&script, 2);
    choose_before(&mut script, 3);
    let (later, _) = commit_to(&script, 2);
    for (round, replica) in [(earlier, 2), (own, 0), (later, 1), (own, 2)] {
        assert!(script.endings.iter().all(|(number, _)| *number != 1));
        script.answer_in(round, replica, COMMITTED);
    }
    let last = script.endings.last();
    assert!(
        matches!(last, Some((1, Ending::Applied { .. }))),
        "{last:?}"
    );
}

#[test]
fn commits_that_all_waits_for_continue_after_a_round_without_a_decision() {
    let mut script = needing_all();
    choose_before(&mut script, 1);
    let (round, _) = commit_to(&script, 0);
    script.answer_in(round, 0, COMMITTED);
    for replica in 0..3 {
        script.refuse(replica, Status::Overloaded);
        if !script.sent.is_empty() {
            break;
        }
    }
    script.check_sent(is_whole_commit, &[1, 2]);
    script.answer(1, COMMITTED);
    script.answer(2, COMMITTED);
    assert!(matches!(script.ending(), Some(Ending::Applied { .. })));
}

/// The record may have been deleted and collected while the node was frozen.
#[test]
fn no_record_is_sent_under_the_deadline_of_a_much_later_operation() {
    let mut script = Script::new(put()).start().promised();
    script.answer(2, Answer::NotSent);
    script.now.wall = WALL + 2 * Times::default().grace;
    let late = Attempt {
        op_id: at(script.now.wall.0),
        ..script.attempt.clone()
    };
    script.call(|proposer, cx| proposer.submit(cx, 1, late));
    script.accept(0);
    script.accept(1);
    assert!(script.proposer.deadline() > script.now.wall);
    let mut sent = script.sent.iter();
    assert!(!sent.any(|(_, _, request)| is_whole_commit(request)));
}
