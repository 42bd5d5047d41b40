//! Reads and scans at `local-quorum`. They follow the rules below a quorum, and still keep R1
//! (docs/protocol.md 2.10).

use dunlin_protocol::message::{PageEntry, ReplicaPage};
use dunlin_protocol::register::{RegisterRequest, Want};
use dunlin_protocol::{Answer, Key, Level, Millis, PartitionId, Quorums, ReplicaSet, Tick};
use dunlin_quorum::{
    Read, ReadEffect, ReadEnding, Scan, ScanEffect, ScanEnding, ScanItem, ScanPlan, Scope, Target,
};

use crate::cluster::{Cluster, DEADLINE, SPECULATE_AFTER, of, stamp};
use crate::run::{accept, commit, write};

/// Returns the target of a majority of the first `near` replicas.
fn local(quorums: Quorums, near: usize) -> Target {
    let replicas = quorums.all().len();
    Target {
        quorums: quorums.in_regions(&Vec::from_iter((0..replicas).map(|it| it < near))),
        replicas,
        alive: quorums.all(),
        level: Level::Quorum,
        deadline: DEADLINE,
        scope: Scope::Within(ReplicaSet::first(near)),
    }
}

/// A read whose replicas answer when a test says so.
struct Script {
    cluster: Cluster,
    read: Read,
    /// The latest request to each replica.
    asked: Vec<Option<RegisterRequest>>,
    ending: Option<ReadEnding>,
}

impl Script {
    fn start(cluster: Cluster, target: Target) -> Self {
        let mut read = Read::new(target, &[], true, SPECULATE_AFTER);
        read.start(Tick(0));
        Self {
            cluster,
            read,
            asked: vec![None; target.replicas],
            ending: None,
        }
    }

    fn poll(&mut self) {
        while let Some(effect) = self.read.poll_effect() {
            match effect {
                ReadEffect::Send { replica, request } => self.asked[replica] = Some(request),
                ReadEffect::Finish(ending) => self.ending = Some(ending),
            }
        }
    }

    fn answer(&mut self, replica: usize, is_lost: bool) {
        self.poll();
        let request = self.asked[replica].take().expect("it was asked");
        let answer = if is_lost {
            Answer::Lost
        } else {
            Answer::Reply(self.cluster.handle(replica, &request))
        };
        self.read.handle(Tick(0), replica, answer);
        self.poll();
    }

    fn end(mut self) -> Option<ReadEnding> {
        self.poll();
        while let Some(replica) = self.asked.iter().position(Option::is_some) {
            self.answer(replica, false);
        }
        self.ending
    }
}

#[test]
fn a_read_that_cannot_fetch_the_newest_value_answers_no_older_one() {
    read_beside_lost_replicas(write);
}

#[test]
fn a_read_that_cannot_fetch_a_serial_value_stays_in_its_region() {
    read_beside_lost_replicas(|number| commit(number, number));
}

fn read_beside_lost_replicas(write: impl Fn(u64) -> RegisterRequest) {
    let history: [(&[usize], _); 4] = [
        (&[0, 1], write(1)),
        (&[2, 3, 4], write(5)),
        (&[3], write(6)),
        (&[4], write(7)),
    ];
    let mut script = Script::start(
        Cluster::after(10, &history),
        local(Quorums::majority(10), 5),
    );
    script.answer(0, false);
    script.answer(1, false);
    script.read.handle_timeout(Tick(0) + SPECULATE_AFTER);
    [4, 3, 2]
        .into_iter()
        .for_each(|it| script.answer(it, false));
    [4, 3].into_iter().for_each(|it| script.answer(it, true));
    let Some(ReadEnding::Found { record, .. }) = script.end() else {
        panic!("a majority answers");
    };
    assert_eq!(record.head.stamp, stamp(5));
}

/// Replicas 1 and 2 have accepted a write, and its Commits are lost.
fn with_pendings() -> Cluster {
    Cluster::after(6, &[(&[0, 1, 2], commit(2, 2)), (&[1, 2], accept(4, 4))])
}

/// Returns the target of the first of two regions, while the home moves from the one to the other.
fn between_homes(from: &[usize], to: &[usize]) -> Target {
    let followers = |home| ReplicaSet::first(6).without(of(home));
    local(
        Quorums::majority(6).with_followers(followers(from), followers(to)),
        3,
    )
}

const NEAR: &[usize] = &[0, 1, 2];
const FAR: &[usize] = &[3, 4, 5];

#[test]
fn only_a_home_that_moves_away_leaves_its_pending_proposals_to_a_proposer() {
    let read = |from, to| Script::start(with_pendings(), between_homes(from, to)).end();
    assert_eq!(read(NEAR, FAR), Some(ReadEnding::GoSerial));
    for to in [NEAR, FAR] {
        let Some(ReadEnding::Found { record, .. }) = read(FAR, to) else {
            panic!("followers answer by themselves");
        };
        assert_eq!(record.head.stamp, stamp(2));
    }
}

#[test]
fn a_scan_of_a_home_that_moves_away_leaves_no_pending_out() {
    let (cluster, partition) = (with_pendings(), PartitionId(0));
    let key = Key::new("k").expect("a key");
    let mut scan = Scan::new(ScanPlan {
        target: between_homes(NEAR, FAR),
        order: Vec::new(),
        listing: dunlin_quorum::Listing::Values,
        wall: Millis(1),
        after: None,
        limit: 10,
        speculate_after: SPECULATE_AFTER,
    });
    scan.start(Tick(0));
    loop {
        match scan.poll_effect().expect("it ends") {
            ScanEffect::Send { replica, .. } => {
                let entry = PageEntry {
                    partition,
                    key: key.clone(),
                    view: cluster.view(replica, Want::VALUE),
                };
                let page = ReplicaPage {
                    entries: vec![entry],
                    done: true,
                    digest: None,
                };
                scan.handle_page(replica, Ok(page));
            }
            ScanEffect::Finish(ScanEnding::Page { items, .. }) => {
                return assert_eq!(items, [ScanItem::Unsettled { partition, key }]);
            }
            other => panic!("{other:?}"),
        }
    }
}
