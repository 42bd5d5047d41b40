//! Batches at a coordinator: what they answer, and what they leave to single operations.

use dunlin_protocol::message::BatchResult::{Skipped, Tried, Written};
use dunlin_protocol::message::{
    Batch, BatchAction, BatchResult, ClientRequest, KeyRequest, PeerRequest, ReplyBody,
};
use dunlin_protocol::{Change, Epoch, KeyspaceId, Level, Setting, Stamp, Status, Version};

use super::net::{Body, Message, Net, increment, key_of, put, put_for, read};
use super::upgrades::{finish, lock_all};

pub(super) fn upgraded(nodes: usize) -> Net {
    let mut net = Net::new(nodes);
    lock_all(&mut net);
    assert_eq!(finish(&mut net, 0, Epoch(1)).status, Status::Ok);
    net.pass_seconds(1);
    net
}

fn gets(keys: &[&str]) -> Batch {
    let items = keys.iter().map(|key| (key_of(key), BatchAction::GET));
    Batch::new(&read("first", Level::Quorum), None, items.collect())
}

/// Stores the index of each key as its value.
fn puts(net: &Net, keys: &[&str]) -> Batch {
    let mut batch = gets(keys);
    batch.op_id = Stamp::new(net.wall(), 0, 7);
    for (at, (_, action)) in batch.items.iter_mut().enumerate() {
        let value = Some((at.to_string().into(), Default::default()));
        *action = BatchAction::Write {
            value,
            ttl_millis: 0,
        };
    }
    batch
}

fn send(net: &mut Net, batch: Batch) -> u64 {
    let request = net.send(0, ClientRequest::Batch(batch));
    net.run();
    request
}

fn results(net: &Net, request: u64) -> Vec<BatchResult> {
    match net.reply(request).map(|it| &it.body) {
        Some(ReplyBody::Batch(reply)) => reply.results.clone(),
        other => panic!("{other:?}"),
    }
}

fn write(net: &mut Net, keys: &[&str]) -> Vec<BatchResult> {
    let request = send(net, puts(net, keys));
    results(net, request)
}

/// Shows a value, `-` for none, or `?` for a key that is skipped.
fn shown(net: &Net, request: u64) -> String {
    let show = |result| match result {
        BatchResult::Read {
            value: Some((value, _)),
            ..
        } => String::from_utf8_lossy(&value).into_owned(),
        BatchResult::Read { .. } => "-".to_owned(),
        Skipped => "?".to_owned(),
        other => panic!("{other:?}"),
    };
    results(net, request).into_iter().map(show).collect()
}

fn is_call(message: &Message) -> bool {
    matches!(message.body, Body::Request(_, PeerRequest::Batch(_)))
}

#[test]
fn each_peer_gets_one_message_and_the_last_write_of_a_key_wins() {
    let mut net = upgraded(3);
    let before = net.delivered;
    assert_eq!(write(&mut net, &["a", "b", "a", "c"]), vec![Written; 4]);
    assert_eq!(net.delivered - before, 4);
    net.hold(is_call);
    let request = send(&mut net, gets(&["a", "b", "c", "d"]));
    for message in &net.held {
        assert!(
            matches!(&message.body, Body::Request(_, PeerRequest::Batch(call)) if call.keys.iter().all(|it| it.request == KeyRequest::Head))
        );
    }
    net.let_go();
    net.pass(1);
    assert_eq!(shown(&net, request), "213-");
}

#[test]
fn only_exceptions_are_skipped() {
    let mut net = upgraded(3);
    net.operate(0, increment("serial"));
    net.operate(
        0,
        put("large", &"v".repeat(Batch::MAX_ITEM_BYTES), Level::All),
    );
    net.operate(0, put_for("expired", "v", 5, Level::All));
    net.operate(0, put_for("lease", "v", 5, Level::Serial));
    net.pass(50);
    net.hold(|it| it.to == 0 && it.register().is_some());
    net.operate(1, put("missed", "v", Level::Quorum));
    let request = send(
        &mut net,
        gets(&["serial", "large", "expired", "lease", "missed"]),
    );
    assert_eq!(shown(&net, request), "1?-??");

    net.pass(1);
    let slow = puts(&net, &["serial", "newer", "large"]);
    net.pass(1);
    net.operate(0, put("newer", "v", Level::All));
    net.pass(20);
    let request = send(&mut net, slow);
    assert_eq!(results(&net, request), [Skipped, Skipped, Written]);
}

#[test]
fn a_write_that_meets_a_higher_stamp_says_so_to_new_clients() {
    for (version, told) in [
        (Version(4), Written),
        (Version::NEWEST, BatchResult::Superseded),
    ] {
        let mut net = upgraded(3);
        let slow = puts(&net, &["k"]);
        net.pass(1);
        net.operate(0, put("k", "v", Level::All));
        let request = net.send_as(version, 0, ClientRequest::Batch(slow));
        net.run();
        assert_eq!(results(&net, request), [told]);
    }
}

#[test]
fn a_write_is_in_doubt_until_a_quorum_has_synced_it() {
    let mut net = upgraded(3);
    net.stalled[..2].fill(true);
    let mut batch = puts(&net, &["a", "b"]);
    batch.timeout_millis = 100;
    let (writing, reading) = (send(&mut net, batch), send(&mut net, gets(&["a"])));
    net.pass(90);
    assert!(net.reply(writing).is_none() && net.reply(reading).is_none());
    net.pass(20);
    assert_eq!(results(&net, writing), [Tried, Tried]);
}

#[test]
fn reads_do_without_a_silent_replica() {
    let keys = ["a", "b", "c", "d", "e", "f"];
    for silent in 1..5 {
        let mut net = upgraded(5);
        write(&mut net, &keys);
        net.hold(move |it| it.to == silent && is_call(it));
        let request = send(&mut net, gets(&keys));
        net.pass(200);
        assert_eq!(shown(&net, request), "012345");
    }
}

#[test]
fn each_key_counts_for_the_quota_and_an_invalid_batch_is_refused() {
    let mut net = upgraded(3);
    let (mut system, mut mixed) = (puts(&net, &["tokens"]), puts(&net, &["a", "b"]));
    (system.keyspace, mixed.items[0].1) = (KeyspaceId::SYSTEM, BatchAction::GET);
    for batch in [system, mixed, gets(&[])] {
        let request = send(&mut net, batch);
        assert_eq!(net.wait_for(request).status, Status::InvalidArgument);
    }
    net.operate(0, increment("serial"));
    let (keyspace, settings) = (KeyspaceId::DEFAULT, vec![Setting::MaxRequests(6)]);
    net.decide(0, Change::AlterKeyspace { keyspace, settings });
    assert_eq!(
        write(&mut net, &["serial", "a", "b"]),
        [Skipped, Written, Skipped]
    );
    assert_eq!(write(&mut net, &["c", "d"]), [Written, Skipped]);
}

#[test]
fn writes_are_not_sent_unchecked_while_the_disk_is_slow() {
    let mut net = upgraded(3);
    write(&mut net, &["a", "b"]);
    #[expect(deprecated, reason = "it flushes at once")]
    let flushed = net.engines[0].snapshot("flushed");
    assert!(flushed.expect("flushes"));
    net.pass(1);
    net.disks[0].set_cold(100, 0);
    net.paused[0] = Some(Vec::new());
    let batch = puts(&net, &["a", "b"]);
    let request = send(&mut net, batch);
    net.pass(50);
    assert_eq!(results(&net, request), vec![BatchResult::Skipped; 2]);
}
