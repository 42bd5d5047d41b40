//! Chunks that seem unused to a wrong clock, and chunks that exceed a quota.

use dunlin_protocol::{Action, KeyspaceId, Level, Mutation, Setting, Status};

use super::chunks::{Upload, tidy_net};
use super::keyspaces::limit;
use super::net::Net;

const HOUR: u64 = 3_600_000;

/// Stores a value of three chunks that lives for an hour.
fn store_for_an_hour(net: &mut Net) -> Upload {
    let upload = Upload::new(net, "k", 1, 3000);
    net.upload(&upload);
    let mut finish = upload.finish(Level::All);
    if let Action::Write {
        mutation: Mutation::PutChunked { ttl_millis, .. },
        ..
    } = &mut finish.action
    {
        *ttl_millis = HOUR;
    }
    let written = net.operate(0, finish);
    assert_eq!(written.status, Status::Ok, "{}", written.message);
    upload
}

#[test]
fn node_that_starts_two_days_ahead_removes_no_chunks() {
    let mut net = tidy_net();
    let upload = store_for_an_hour(&mut net);
    let replica = net.replicas("k")[0];
    net.skew[replica] = 48 * HOUR as i64;
    net.restart(replica);
    net.collect(2_000);
    assert_eq!(net.held_of(replica, &upload), 3 + 1);
}

/// It has no chunks yet, and would take the manifest without them.
#[test]
fn node_that_joins_two_days_ahead_copies_no_manifest_without_its_chunks() {
    let mut net = Net::new(3);
    let upload = store_for_an_hour(&mut net);
    net.cut(&[2]);
    let new = net.join(0, Some(2));
    net.skew[new] = 48 * HOUR as i64;
    net.restart(new);
    net.lose(2);
    net.pass_seconds(15);
    net.skew[new] = 0;
    net.settle(0);
    // Only an owner keeps the chunks from being removed as an unfinished upload.
    assert_eq!(net.held_of(new, &upload), 3 + 1);
}

#[test]
fn chunks_beyond_a_limit_of_their_keyspace_are_refused() {
    for (setting, status) in [
        (Setting::MaxBytes(2_500), Status::KeyspaceFull),
        (Setting::MaxValueLen(2_500), Status::ValueTooLarge),
    ] {
        let mut net = Net::new(3);
        limit(&mut net, KeyspaceId::DEFAULT, setting);
        let upload = Upload::new(&net, "k", 1, 5 * 1024);
        let stored = [0, 1, 2, 4].map(|index| net.operate(0, upload.put_chunk(index)).status);
        assert_eq!(stored, [Status::Ok, Status::Ok, status, status]);
        // A value that fits is not in the way of what the other one has left.
        let small = Upload::new(&net, "k", 2, 2_400);
        net.upload(&small);
        let written = net.operate(0, small.finish(Level::Quorum));
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    }
}

#[test]
fn unfinished_uploads_go_soon_if_they_are_more_than_the_quota() {
    let mut net = Net::new(3);
    limit(&mut net, KeyspaceId::DEFAULT, Setting::MaxBytes(2_500));
    let uploads = [1, 2, 3].map(|id| Upload::new(&net, "k", id, 2048));
    let held = |net: &Net| -> usize { uploads.iter().map(|it| net.held_of(0, it)).sum() };
    net.upload(&uploads[0]);
    net.pass_seconds(60);
    assert_eq!(held(&net), 2, "it can be resumed");
    uploads[1..].iter().for_each(|upload| net.upload(upload));
    net.pass_seconds(60);
    assert!(held(&net) <= 2, "{}", held(&net));
}
