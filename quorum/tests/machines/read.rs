//! Single reads: what they send and how they end.

use dunlin_protocol::register::{RegisterRequest, Want};
use dunlin_protocol::{
    Answer, Ballot, Content, Failure, Level, Millis, Quorums, Record, RecordHead, Status, Tick,
};
use dunlin_quorum::{Read, ReadEffect, ReadEnding, Target};

use crate::cluster::{Cluster, DEADLINE, SPECULATE_AFTER, of, record, refused, stamp, timed_out};
use crate::run::{
    ALL, NotSent, Refuse, Run, ServeThenHang, ServeThenLose, accept, commit, prepare,
    serial_record, write,
};

#[test]
fn equal_replicas_answer_at_once() {
    let cluster = || Cluster::after(3, &[(ALL, write(5))]);
    Run::new(cluster(), "one", true).check_found(&[(0, "value")], stamp(5), Ballot::ZERO);
    Run::new(cluster(), "quorum", true).check_found(
        &[(0, "value"), (1, "head")],
        stamp(5),
        Ballot::ZERO,
    );
    Run::new(cluster(), "all", true).check_found(
        &[(0, "value"), (1, "head"), (2, "head")],
        stamp(5),
        Ballot::ZERO,
    );
    let run = Run::new(Cluster::new(3), "quorum", true).run();
    assert_eq!(run.sent, [(0, "value"), (1, "head")]);
    assert!(
        matches!(run.ending, Some(ReadEnding::Found { record, .. }) if record.head == RecordHead::ABSENT)
    );
}

#[test]
fn a_read_without_the_value_asks_for_heads_only() {
    let run = Run::new(Cluster::after(3, &[(ALL, write(5))]), "quorum", false).run();
    assert_eq!(run.sent, [(0, "head"), (1, "head")]);
    assert!(
        matches!(run.ending, Some(ReadEnding::Found { record, .. }) if record.content.is_none())
    );
}

#[test]
fn replicas_that_differ_are_made_equal_before_the_answer() {
    let run = Run::new(
        Cluster::after(3, &[(ALL, write(5)), (&[0], write(6))]),
        "quorum",
        true,
    )
    .check_found(
        &[
            (0, "value"),
            (1, "head"),
            (0, "write"),
            (1, "write"),
            (2, "write"),
        ],
        stamp(6),
        Ballot::ZERO,
    );
    assert!((0..3).all(|r| run.cluster.registers[r].head().stamp == stamp(6)));
    // If the nearest replica holds the older value, the newer one has to be fetched first.
    Run::new(
        Cluster::after(3, &[(ALL, write(5)), (&[1], write(6))]),
        "quorum",
        true,
    )
    .check_found(
        &[
            (0, "value"),
            (1, "head"),
            (1, "value"),
            (0, "write"),
            (1, "write"),
            (2, "write"),
        ],
        stamp(6),
        Ballot::ZERO,
    );
}

#[test]
fn a_write_back_counts_newer_stamps_except_at_serial() {
    // 7 reaches a quorum before the write-back of 6.
    let history: &[(&[usize], RegisterRequest)] = &[(ALL, write(5)), (&[0], write(6))];
    let once = [
        (0, "value"),
        (1, "head"),
        (0, "write"),
        (1, "write"),
        (2, "write"),
    ];
    Run::new(Cluster::after(3, history), "quorum", true)
        .meanwhile(2, &[(&[1, 2], write(7))])
        .check_found(&once, stamp(6), Ballot::ZERO);
    Run::new(Cluster::after(3, history), "serial", true)
        .meanwhile(2, &[(&[1, 2], write(7))])
        .check_found(
            &[
                (0, "value"),
                (1, "head"),
                (0, "write"),
                (1, "write"),
                (2, "write"),
                (0, "value"),
                (1, "value"),
                (0, "write"),
                (1, "write"),
                (2, "write"),
            ],
            stamp(7),
            Ballot::ZERO,
        );
    // The key turns serial in between, without any proposal yet.
    Run::new(Cluster::after(3, history), "quorum", true)
        .meanwhile(2, &[(&[1, 2], prepare(9))])
        .check(
            &[
                (0, "value"),
                (1, "head"),
                (0, "write"),
                (1, "write"),
                (2, "write"),
                (0, "value"),
                (1, "value"),
            ],
            ReadEnding::GoSerial,
        );
    // Lost replicas are no reason to ask a proposer.
    Run::new(Cluster::after(3, history), "quorum", true)
        .does(&[(1, ServeThenLose(1)), (2, Refuse(Status::DiskFull))])
        .check(
            &[
                (0, "value"),
                (1, "head"),
                (0, "write"),
                (1, "write"),
                (2, "write"),
                (0, "value"),
                (1, "value"),
                (2, "value"),
            ],
            ReadEnding::Failed(refused(Status::DiskFull, 2, 1, false)),
        );
}

