//! Tests of what each answer leads to.

use super::*;

#[test]
fn every_status_ends_the_first_attempt_as_it_should() {
    // (status, whether it ends a first attempt, whether it ends a second one after the first was
    // lost)
    for (status, first, second) in [
        (Status::Ok, true, true),
        (Status::NotFound, true, true),
        (Status::PreconditionFailed, true, true),
        (Status::NotANumber, true, true),
        (Status::OpIdReused, true, true),
        (Status::OutcomeUnknown, true, true),
        (Status::InvalidLevel, true, false),
        (Status::ValueTooLarge, true, false),
        (Status::DiskFull, true, false),
        (Status::KeyspaceFull, true, false),
        (Status::Forbidden, true, false),
        (Status::ClockSkew, false, false),
        (Status::OpExpired, false, false),
        (Status::Unavailable, false, false),
        (Status::Timeout, false, false),
        (Status::Overloaded, false, false),
        (Status::TooManyRequests, false, false),
        (Status::NotReady, false, false),
        (Status::ShuttingDown, false, false),
        (Status::Suspect, false, false),
        (Status::StorageFailed, false, false),
        (Status::Redraw, false, false),
    ] {
        let mut run = Run::new(cas());
        let (_, attempt, _) = run.sent();
        run.answer(attempt, status);
        assert_eq!(run.attempts.is_done(), first, "{status} at first");

        let mut run = Run::new(cas());
        let (_, attempt, _) = run.sent();
        run.report(attempt, Event::Lost);
        let (_, attempt, operation) = run.sent();
        assert!(operation.tried);
        run.answer(attempt, status);
        assert_eq!(
            run.attempts.is_done(),
            second,
            "{status} after a lost attempt"
        );
        while !second && !run.attempts.is_done() {
            if let Step::Wait(until) = run.poll() {
                run.now = until;
            }
        }
        let ending = run.attempts.done.expect("done");
        assert_eq!(
            ending.status,
            if second { status } else { Status::Timeout },
            "a refusal hides no earlier attempt"
        );
    }
}

#[test]
fn an_unknown_keyspace_ends_a_write_and_hides_no_earlier_attempt() {
    for (is_lost, status) in [(false, Status::UnknownKeyspace), (true, Status::Timeout)] {
        let mut run = Run::new(cas());
        if is_lost {
            let (_, attempt, _) = run.sent();
            run.report(attempt, Event::Lost);
        }
        let (_, attempt, _) = run.sent();
        run.answer(attempt, Status::UnknownKeyspace);
        assert!(run.attempts.is_displaced());
        assert_eq!(run.ending().status, status);
    }
}

#[test]
fn write_begins_anew_if_its_refusal_was_lost() {
    let mut run = Run::new(cas());
    let (_, attempt, first) = run.sent();
    run.report(attempt, Event::Lost);
    let (_, attempt, _) = run.sent();
    run.answer(attempt, Status::NotApplied);
    let (_, attempt, anew) = run.sent();
    assert!(anew.op_id > first.op_id && !anew.tried);
    run.answer(attempt, Status::PreconditionFailed);
    assert_eq!(run.ending().status, Status::PreconditionFailed);

    // An id that the caller chose stays.
    let mut run = Run::with(cas(), first.op_id, 5_000);
    let (_, attempt, _) = run.sent();
    run.answer(attempt, Status::NotApplied);
    assert_eq!(run.ending().status, Status::NotApplied);
}

#[test]
fn write_begins_anew_if_the_nodes_lost_the_refusal_of_its_first_attempt() {
    // After two refused ids, the coordinator generates one.
    for redraws in [0, 2] {
        let mut run = Run::new(cas());
        for _ in 0..redraws {
            let (_, attempt, _) = run.sent();
            run.answer(attempt, Status::Redraw);
        }
        let (_, attempt, first) = run.sent();
        assert_eq!(first.op_id.is_zero(), redraws > 0);
        run.answer(attempt, Status::NotApplied);
        let (_, attempt, anew) = run.sent();
        assert!(!anew.tried && (anew.op_id > first.op_id || anew.op_id.is_zero()));
        run.answer(attempt, Status::PreconditionFailed);
        assert_eq!(run.ending().status, Status::PreconditionFailed);
    }
}

#[test]
fn a_late_attempt_does_not_count() {
    let mut run = Run::new(cas());
    let (_, attempt, first) = run.sent();
    run.report(attempt, Event::Lost);
    let (_, attempt, second) = run.sent();
    run.answer(attempt, Status::Redraw);
    let (_, _, third) = run.sent();
    assert_eq!(third.op_id, first.op_id);
    assert!(
        third.tried && third.timeout_millis == second.timeout_millis,
        "not doubled"
    );
}

#[test]
fn what_was_not_sent_does_not_count() {
    let mut run = Run::new(put());
    for (expected, number) in [(A, 1), (B, 2), (C, 3)] {
        let (node, attempt, operation) = run.sent();
        assert_eq!((node, attempt, operation.tried), (expected, number, false));
        run.report(attempt, Event::NotSent);
    }
    let before = run.now;
    let (_, attempt, operation) = run.sent();
    assert!(
        run.now > before,
        "a pause after every node was asked in vain"
    );
    assert!(!operation.tried && operation.timeout_millis == 250);
    assert!(operation.op_id.wall() > Millis(START), "an id of now");
    run.report(attempt, Event::NotSent);
    loop {
        match run.poll() {
            Step::Send { attempt, .. } => run.report(attempt, Event::NotSent),
            Step::Wait(until) => run.now = until,
            Step::Done(outcome) => break assert_eq!(outcome.status, Status::Connect),
            Step::Refresh => panic!("nobody told of a newer topology"),
        }
    }
    assert_eq!(run.now, ms(5_000));
}

