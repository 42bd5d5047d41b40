//! Reads whose write-back the replicas cannot store.

use dunlin_protocol::register::{RegisterRequest, Want};
use dunlin_protocol::{Answer, Millis, Stamp, Status, Tick};
use dunlin_quorum::{ReadEffect, ReadEnding};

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
        let expected = Some(stamp(held[held.len() / 2]));
        assert_eq!(found(read(&held, "quorum")), expected);
    }
}

#[test]
fn a_read_above_a_quorum_never_misses_a_write_that_its_level_overlaps() {
    for (held, level, expected) in [
        (&[2, 1, 1][..], "all", None),
        (&[2, 2, 1], "all", Some(2)),
        (&[2, 1, 1, 1, 1], "4", Some(1)),
        (&[2, 2, 1, 1, 1], "4", None),
        (&[2, 2, 1, 1, 1], "3", Some(1)),
    ] {
        let expected = expected.map(stamp);
        assert_eq!(found(read(held, level)), expected, "{held:?} at {level}");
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
        let mut record = record(stamp(1 + u64::from(replica > 0)));
        record.expires_at = Millis(10);
        cluster.handle(replica, &RegisterRequest::Write { record });
    }
    let (ballot, want) = (stamp(9), Want::HEAD);
    cluster.handle(2, &RegisterRequest::Prepare { ballot, want });
    let mut run = Run::new(cluster, "all", true);
    run.read.start_read_only(Status::DiskFull);
    let ending = loop {
        match run.read.poll_effect().expect("it continues") {
            ReadEffect::Send { replica, request } => {
                let reply = run.cluster.handle(replica, &request);
                run.read.handle(Tick(0), replica, Answer::Reply(reply));
            }
            ReadEffect::Finish(ending) => break ending,
        }
    };
    assert!(matches!(ending, ReadEnding::Found { ballot: it, .. } if it == ballot));
}
