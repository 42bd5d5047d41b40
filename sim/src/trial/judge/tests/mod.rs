//! Doctored facts. Each excuse holds only with the fact that it rests on.

mod duplicates;
mod majorities;
mod rollbacks;
mod unsynced;

use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::register::View as Register;
use dunlin_protocol::{
    Action, Condition, Consistency, Content, Epoch, Key, Level, Mutation, NodeId, Outcome,
    RecordHead, Replicas, Stamp, Status, Tick,
};

use super::Findings;
use crate::machine::clock::EPOCH;
use crate::trial::invariant::Invariant::{self, *};
use crate::trial::journal::facts::{Facts, Grant, KeyFacts, Loss, Move, View};
use crate::trial::journal::op_record::{Asked, Intent, OpRecord};
use crate::trial::plan::keys::{Subject, Usage};

fn at(second: u64) -> Tick {
    Tick(0) + Duration::from_secs(second)
}

fn version(second: u64) -> Stamp {
    Stamp::new(EPOCH + Duration::from_secs(second), 0, 1)
}

fn head(second: u64, tombstone: bool) -> RecordHead {
    RecordHead {
        stamp: version(second),
        version: version(second),
        tombstone,
        ..Register::absent().record.head
    }
}

fn op(second: u64, level: Level, action: Action, outcome: Outcome) -> OpRecord {
    let intent = Intent {
        key: 0,
        level: level.into(),
        action,
    };
    let op = OpRecord::new(intent, (at(second), Tick(at(second).0 + 9)), outcome);
    OpRecord {
        session: Some(0),
        op_id: version(second),
        is_at_quorum: level != Level::One,
        ..op
    }
}

fn write(second: u64, level: Level, conditions: Vec<Condition>, mutation: Mutation) -> OpRecord {
    let outcome = Outcome {
        version: version(second),
        ..Outcome::of(Status::Ok)
    };
    op(
        second,
        level,
        Action::Write {
            conditions,
            mutation,
        },
        outcome,
    )
}

fn value(second: u64, ttl_millis: u64) -> Mutation {
    Mutation::Put {
        value: second.to_string().into(),
        attributes: Default::default(),
        ttl_millis,
    }
}

/// A put whose value and version are its time.
fn put(second: u64, level: Level) -> OpRecord {
    write(second, level, Vec::new(), value(second, 0))
}

/// A quorum read that finds the put of this time, or no record at all.
fn read(second: u64, found: Option<u64>) -> OpRecord {
    let outcome = found.map_or(Outcome::of(Status::NotFound), |it| Outcome {
        version: version(it),
        content: Some(Content::value(it.to_string())),
        ..Outcome::of(Status::Ok)
    });
    op(second, Level::Quorum, Action::Read { value: true }, outcome)
}

fn facts(ops: Vec<OpRecord>) -> Facts {
    let name = Key::new("k").unwrap();
    let key = KeyFacts::new(Subject {
        space: 0,
        is_off: false,
        name,
        prefix: Bytes::new(),
        usage: Usage::Loose,
    });
    Facts {
        keys: vec![KeyFacts { ops, ..key }],
        op_lifetime: Duration::from_secs(60),
        ..Facts::default()
    }
}

#[track_caller]
fn check(facts: &Facts, broken: Option<Invariant>) {
    let found = Findings::of(facts).violations;
    match broken {
        Some(invariant) => assert!(
            found.iter().any(|it| invariant.is_broken_in(&it.what)),
            "{found:#?}"
        ),
        None => assert_eq!(found, []),
    }
}

fn loss(has_quorum: bool, fresh: u64) -> Loss {
    Loss {
        time: at(10)..at(20),
        has_quorum,
        fresh: at(fresh),
        ..Loss::default()
    }
}

