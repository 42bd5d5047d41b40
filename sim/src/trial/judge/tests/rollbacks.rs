//! Outcome queries and retries across a rollback of all disks.

use super::*;

#[test]
fn a_rollback_lets_only_a_retry_apply_a_write_that_was_refused_after_the_snapshot() {
    let mut refused = write(5, Level::Serial, vec![Condition::Absent], Mutation::Delete);
    refused.outcome = Outcome::of(Status::PreconditionFailed);
    for (is_repeated, snapshot, is_legal) in [(true, 2, true), (false, 2, false), (true, 7, false)]
    {
        refused.asked = Some(Asked {
            since: at(8),
            returned: at(25),
            outcome: Outcome::of(Status::Ok),
            must_succeed: false,
            is_repeated,
        });
        let mut facts = facts(vec![put(3, Level::Serial), refused.clone()]);
        facts.keys[0].losses.push(loss(true, snapshot));
        let found = Findings::of(&facts).violations;
        let is_broken = found.iter().any(|it| OutcomesHold.is_broken_in(&it.what));
        assert_eq!(!is_broken, is_legal, "{found:#?}");
    }
}

#[test]
fn a_refused_write_succeeds_later_only_if_it_is_sent_again_after_a_rollback() {
    for (snapshot, is_repeated, told, is_legal) in [
        (4, true, 24, true),
        (6, true, 24, false),
        (4, false, 24, false),
        (4, true, 23, false),
    ] {
        let refused = OpRecord {
            outcome: Outcome::of(Status::PreconditionFailed),
            asked: Some(Asked {
                since: at(8),
                returned: at(25),
                outcome: Outcome {
                    version: version(told),
                    ..Outcome::of(Status::Ok)
                },
                must_succeed: false,
                is_repeated,
            }),
            ..put(5, Level::Serial)
        };
        let mut ops = vec![refused, read(30, Some(5))];
        ops[1].outcome.version = version(24);
        let mut facts = facts(ops);
        facts.keys[0].losses.push(loss(true, snapshot));
        let found = Findings::of(&facts).violations;
        let is_caught = found.iter().any(|it| RefusalsHold.is_broken_in(&it.what));
        assert_eq!(is_caught, !is_legal, "{snapshot} {is_repeated} {told}");
    }
}

#[test]
fn a_write_that_was_in_flight_during_a_rollback_takes_effect_once_after_it() {
    for (invoked, is_repeated, told, is_legal) in [
        (5, true, 26, true),
        (5, false, 26, false),
        (5, true, 5, false),
        (21, true, 26, false),
    ] {
        let repeated = OpRecord {
            invoked: at(invoked),
            returned: at(22),
            asked: Some(Asked {
                since: at(22),
                returned: at(28),
                outcome: Outcome {
                    version: version(told),
                    ..Outcome::of(Status::Ok)
                },
                must_succeed: false,
                is_repeated,
            }),
            ..put(5, Level::Serial)
        };
        let mut ops = vec![repeated, put(24, Level::Serial), read(30, Some(5))];
        ops[2].outcome.version = version(26);
        let mut facts = facts(ops);
        facts.keys[0].losses.push(loss(true, 4));
        let found = Findings::of(&facts).violations;
        let is_caught = found.iter().any(|it| Linearizable.is_broken_in(&it.what));
        assert_eq!(is_caught, !is_legal, "{invoked} {is_repeated} {told}");
    }
}
