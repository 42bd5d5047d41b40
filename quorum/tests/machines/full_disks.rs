//! Reads whose write-back the replicas cannot store.

use std::time::Duration;

use dunlin_protocol::register::{RegisterRequest, Want};
use dunlin_protocol::{Answer, Millis, Quorums, Stamp, Status, Tick};
use dunlin_quorum::{Read, ReadEffect, ReadEnding, Target};

use crate::cluster::{Cluster, record, stamp};
use crate::run::{Does, Run, write};

/// A read of full replicas that hold these stamps.
fn read(held: &[u64], level: &str) -> Run {
    let mut cluster = Cluster::new(held.len());
    for (replica, number) in held.iter().enumerate() {
        cluster.handle(replica, &write(*number));
    }
    let full = Vec::from_iter((0..held.len()).map(|it| (it, Does::Full)));
    Run::new(cluster, level, true).does(&full)
}

fn found(run: Run) -> Option<Stamp> {
    match run.run().ending? {
        ReadEnding::Found { record, .. } => record.content.map(|_| record.head.stamp),
        ReadEnding::GoSerial | ReadEnding::Failed(_) => None,
    }
}

#[test]
fn the_answer_is_the_newest_record_that_a_quorum_has_reached() {
    for replicas in 1..=9 {
        let held = Vec::from_iter((1..=replicas).rev());
        for level in ["quorum", "all"] {
            assert_eq!(found(read(&held, level)), Some(stamp(held[held.len() / 2])));
        }
    }
}

#[test]
fn a_read_above_a_quorum_misses_no_write_that_its_level_overlaps() {
    let (lacking, full) = (Status::MissingChunks, Status::DiskFull);
    for (held, regions, level, status, expected) in [
        (&[2, 1, 1][..], "aaa", "all", lacking, None),
        (&[2, 2, 1], "aaa", "all", lacking, Some(2)),
        (&[2, 1, 1, 1, 1], "aaaaa", "4", lacking, Some(1)),
        (&[2, 2, 1, 1, 1], "aaaaa", "4", lacking, None),
        (&[2, 2, 1, 1, 1], "aaaaa", "3", lacking, Some(1)),
        (&[2, 1, 1, 2, 1, 1], "aaabbb", "all", full, Some(1)),
        (&[2, 2, 1, 1, 1, 1], "aaabbb", "all", full, None),
    ] {
        let mut cluster = read(held, level).cluster;
        let quorums = Quorums::majority(held.len()).in_regions(regions.as_bytes());
        let target = Target {
            quorums,
            replicas: held.len(),
            alive: quorums.all(),
            level: level.parse().expect("a level"),
            deadline: Tick::NEVER,
            scope: Default::default(),
        };
        let mut read = Read::new(target, &[], true, Duration::ZERO);
        read.start_read_only(status);
        let found = match finish(&mut read, &mut cluster) {
            ReadEnding::Found { record, .. } => Some(record.head.stamp),
            ReadEnding::GoSerial | ReadEnding::Failed(_) => None,
        };
        assert_eq!(found, expected.map(stamp), "{held:?} at {level}");
    }
}

fn finish(read: &mut Read, cluster: &mut Cluster) -> ReadEnding {
    loop {
        match read.poll_effect().expect("it continues") {
            ReadEffect::Send { replica, request } => {
                let reply = cluster.handle(replica, &request);
                read.handle(Tick(0), replica, Answer::Reply(reply));
            }
            ReadEffect::Finish(ending) => return ending,
        }
    }
}

#[test]
fn a_replica_that_is_down_may_have_acknowledged_the_newer_record() {
    assert_eq!(
        found(read(&[2, 1, 2], "quorum").does(&[(2, Does::NotSent)])),
        None
    );
}

#[test]
fn a_record_that_had_lost_before_its_write_began_is_no_answer() {
    // After two replicas have answered, the 25 is acknowledged. Only then does the 17 begin.
    let run =
        read(&[30, 15, 15], "quorum").meanwhile(7, &[(&[0, 1], write(25)), (&[2], write(17))]);
    assert_eq!(found(run), Some(stamp(25)));
}

/// The driver leaves an expiry to a proposer if the ballot is not zero.
#[test]
fn an_ignored_promise_is_reported_with_a_value_that_expires() {
    let mut cluster = Cluster::new(3);
    for replica in 0..3 {
        let mut record = record(stamp(1 + replica as u64));
        record.expires_at = Millis(10);
        cluster.handle(replica, &RegisterRequest::Write { record });
    }
    let (ballot, want) = (stamp(9), Want::HEAD);
    cluster.handle(2, &RegisterRequest::Prepare { ballot, want });
    let mut run = Run::new(cluster, "all", true);
    run.read.start_read_only(Status::DiskFull);
    let ending = finish(&mut run.read, &mut run.cluster);
    assert!(matches!(ending, ReadEnding::Found { ballot: it, .. } if it == ballot));
}