#[test]
fn a_loss_takes_only_what_its_command_did_not_vouch_for() {
    let mut facts = facts(vec![
        put(1, Level::Serial),
        put(5, Level::Serial),
        read(30, Some(1)),
    ]);
    check(&facts, Some(Linearizable));
    for (loss, broken) in [
        (loss(true, 4), None),
        (loss(true, 6), Some(WritesLast)),
        (loss(false, 0), Some(Linearizable)),
    ] {
        facts.keys[0].losses = vec![loss];
        check(&facts, broken);
    }
}

#[test]
fn a_spared_region_keeps_a_write_unless_it_moved_before_the_last_accident() {
    let mut written = put(12, Level::Quorum);
    written.intent.level = Consistency::EachQuorum;
    let mut facts = facts(vec![written, read(30, None)]);
    let key = &mut facts.keys[0];
    key.losses = vec![Loss {
        spares_a_region: true,
        ..loss(true, 0)
    }];
    key.moves = vec![Move {
        at: at(14),
        step: None,
    }];
    key.calms = vec![(at(25), Register::absent().record.head)];
    for (last, broken) in [(13, Some(WritesLast)), (15, None), (21, Some(WritesLast))] {
        facts.accidents = vec![at(10), at(last)];
        check(&facts, broken);
    }
}

#[test]
fn a_value_outlives_its_ttl_only_if_the_cluster_resumed_from_before_its_expiry() {
    let written = write(5, Level::Quorum, Vec::new(), value(5, 3_000));
    let mut facts = facts(vec![written, read(100, Some(5))]);
    facts.misled_at = Some(at(99));
    for (misled_to, broken) in [(7, None), (20, Some(ExpiresOnTime))] {
        facts.misled_to = Some(at(misled_to));
        check(&facts, broken);
    }
}

#[test]
fn the_history_continues_after_a_loss() {
    let create = |second| {
        write(
            second,
            Level::Serial,
            vec![Condition::Absent],
            value(second, 0),
        )
    };
    let mut facts = facts(vec![create(1), create(21), read(22, Some(21))]);
    facts.keys[0].losses.push(loss(true, 0));
    check(&facts, None);
    facts.keys[0].ops.push(create(23));
    check(&facts, Some(Linearizable));
}

#[test]
fn a_tombstone_is_gone_only_if_it_was_collected() {
    let delete = write(2, Level::Quorum, Vec::new(), Mutation::Delete);
    let mut facts = facts(vec![put(1, Level::Quorum), delete, read(90_000, None)]);
    check(&facts, Some(StaysDeleted));
    facts.keys[0].collections.push((at(500), head(2, true)));
    check(&facts, None);
    facts.keys[0].collections.push((at(600), head(1, false)));
    check(&facts, Some(ExpiresOnTime));
}

#[test]
fn a_weak_write_goes_only_with_a_replica_of_its_own_key() {
    for (level, broken) in [(Level::One, None), (Level::Quorum, Some(WritesLast))] {
        let mut facts = facts(vec![put(1, Level::Quorum), put(2, level)]);
        facts.keys[0].calms.push((at(9), head(1, false)));
        check(&facts, Some(WritesLast));
        facts.keys[0].moves.push(Move {
            at: at(3),
            step: None,
        });
        check(&facts, broken);
    }
}

#[test]
fn not_applied_needs_an_own_id_and_a_false_condition() {
    for (condition, has_own_id, broken) in [
        (Condition::Absent, true, None),
        (Condition::Absent, false, Some(Succeeds)),
        (Condition::Present, true, Some(Linearizable)),
    ] {
        let refused = OpRecord {
            has_own_id,
            must_succeed: true,
            outcome: Outcome::of(Status::NotApplied),
            ..write(2, Level::Serial, vec![condition], value(2, 0))
        };
        check(&facts(vec![put(1, Level::Serial), refused]), broken);
    }
}

#[test]
fn a_value_expires_by_the_time_that_the_cluster_had() {
    let mut facts = facts(vec![
        write(1, Level::Quorum, Vec::new(), value(1, 2_000)),
        read(6, Some(1)),
    ]);
    check(&facts, Some(ExpiresOnTime));
    facts.lag = Duration::from_secs(3);
    check(&facts, None);
}