#[test]
fn serial_keys() {
    let chosen: &[(&[usize], RegisterRequest)] =
        &[(ALL, write(5)), (ALL, prepare(7)), (&[0, 1], accept(7, 8))];
    // A quorum accepted the record, so it is chosen, though no replica has committed it.
    Run::new(Cluster::after(3, chosen), "quorum", true).check_found(
        &[(0, "value"), (1, "head")],
        stamp(8),
        stamp(7),
    );
    // Only one of two replicas shows it, twice. Only a proposer can tell.
    Run::new(Cluster::after(3, chosen), "serial", true)
        .does(&[(0, NotSent)])
        .check(
            &[
                (0, "value"),
                (1, "head"),
                (2, "value"),
                (0, "value"),
                (1, "head"),
                (2, "value"),
            ],
            ReadEnding::GoSerial,
        );
}

#[test]
fn a_read_below_a_quorum_never_answers_a_pending() {
    let pending: &[(&[usize], RegisterRequest)] =
        &[(ALL, write(5)), (ALL, prepare(7)), (&[0], accept(7, 8))];
    Run::new(Cluster::after(3, pending), "one", true).check_found(
        &[(0, "value")],
        stamp(5),
        Ballot::ZERO,
    );
    let five = |committed: &[usize]| {
        let all: &[usize] = &[0, 1, 2, 3, 4];
        Cluster::after(
            5,
            &[
                (all, write(5)),
                (all, prepare(7)),
                (&[0, 1], accept(7, 8)),
                (committed, commit(7, 8)),
            ],
        )
    };
    Run::new(five(&[]), "two", true).check_found(
        &[(0, "value"), (1, "head")],
        stamp(5),
        Ballot::ZERO,
    );
    Run::new(five(&[0]), "two", true).check_found(
        &[(0, "value"), (1, "head"), (0, "all"), (1, "install")],
        stamp(8),
        stamp(7),
    );
}

#[test]
fn a_read_below_a_quorum_answers_the_newest_record_and_repairs() {
    let all: &[usize] = &[0, 1, 2, 3, 4];
    let cluster = || Cluster::after(5, &[(all, write(5)), (&[1], write(6))]);
    let sent = [(0, "value"), (1, "head"), (1, "value"), (0, "install")];
    let run = Run::new(cluster(), "two", true).check_found(&sent, stamp(6), Ballot::ZERO);
    assert_eq!(run.cluster.registers[0].head().stamp, stamp(6));
    assert_eq!(run.cluster.registers[2].head().stamp, stamp(5));
    // The holder of the newest record fails before it sends the value. Another replica answers, and
    // the newest of the remaining records will do.
    Run::new(cluster(), "two", true)
        .does(&[(1, ServeThenLose(1))])
        .check_found(
            &[(0, "value"), (1, "head"), (1, "value"), (2, "value")],
            stamp(5),
            Ballot::ZERO,
        );
}

#[test]
fn a_stale_replica_of_a_serial_key_is_repaired_after_the_answer() {
    let history: &[(&[usize], RegisterRequest)] = &[
        (ALL, write(5)),
        (&[1, 2], prepare(7)),
        (&[1, 2], commit(7, 8)),
    ];
    let run = Run::new(Cluster::after(3, history), "quorum", true).check_found(
        &[
            (0, "value"),
            (1, "head"),
            (1, "value"),
            (1, "all"),
            (0, "install"),
        ],
        stamp(8),
        stamp(7),
    );
    assert_eq!(
        (
            run.cluster.registers[0].ballot,
            run.cluster.registers[0].head().stamp
        ),
        (stamp(7), stamp(8))
    );
    // The repaired replica holds the lineage, too.
    let stored = run.cluster.view(0, Want::ALL).record.to_record();
    assert_eq!(stored, Some(serial_record(8)));
}

#[test]
fn replicas_that_fail_or_hang_are_replaced() {
    let cluster = || Cluster::after(3, &[(ALL, write(5))]);
    Run::new(cluster(), "one", true)
        .does(&[(0, NotSent), (1, Refuse(Status::Suspect))])
        .check_found(
            &[(0, "value"), (1, "value"), (2, "value")],
            stamp(5),
            Ballot::ZERO,
        );
    Run::new(cluster(), "quorum", true)
        .does(&[(1, NotSent)])
        .check_found(
            &[(0, "value"), (1, "head"), (2, "head")],
            stamp(5),
            Ballot::ZERO,
        );
    // The replica asked for the value hangs, so the next one is asked for the value, too.
    Run::new(cluster(), "quorum", true)
        .does(&[(0, ServeThenHang(0))])
        .check_found(
            &[(0, "value"), (1, "head"), (2, "value")],
            stamp(5),
            Ballot::ZERO,
        );
    Run::new(cluster(), "quorum", true)
        .does(&[(1, ServeThenHang(0))])
        .check_found(
            &[(0, "value"), (1, "head"), (2, "head")],
            stamp(5),
            Ballot::ZERO,
        );
    Run::new(cluster(), "quorum", true)
        .does(&[(0, ServeThenHang(0)), (1, ServeThenHang(0))])
        .check(
            &[(0, "value"), (1, "head"), (2, "value")],
            ReadEnding::Failed(timed_out(2, 1, false)),
        );
    // As long as enough replicas answer, others may hang one after the other.
    let hang = [(0, ServeThenHang(0)), (1, ServeThenHang(0))];
    Run::new(cluster(), "one", true).does(&hang).check_found(
        &[(0, "value"), (1, "value"), (2, "value")],
        stamp(5),
        Ballot::ZERO,
    );
    let five: &[usize] = &[0, 1, 2, 3, 4];
    Run::new(Cluster::after(5, &[(five, write(5))]), "quorum", true)
        .does(&hang)
        .check_found(
            &[
                (0, "value"),
                (1, "head"),
                (2, "head"),
                (3, "value"),
                (4, "value"),
            ],
            stamp(5),
            Ballot::ZERO,
        );
    Run::new(cluster(), "quorum", true)
        .does(&[
            (0, Refuse(Status::Suspect)),
            (1, Refuse(Status::StaleEpoch)),
        ])
        .check(
            &[(0, "value"), (1, "head"), (2, "value")],
            ReadEnding::Failed(refused(Status::StaleEpoch, 2, 0, false)),
        );
}

