//! Writes that a proxy sends twice.

use super::*;

#[test]
fn only_a_value_that_is_no_number_rules_out_an_increment() {
    for (stored, broken) in [("1", Some(Linearizable)), ("1 text", None)] {
        let put = Mutation::Put {
            value: stored.into(),
            attributes: Default::default(),
            ttl_millis: 0,
        };
        let increment = OpRecord {
            outcome: Outcome::of(Status::NotApplied),
            has_own_id: true,
            must_succeed: true,
            ..write(2, Level::Serial, Vec::new(), Mutation::increment(1))
        };
        check(
            &facts(vec![write(1, Level::Serial, Vec::new(), put), increment]),
            broken,
        );
    }
}

#[test]
fn a_plain_write_with_a_higher_id_excuses_no_doubt() {
    let overtaken = OpRecord {
        outcome: Outcome::of(Status::OutcomeUnknown),
        op_id: version(1),
        has_own_id: true,
        must_succeed: true,
        ..write(3, Level::Serial, vec![Condition::Present], value(3, 0))
    };
    check(
        &facts(vec![put(2, Level::Quorum), overtaken]),
        Some(Succeeds),
    );
}

/// Returns a put at this second, whose id has another time.
fn put_with_id(second: u64, id: u64, level: Level, message: &str) -> OpRecord {
    OpRecord {
        op_id: version(id),
        outcome: Outcome {
            version: version(id),
            ..Outcome::because(Status::Ok, message)
        },
        ..put(second, level)
    }
}

#[test]
fn only_a_slow_write_that_says_so_may_lose_to_an_earlier_one() {
    let told = dunlin_protocol::phrase::SUPERSEDED;
    for (earlier_id, later_id, message, right_clocks, broken) in [
        (5, 4, "", (0, 0), Some(LaterWins)),
        (5, 4, told, (0, 0), None),
        (5, 4, "", (-1_000, 1_000), None),
        (8, 7, told, (0, 0), Some(LaterWins)),
    ] {
        let mut facts = facts(vec![
            put_with_id(5, earlier_id, Level::Quorum, ""),
            put_with_id(7, later_id, Level::Quorum, message),
        ]);
        facts.right_clocks = right_clocks;
        check(&facts, broken);
    }
}

#[test]
fn an_id_error_excuses_a_superseded_write_only_if_it_explains_the_order() {
    let told = dunlin_protocol::phrase::SUPERSEDED;
    for (id_error, id, message, broken) in [
        (-3_000, 9, told, None),
        (-3_000, 9, "", Some(LaterWins)),
        (-3_000, 8, told, Some(LaterWins)),
        (-400, 9, told, Some(LaterWins)),
    ] {
        let later = OpRecord {
            id_error,
            op_id: version(id),
            ..put_with_id(7, 9, Level::Quorum, message)
        };
        let ops = vec![put_with_id(5, 10, Level::Quorum, ""), later];
        check(&facts(ops), broken);
    }
}

#[test]
fn only_half_of_the_clocks_excuse_a_future_write_below_a_quorum() {
    for (fewest_clocks, broken) in [(3, Some(LaterWins)), (2, None)] {
        let ops = vec![put_with_id(5, 600, Level::One, ""), put(7, Level::Quorum)];
        let mut facts = facts(ops);
        facts.keys[0].calms.push((at(700), head(600, false)));
        (facts.wrong_clocks, facts.fewest_clocks) = (vec![(1, at(0)..at(6))], fewest_clocks);
        check(&facts, broken);
    }
}

#[test]
fn a_late_copy_must_not_follow_a_later_write() {
    let copied = OpRecord {
        first_success: Some(at(2)),
        returned: at(8),
        ..put(1, Level::One)
    };
    let mut seen = read(9, Some(1));
    seen.outcome.version = version(7);
    let ops = vec![copied, put(4, Level::Serial), seen];
    check(&facts(ops), Some(LaterWins));
}

#[test]
fn a_copy_is_applied_anew_only_after_a_loss_of_the_first() {
    for (has_quorum, fresh, kept, is_legal) in [
        (true, 0, 0, true),
        (true, 0, 4, false),
        (true, 3, 0, false),
        (false, 0, 0, false),
    ] {
        let mut copied = put(1, Level::Serial);
        (copied.first_success, copied.returned) = (Some(at(2)), at(22));
        (copied.op_id, copied.outcome.version) = (version(1), version(21));
        let mut facts = facts(vec![copied, put(4, Level::Serial)]);
        let mut loss = super::loss(has_quorum, fresh);
        loss.regions.insert("eu".to_owned());
        loss.kept.push(version(kept));
        facts.keys[0].losses.push(loss);
        let found = Findings::of(&facts).violations;
        let is_caught = found.iter().any(|it| LaterWins.is_broken_in(&it.what));
        assert_eq!(is_caught, !is_legal, "{has_quorum} {fresh} {kept}");
    }
}

#[test]
fn only_an_earlier_query_of_the_library_explains_an_unknown_outcome() {
    let failed = "the query of its outcome ended with READ_TIMEOUT";
    for (why, time, rival, is_legal) in [
        (failed, 1, 6, true),
        (failed, 1, 4, false),
        (failed, 9, 6, false),
        ("", 1, 6, false),
    ] {
        let (mut doubted, mut unknown) = (put(time, Level::Quorum), put(5, Level::Quorum));
        (doubted.outcome, doubted.must_succeed) = (Outcome::because(Status::Timeout, why), false);
        (unknown.outcome, unknown.must_succeed) = (Outcome::of(Status::OutcomeUnknown), true);
        unknown.op_id = version(5);
        let other = put_with_id(4, rival, Level::Quorum, "");
        let found = Findings::of(&facts(vec![doubted, other, unknown])).violations;
        let is_caught = found.iter().any(|it| Succeeds.is_broken_in(&it.what));
        assert_eq!(is_caught, !is_legal, "{why} {time} {rival}");
    }
}

#[test]
fn a_session_keeps_what_a_failed_condition_has_seen() {
    for (session, broken) in [(1, Some(SessionsHold)), (2, None)] {
        let mut failed = write(5, Level::Serial, vec![Condition::Present], value(5, 0));
        (failed.session, failed.outcome) = (Some(1), Outcome::of(Status::PreconditionFailed));
        let mut stale = read(7, Some(1));
        stale.intent.level = dunlin_protocol::Consistency::Session;
        (stale.session, stale.is_at_quorum) = (Some(session), false);
        let delete = write(3, Level::Serial, Vec::new(), Mutation::Delete);
        let ops = vec![put(1, Level::Serial), delete, failed, stale];
        check(&facts(ops), broken);
    }
}