#[test]
fn a_watch_must_advance_and_forget_what_was_undone() {
    let mut facts = facts(vec![
        put(1, Level::Quorum),
        put(2, Level::Quorum),
        put(5, Level::Quorum),
        read(31, Some(2)),
    ]);
    facts.keys[0].losses.push(loss(true, 3));
    facts.keys[0].calms.push((at(30), head(2, false)));
    for (shown, broken) in [
        (1, Some(ReadersFollow)),
        (2, None),
        (5, Some(ReadersFollow)),
    ] {
        facts.keys[0].views = vec![View {
            vouched: at(32),
            at: at(33),
            restored: None,
            version: Some(version(shown)),
            value: None,
            is_final: true,
        }];
        check(&facts, broken);
    }
}

#[test]
fn half_of_the_replicas_do_not_become_all() {
    let (mut facts, replicas) = (facts(Vec::new()), |count| {
        Replicas::founded(Epoch(1), (1..=count).map(NodeId))
    });
    for (left, broken) in [(5, None), (3, Some(QuorumsMeet))] {
        facts.keys[0].moves = vec![Move {
            at: at(15),
            step: Some([replicas(6), replicas(left)]),
        }];
        check(&facts, broken);
    }
}

#[test]
fn a_lock_has_two_holders_only_across_a_loss() {
    let mut facts = facts(Vec::new());
    facts.keys[0].losses.push(loss(true, 0));
    for (rival, broken) in [(9, None), (21, Some(LocksExclude))] {
        facts.keys[0].grants = vec![Grant {
            asked: at(22),
            at: at(23),
            token: version(22),
            rival: Some(at(rival)),
        }];
        check(&facts, broken);
    }
}

#[test]
fn an_incremented_value_expires_only_if_it_had_a_ttl() {
    for (ttl, broken) in [(2_000, None), (0, Some(Linearizable))] {
        let mut sum = write(2, Level::Serial, Vec::new(), Mutation::increment(1));
        sum.outcome.number = Some(2);
        let ended = Outcome {
            version: version(2),
            ..Outcome::of(Status::NotFound)
        };
        let ended = op(9, Level::One, Action::Read { value: true }, ended);
        check(
            &facts(vec![
                write(1, Level::Serial, Vec::new(), value(1, ttl)),
                sum,
                ended,
            ]),
            broken,
        );
    }
}

#[test]
fn a_fresh_stamp_on_an_old_version_hides_no_loss() {
    let mut facts = facts(vec![put(1, Level::Serial), put(5, Level::Serial)]);
    facts.keys[0].calms.push((
        at(30),
        RecordHead {
            stamp: version(25),
            ..head(1, false)
        },
    ));
    check(&facts, Some(WritesLast));
    facts.keys[0].losses.push(loss(true, 4));
    facts.keys[0].ops.push(read(31, Some(1)));
    check(&facts, None);
}

#[test]
fn a_scan_may_miss_only_a_key_that_has_ended() {
    for (is_tombstone, broken) in [(true, None), (false, Some(WritesLast))] {
        let scan = OpRecord {
            session: None,
            ..read(31, None)
        };
        let mut facts = facts(vec![
            write(1, Level::Serial, Vec::new(), value(1, 9)),
            put(5, Level::Serial),
            scan,
        ]);
        facts.keys[0].losses.push(loss(true, 4));
        facts.keys[0].calms.push((at(30), head(25, is_tombstone)));
        check(&facts, broken);
    }
}

#[test]
fn only_a_write_that_a_snapshot_has_caught_halfway_may_resurface() {
    for (taken, broken) in [(6, None), (4, Some(Linearizable))] {
        let slow = OpRecord {
            returned: at(7),
            ..put(5, Level::Serial)
        };
        let mut facts = facts(vec![
            put(1, Level::Serial),
            slow,
            read(21, Some(1)),
            read(22, Some(5)),
        ]);
        facts.keys[0].losses.push(loss(true, taken));
        check(&facts, broken);
    }
}

