//! Tests of operation ids and time limits, under clocks that differ.

use super::*;

#[test]
fn a_first_attempt_has_an_id_of_now() {
    let mut run = Run::new(cas());
    let (node, attempt, operation) = run.sent();
    assert_eq!((node, attempt, operation.tried), (A, 1, false));
    assert_eq!(
        (operation.op_id.wall(), operation.op_id.origin()),
        (Millis(START), 9)
    );
    assert_eq!(operation.timeout_millis, 250);
    run.answer(1, Status::Ok);
    assert_eq!(run.poll(), Step::Done(Outcome::of(Status::Ok)));
}

#[test]
fn an_attempt_has_time_for_its_bytes() {
    let mutation = Mutation::Put {
        value: vec![7; 1 << 20].into(),
        attributes: Attributes::default(),
        ttl_millis: 0,
    };
    let (_, _, operation) = Run::new(Action::Write {
        conditions: Vec::new(),
        mutation,
    })
    .sent();
    assert_eq!(operation.timeout_millis, 1_250);
}

#[test]
fn attempts_get_twice_as_long_each_time_under_one_id() {
    let mut run = Run::with(put(), Stamp::ZERO, 60_000);
    let (mut times, mut nodes, mut ids) = (Vec::new(), Vec::new(), Vec::new());
    loop {
        match run.poll() {
            Step::Send { node, .. } => {
                let operation = run.attempts.operation();
                assert_eq!(operation.tried, !ids.is_empty());
                times.push(operation.timeout_millis);
                nodes.push(node);
                ids.push(operation.op_id);
            }
            Step::Wait(until) => run.now = until,
            Step::Done(outcome) => {
                assert_eq!(outcome.status, Status::Timeout);
                break;
            }
            Step::Refresh => panic!("nobody told of a newer topology"),
        }
    }
    assert_eq!(times[..5], [250, 500, 1_000, 2_000, 4_000]);
    assert_eq!(nodes[..4], [A, B, C, A]);
    assert!(ids.iter().all(|id| *id == ids[0]));
    assert_eq!(run.now, ms(60_000));
}

#[test]
fn refused_ids_are_generated_anew_and_then_by_the_coordinator() {
    let mut run = Run::new(put());
    let (_, attempt, first) = run.sent();
    run.report(
        attempt,
        reply_at(START + 5_000, Outcome::of(Status::Redraw)),
    );
    let (node, attempt, second) = run.sent();
    assert_eq!(node, A, "the node has told its time");
    assert_eq!(
        (second.op_id.wall(), second.tried),
        (Millis(START + 5_000), false)
    );
    assert_ne!(first.op_id, second.op_id);
    run.report(
        attempt,
        reply_at(START + 9_000, Outcome::of(Status::Redraw)),
    );
    let (_, attempt, third) = run.sent();
    assert_eq!((third.op_id, third.tried), (Stamp::ZERO, false));
    assert!(third.timeout_millis > 4_000);
    run.report(attempt, Event::Lost);
    assert_eq!(
        run.ending().status,
        Status::Timeout,
        "a lost answer is not retried"
    );
}

#[test]
fn one_nodes_wrong_clock_stops_no_write_through_the_others() {
    let hour = 3_600_000;
    let right = START * 10;
    for (wrong, refusal) in [
        (right + hour, Status::Redraw),
        (right + hour, Status::ClockSkew),
        (right - hour, Status::OpExpired),
    ] {
        let mut run = Run::new(put());
        // A was heard first. B's time is unknown when it is asked.
        run.session = Session::new(9);
        run.session.welcomed(A, Tick(0), Tick(0), Millis(wrong));
        let (node, attempt, operation) = run.sent();
        assert_eq!((node, operation.op_id.wall()), (A, Millis(wrong)));
        run.report(attempt, reply_at(wrong, Outcome::of(Status::NotReady)));
        let (node, attempt, operation) = run.sent();
        assert_eq!((node, operation.op_id.wall()), (B, Millis(wrong)));
        run.report(attempt, reply_at(right, Outcome::of(refusal)));
        let (node, attempt, operation) = run.sent();
        assert_eq!(
            (node, operation.op_id.wall(), operation.tried),
            (B, Millis(right), false),
            "{refusal}"
        );
        run.report(attempt, reply_at(right, Outcome::of(Status::Ok)));
        assert_eq!(run.ending().status, Status::Ok);
    }
}