#[test]
fn fetching_moves_to_another_holder() {
    let all: &[usize] = &[0, 1, 2, 3, 4];
    let cluster = || Cluster::after(5, &[(all, write(5)), (&[1, 2, 3, 4], write(6))]);
    let asked = [
        (0, "value"),
        (1, "head"),
        (2, "head"),
        (1, "value"),
        (2, "value"),
    ];
    let write_back = [
        (0, "write"),
        (1, "write"),
        (2, "write"),
        (3, "write"),
        (4, "write"),
    ];
    let sent: Vec<_> = asked.into_iter().chain(write_back).collect();
    for does in [ServeThenLose(1), ServeThenHang(1)] {
        Run::new(cluster(), "quorum", true)
            .does(&[(1, does)])
            .check_found(&sent, stamp(6), Ballot::ZERO);
    }
}

/// Replica 1 answers, and hangs when it is asked for its value.
#[test]
fn a_holder_that_hangs_is_replaced() {
    let hangs = [(1, ServeThenHang(1))];
    let asked = [(0, "value"), (1, "head"), (1, "value"), (2, "value")];
    let write_back = [(0, "write"), (1, "write"), (2, "write")];
    let sent: Vec<_> = asked.into_iter().chain(write_back).collect();
    // Replica 2 has the value, too.
    let cluster = Cluster::after(3, &[(ALL, write(5)), (&[1, 2], write(6))]);
    Run::new(cluster, "quorum", true)
        .does(&hangs)
        .check_found(&sent, stamp(6), Ballot::ZERO);
    // If no other replica has it, no majority does, and the older value is the answer.
    let cluster = Cluster::after(3, &[(ALL, write(5)), (&[1], write(6))]);
    Run::new(cluster, "quorum", true)
        .does(&hangs)
        .check_found(&asked, stamp(5), Ballot::ZERO);
    // On a serial key.
    let chosen = [
        (ALL, write(5)),
        (&[1, 2][..], prepare(7)),
        (&[1, 2][..], commit(7, 8)),
    ];
    let run = Run::new(Cluster::after(3, &chosen), "quorum", true)
        .does(&hangs)
        .run();
    assert!(
        matches!(run.ending, Some(ReadEnding::Found { record, .. }) if record.head.stamp == stamp(8))
    );
}

#[test]
fn too_few_alive() {
    let target = Target {
        scope: Default::default(),
        quorums: Quorums::majority(3),
        replicas: 3,
        alive: of(&[2]),
        level: Level::Quorum,
        deadline: DEADLINE,
    };
    let mut read = Read::new(target, ALL, true, SPECULATE_AFTER);
    read.start(Tick(0));
    assert_eq!(
        read.poll_effect(),
        Some(ReadEffect::Finish(ReadEnding::Failed(
            Failure::Unavailable { need: 2, alive: 1 }
        )))
    );
    assert!(read.is_done() && read.poll_timeout().is_none());
    read.handle(Tick(0), 2, Answer::Lost);
    assert_eq!(read.poll_effect(), None);
}

#[test]
fn expired_records_and_tombstones_are_found_as_they_are() {
    let expired = Record {
        expires_at: Millis(1),
        ..record(stamp(5))
    };
    let deleted = Record {
        content: Content::Tombstone,
        ..record(stamp(6))
    };
    for expected in [expired, deleted] {
        let history = [(
            ALL,
            RegisterRequest::Write {
                record: expected.clone(),
            },
        )];
        let run = Run::new(Cluster::after(3, &history), "quorum", true).run();
        let Some(ReadEnding::Found { record, .. }) = run.ending else {
            panic!("{:?}", run.ending)
        };
        assert_eq!(
            (record.head, record.content),
            (expected.head(), Some(expected.content))
        );
    }
}