#[test]
fn a_write_that_a_survivor_holds_is_not_lost() {
    for (kept, broken) in [(1, None), (5, Some(WritesLast))] {
        let mut facts = facts(vec![put(1, Level::Serial), put(5, Level::Serial)]);
        facts.keys[0].losses.push(Loss {
            kept: vec![version(kept)],
            ..loss(true, 0)
        });
        facts.keys[0].calms.push((at(30), head(1, false)));
        check(&facts, broken);
    }
}

#[test]
fn a_refused_write_returns_only_after_a_retry_and_if_its_key_was_named() {
    for (may_be_retried, is_undecided) in [(false, true), (true, false), (true, true)] {
        let refused = OpRecord {
            outcome: Outcome::of(Status::PreconditionFailed),
            may_be_retried,
            ..write(5, Level::Serial, vec![Condition::Absent], value(5, 0))
        };
        let mut facts = facts(vec![put(1, Level::Serial), refused, read(30, Some(5))]);
        facts.keys[0].losses.push(Loss {
            is_undecided,
            regions: [String::new()].into(),
            ..loss(true, 0)
        });
        let found = Findings::of(&facts).violations;
        let is_caught = found.iter().any(|it| RefusalsHold.is_broken_in(&it.what));
        assert_eq!(is_caught, !(may_be_retried && is_undecided));
    }
}

#[test]
fn only_a_weak_read_may_show_a_plain_write_that_was_in_doubt_and_is_ruled_out() {
    for (told, since, is_at_quorum, is_legal) in [
        (Status::Timeout, 40, false, true),
        (Status::UnknownKeyspace, 25, false, true),
        (Status::UnknownKeyspace, 40, false, false),
        (Status::Timeout, 40, true, false),
    ] {
        let asked = Asked {
            since: at(since),
            returned: at(41),
            outcome: Outcome::of(Status::NotApplied),
            must_succeed: false,
            is_repeated: false,
        };
        let mut ops = vec![put(25, Level::Quorum), read(30, Some(25))];
        (ops[0].outcome, ops[0].asked) = (Outcome::of(told), Some(asked));
        ops[1].is_at_quorum = is_at_quorum;
        let mut facts = facts(ops);
        facts.keys[0].losses.push(loss(true, 0));
        let found = Findings::of(&facts).violations;
        let is_caught = found.iter().any(|it| RefusalsHold.is_broken_in(&it.what));
        assert_eq!(is_caught, !is_legal, "{told:?} {since}");
    }
}

#[test]
fn a_repeated_write_takes_effect_anew_only_if_a_rollback_may_have_undone_it() {
    for (snapshot, told, is_legal) in [
        (4, Status::Ok, true),
        (6, Status::Ok, false),
        (4, Status::NotApplied, false),
    ] {
        let mut ops = vec![put(5, Level::Serial), put(21, Level::Serial)];
        ops.push(read(30, Some(5)));
        ops[2].outcome.version = version(24);
        ops[0].asked = Some(Asked {
            since: at(8),
            returned: at(25),
            outcome: Outcome::of(told),
            must_succeed: false,
            is_repeated: true,
        });
        let mut facts = facts(ops);
        facts.keys[0].losses.push(loss(true, snapshot));
        let found = Findings::of(&facts).violations;
        let is_caught = found.iter().any(|it| Linearizable.is_broken_in(&it.what));
        assert_eq!(is_caught, !is_legal, "{snapshot} {told:?}");
    }
}

#[test]
fn a_backup_has_no_invented_value_and_no_gap_after_a_delete_in_doubt() {
    let delete = OpRecord {
        outcome: Outcome::of(Status::Timeout),
        ..write(1, Level::One, Vec::new(), Mutation::Delete)
    };
    let mut facts = facts(vec![delete, put(2, Level::Quorum)]);
    for (value, broken) in [
        (Some(2), None),
        (Some(3), Some(ReadersFollow)),
        (None, Some(ReadersFollow)),
    ] {
        facts.keys[0].views = vec![View {
            vouched: at(5),
            at: at(6),
            restored: Some(at(7)..at(8)),
            version: None,
            value,
            is_final: false,
        }];
        check(&facts, broken);
    }
}