#[test]
fn an_id_of_the_caller_is_never_replaced() {
    let id = Stamp::new(Millis(START - 600), 0, 3);
    let mut run = Run::with(put(), id, 5_000);
    let (_, attempt, operation) = run.sent();
    assert_eq!(
        (
            operation.op_id,
            operation.tried,
            operation.is_foreign,
            operation.level
        ),
        (id, true, true, None)
    );
    // Nothing happened now, but somebody may have sent it before.
    run.answer(attempt, Status::OpExpired);
    let ending = run.ending();
    assert_eq!(ending.status, Status::OutcomeUnknown);
    assert!(ending.message.contains("OP_EXPIRED"), "{}", ending.message);
}

/// The first attempt may have been applied before the keyspace was dropped.
#[test]
fn write_that_may_have_been_sent_before_is_in_doubt_without_its_keyspace() {
    let id = Stamp::new(Millis(START - 600), 0, 3);
    let mut run = Run::with(put(), id, 5_000);
    let (_, attempt, _) = run.sent();
    run.answer(attempt, Status::UnknownKeyspace);
    assert!(run.attempts.is_done());
    assert_eq!(run.ending().status, Status::OutcomeUnknown);
}

/// The keyspace may have had more replicas when the first attempt was applied.
#[test]
fn write_that_may_have_been_sent_before_is_in_doubt_at_a_level_that_is_gone() {
    let id = Stamp::new(Millis(START - 600), 0, 3);
    let mut run = Run::with(put(), id, 5_000);
    let (_, attempt, _) = run.sent();
    run.answer(attempt, Status::InvalidLevel);
    assert!(run.attempts.is_done());
    assert_eq!(run.ending().status, Status::Timeout);
}

#[test]
fn an_attempt_that_was_too_short_to_begin_with_gets_twice_as_long() {
    let mut run = Run::new(cas());
    let mut times = Vec::new();
    for status in [
        Status::Unavailable,
        Status::Unavailable,
        Status::Unavailable,
        Status::Overloaded,
        Status::Ok,
    ] {
        let (_, attempt, operation) = run.sent();
        assert!(!operation.tried, "nothing happened so far");
        times.push(operation.timeout_millis);
        let counts = Counts {
            need: 2,
            got: 1,
            alive: 3,
        };
        let outcome = Outcome {
            counts,
            ..Outcome::of(status)
        };
        let now = START + run.now.0 / 1_000_000;
        run.report(attempt, reply_at(now, outcome));
    }
    assert_eq!(times, [250, 500, 1_000, 2_000, 4_000]);
    assert_eq!(run.ending().status, Status::Ok);
}

#[test]
fn an_outcome_query_is_sent_at_once() {
    let id = Stamp::new(Millis(START - 10), 0, 3);
    let mut run = Run::with(Action::Outcome, id, 20_000);
    for _ in 0..2 {
        let (_, attempt, operation) = run.sent();
        assert_eq!((operation.op_id, operation.tried), (id, true));
        assert_eq!(run.now, Tick(0));
        run.report(attempt, Event::Lost);
    }
    let (_, attempt, _) = run.sent();
    run.answer(attempt, Status::NotApplied);
    assert_eq!(run.ending().status, Status::NotApplied);
}

#[test]
fn the_topology_is_fetched_first_if_no_time_is_known() {
    let mut run = Run::new(put());
    run.session = Session::new(1);
    assert_eq!(run.poll(), Step::Refresh);
    run.session.welcomed(B, Tick(0), Tick(0), Millis(START));
    run.attempts.refreshed(run.now, Epoch(1), vec![A, B, C]);
    assert_eq!(run.sent().2.op_id.wall(), Millis(START));
}

#[test]
fn a_retry_with_an_id_from_before_a_pause_is_no_success() {
    for (pause, status) in [(9_000, Status::Ok), (35_000, Status::OutcomeUnknown)] {
        let mut run = Run::new(put());
        run.sent();
        run.report(1, Event::Lost);
        let (_, attempt, operation) = run.sent();
        let written = Outcome {
            version: operation.op_id,
            ..Outcome::of(Status::Ok)
        };
        run.report(attempt, reply_at(START + pause, written));
        assert!(matches!(run.poll(), Step::Done(it) if it.status == status));
    }
}

#[test]
fn an_expired_id_is_not_reported_as_a_timeout_after_a_lost_attempt() {
    let mut run = Run::with(put(), Stamp::new(Millis(START - 600), 0, 3), 5_000);
    let (_, attempt, _) = run.sent();
    run.report(attempt, Event::Lost);
    let (_, attempt, _) = run.sent();
    run.answer(attempt, Status::OpExpired);
    assert_eq!(run.ending().status, Status::OutcomeUnknown);
}