#[test]
fn a_connection_made_first_means_a_fresh_attempt_at_the_same_node() {
    let mut run = Run::new(put());
    let (_, attempt, first) = run.sent();
    run.now = ms(400);
    run.report(attempt, Event::Connected);
    // Without the report, polling this late would have counted the attempt.
    let (node, attempt, second) = run.sent();
    assert_eq!((node, attempt, second.tried), (A, 2, false));
    assert!(second.op_id > first.op_id && second.op_id.wall() == Millis(START + 400));
}

#[test]
fn unavailable_everywhere_is_told_at_once() {
    for status in [Status::Unavailable, Status::Suspect] {
        let mut run = Run::new(put());
        for event in [None, Some(Event::NotSent), Some(Event::NotSent)] {
            let (_, attempt, _) = run.sent();
            match event {
                None => run.answer(attempt, status),
                Some(event) => run.report(attempt, event),
            }
        }
        assert_eq!(run.ending().status, status);
        assert_eq!(run.now, Tick(0));
    }
}

#[test]
fn a_success_of_any_attempt_counts_and_nothing_else_of_earlier_ones() {
    for (action, status, taken) in [
        (cas(), Status::Ok, true),
        (cas(), Status::PreconditionFailed, false),
        (cas(), Status::NotFound, false),
        (cas(), Status::Timeout, false),
        (read(), Status::NotFound, true),
        (read(), Status::Timeout, false),
    ] {
        let mut run = Run::new(action);
        let (_, first, _) = run.sent();
        let (_, second, _) = run.sent();
        assert_eq!((first, second), (1, 2), "the first one's time is over");
        run.answer(first, status);
        run.answer(first, Status::Ok);
        assert_eq!(
            run.attempts.is_done(),
            taken,
            "{status} comes late, and only once"
        );
        run.answer(second, Status::NotFound);
        assert!(run.attempts.is_done());
    }
}

#[test]
fn reads_are_repeated_as_they_are() {
    let mut run = Run::new(read());
    for event in [Event::Lost, Event::NotSent, Event::Lost] {
        let (_, attempt, operation) = run.sent();
        assert_eq!((operation.op_id, operation.tried), (Stamp::ZERO, false));
        run.report(attempt, event);
    }
    let (_, attempt, _) = run.sent();
    run.answer(attempt, Status::NotFound);
    assert_eq!(run.ending().status, Status::NotFound);
}

#[test]
fn a_read_or_query_that_one_node_refuses_for_its_clock_goes_to_another() {
    let op_id = Stamp::new(Millis(START - 60_000), 0, 9);
    for mut run in [Run::new(read()), Run::with(Action::Outcome, op_id, 5_000)] {
        let (first, attempt, _) = run.sent();
        run.answer(attempt, Status::ClockSkew);
        assert_ne!(first, run.sent().0);
    }
}

#[test]
fn a_newer_topology_is_fetched_once_and_followed() {
    let mut run = Run::new(put());
    let (_, attempt, _) = run.sent();
    run.answer(attempt, Status::StaleEpoch);
    assert_eq!(run.poll(), Step::Refresh);
    assert_eq!(run.poll(), Step::Wait(ms(5_000)));
    run.attempts.refreshed(run.now, Epoch(4), vec![C]);
    let (node, _, operation) = run.sent();
    assert_eq!(
        (node, operation.epoch, operation.tried),
        (C, Epoch(4), false)
    );
}

#[test]
fn a_node_that_did_not_answer_is_passed_over() {
    let mut run = Run::new(put());
    run.session.unanswered(A, Tick(0));
    assert_eq!(run.sent().0, B);
}

#[test]
fn no_nodes_is_an_end() {
    let mut run = Run::new(put());
    run.attempts.nodes.clear();
    assert_eq!(run.ending().status, Status::Connect);
}

#[test]
fn one_request_finds_out_whether_a_node_answers_again() {
    let mut first = Run::new(put());
    first.session.unanswered(A, Tick(0));
    first.now = ms(600);
    let (node, attempt, _) = first.sent();
    assert_eq!(node, A);

    // Another one asks A only if it finds too few replicas elsewhere.
    let mut other = Run::new(put());
    (other.session, other.now) = (first.session.clone(), first.now);
    for expected in [B, C, A] {
        let (node, attempt, _) = other.sent();
        assert_eq!(node, expected);
        other.answer(attempt, Status::Unavailable);
    }

    first.report(attempt, Event::Connected);
    assert_eq!(first.sent().0, A, "it lives");
}

#[test]
fn a_skipped_attempt_does_not_make_its_node_silent() {
    let mut run = Run::new(put());
    let (node, attempt, _) = run.sent();
    run.attempts.skip(run.now, attempt);
    assert_eq!((node, run.sent().0, run.now), (A, B, Tick(0)));
    assert_eq!(run.attempts.node_of(attempt), None);
    assert!(!run.session.is_silent(A, run.now));
}