#[test]
fn a_backup_has_an_old_value_only_if_an_increment_has_repeated_it() {
    for (sum, broken) in [(1, None), (2, Some(ReadersFollow))] {
        let delete = write(2, Level::Serial, Vec::new(), Mutation::Delete);
        let mut increment = write(3, Level::Serial, Vec::new(), Mutation::increment(sum));
        increment.outcome.number = Some(sum);
        let mut facts = facts(vec![put(1, Level::Serial), delete, increment]);
        facts.keys[0].views = vec![View {
            vouched: at(5),
            at: at(6),
            restored: Some(at(7)..at(8)),
            version: None,
            value: Some(1),
            is_final: false,
        }];
        check(&facts, broken);
    }
}

#[test]
fn an_id_is_ahead_only_while_a_pause_keeps_the_time_behind() {
    for (second, lag, broken) in [
        (21, 15, None),
        (21, 0, Some(Succeeds)),
        (30, 15, Some(Succeeds)),
    ] {
        let asked = Asked {
            since: at(second),
            returned: at(second),
            outcome: Outcome::of(Status::ClockSkew),
            must_succeed: true,
            is_repeated: false,
        };
        let mut facts = facts(vec![OpRecord {
            outcome: Outcome::of(Status::Timeout),
            asked: Some(asked),
            ..put(18, Level::Serial)
        }]);
        facts.freezes.push((1, at(5)..at(20)));
        facts.lag = Duration::from_secs(lag);
        check(&facts, broken);
    }
}

#[test]
fn pauses_add_up_only_if_the_clocks_were_not_corrected_between_them() {
    for (node, second, broken) in [
        (1, 22, None),
        (1, 24, Some(Succeeds)),
        (2, 22, Some(Succeeds)),
    ] {
        let asked = Asked {
            since: at(27),
            returned: at(27),
            outcome: Outcome::of(Status::ClockSkew),
            must_succeed: true,
            is_repeated: false,
        };
        let mut facts = facts(vec![OpRecord {
            outcome: Outcome::of(Status::Timeout),
            asked: Some(asked),
            ..put(18, Level::Serial)
        }]);
        facts.freezes = vec![(1, at(5)..at(20)), (node, at(second)..at(26))];
        facts.lag = Duration::from_secs(19);
        check(&facts, broken);
    }
}

#[test]
fn a_backup_shows_a_delete_in_doubt_only_until_the_replicas_agree_on_a_value() {
    let delete = OpRecord {
        outcome: Outcome::of(Status::Timeout),
        ..write(2, Level::Serial, Vec::new(), Mutation::Delete)
    };
    let mut facts = facts(vec![put(1, Level::Serial), delete, put(7, Level::Serial)]);
    facts.keys[0].calms.push((at(10), head(7, false)));
    for (taken, broken) in [(5, None), (15, Some(ReadersFollow))] {
        facts.keys[0].views = vec![View {
            vouched: at(taken),
            at: at(taken + 1),
            restored: Some(at(20)..at(21)),
            version: None,
            value: None,
            is_final: false,
        }];
        check(&facts, broken);
    }
}

#[test]
fn a_retry_may_time_out_only_if_its_id_expires_meanwhile() {
    for (second, broken) in [(50, Some(Succeeds)), (60, None), (70, Some(Succeeds))] {
        let asked = Asked {
            since: at(second),
            returned: at(second + 3),
            outcome: Outcome::of(Status::Timeout),
            must_succeed: true,
            is_repeated: false,
        };
        let write = OpRecord {
            outcome: Outcome::of(Status::Timeout),
            asked: Some(asked),
            ..put(1, Level::All)
        };
        check(&facts(vec![write]), broken);
    }
}
