//! Chunks and catch-up cross the WAN once for each region.

use std::cell::Cell;
use std::rc::Rc;

use dunlin_node::Standing;
use dunlin_protocol::message::{PeerReplyBody, PeerRequest, RepairReply, RepairRequest};
use dunlin_protocol::{Level, Operation, Outgoing, Status};

use super::catch_up::{progress, rejoin, write};
use super::chunks::Upload;
use super::expiry::{register, upgrade};
use super::net::{Body, Message, Net, put};

/// The nodes across the WAN. The four others are a quorum.
const FAR: &[usize] = &[4, 5, 6];
/// The length of the large values. Each has eight chunks.
const LEN: usize = 8 << 10;

/// Seven nodes in two regions, each with a replica of every key.
fn two_regions() -> Net {
    Net::on_disks(7, 7, 1 << 20, |config| {
        let mut topology = config.standing.topology.clone();
        for node in FAR {
            topology.members[*node].region = "far".into();
        }
        config.standing = Standing::new(config.node, topology);
    })
}

fn upgraded() -> Net {
    let mut net = two_regions();
    upgrade(&mut net);
    net.pass_seconds(2);
    net
}

/// Returns the far replicas of a key, in their order.
fn far_replicas(net: &Net, key: &str) -> [usize; 3] {
    let mut replicas = net.replicas(key);
    replicas.retain(|node| FAR.contains(node));
    replicas.try_into().expect("three")
}

/// From now on, counts the bytes of the frames that may carry values to the far region. Holds back
/// the messages for which `hold` returns `true`.
fn count(net: &mut Net, hold: impl Fn(&Message) -> bool + 'static) -> Rc<Cell<usize>> {
    let bytes = Rc::new(Cell::new(0));
    let counted = bytes.clone();
    net.hold(move |message| {
        let mut out = Outgoing::default();
        let written = match &message.body {
            _ if FAR.contains(&message.from) || !FAR.contains(&message.to) => Ok(()),
            Body::Request(id, request @ (PeerRequest::Register(_) | PeerRequest::Relay(_))) => {
                request.write(&mut out, *id)
            }
            Body::Reply(id, reply) => match reply.body {
                PeerReplyBody::Register(_)
                | PeerReplyBody::Repair(RepairReply::Changes(_) | RepairReply::Blocks(_)) => {
                    reply.write(&mut out, *id)
                }
                _ => Ok(()),
            },
            Body::Request(..) => Ok(()),
        };
        written.expect("it fits a frame");
        counted.set(counted.get() + out.len());
        hold(message)
    });
    bytes
}

/// Returns how many whole copies of `len` bytes have crossed.
fn copies(bytes: &Cell<usize>, len: usize) -> usize {
    bytes.get() / len
}

fn to_all(upload: &Upload, index: u32) -> Operation {
    let level = Some(Level::All);
    Operation {
        level,
        ..upload.put_chunk(index)
    }
}

#[test]
fn a_chunk_crosses_once_if_the_cluster_has_version_2() {
    let mut net = two_regions();
    for (id, expected) in [(1, 3), (2, 1)] {
        let upload = Upload::new(&net, "k", id, LEN);
        let bytes = count(&mut net, |_| false);
        (0..8).for_each(|index| write(&mut net, 0, to_all(&upload, index)));
        assert_eq!(copies(&bytes, LEN), expected);
        assert!((0..7).all(|node| net.held_of(node, &upload) == 8));
        if id == 1 {
            upgrade(&mut net);
        }
    }
}

#[test]
fn a_chunk_goes_directly_if_its_relay_fails() {
    let mut net = upgraded();
    let upload = Upload::new(&net, "k", 1, LEN);
    let [first, second, third] = far_replicas(&net, "k");
    let held = |net: &Net| [first, second, third].map(|node| net.held_of(node, &upload));

    // The relay does not reach one of the others.
    let bytes = count(&mut net, move |it| (it.from, it.to) == (first, third));
    write(&mut net, 0, to_all(&upload, 0));
    assert_eq!((held(&net), copies(&bytes, LEN / 8)), ([1; 3], 2));

    // It hangs, and the next chunk gets another one.
    net.hold(move |it| it.to == first);
    write(&mut net, 0, upload.put_chunk(1));
    assert_eq!(held(&net), [1; 3]);
    net.pass_seconds(3);
    assert_eq!(held(&net), [1, 2, 2]);
    let bytes = count(&mut net, move |it| it.to == first);
    write(&mut net, 0, upload.put_chunk(2));
    assert_eq!((held(&net), copies(&bytes, LEN / 8)), ([1, 3, 3], 1));

    // That one's connection is lost. The first replica also gets the chunk that was still open.
    net.held.clear();
    net.hold(move |it| it.to == second);
    write(&mut net, 0, upload.put_chunk(3));
    net.lose(second);
    net.run();
    assert_eq!(held(&net), [3, 3, 4]);
}

/// Stores a large value whose chunks the far region misses.
fn missed_upload(net: &mut Net) -> Upload {
    let upload = Upload::new(net, "large", 1, LEN);
    net.hold(|it| matches!(it.body, Body::Request(_, PeerRequest::Relay(_))));
    net.upload(&upload);
    net.cut(FAR);
    net.run();
    rejoin(net);
    assert!(FAR.iter().all(|node| net.held_of(*node, &upload) == 0));
    upload
}

#[test]
fn one_replica_fetches_the_chunks_that_its_region_lacks() {
    let mut net = upgraded();
    let upload = missed_upload(&mut net);
    let [first, ..] = far_replicas(&net, "large");
    // The first replica hears of the value only through the others.
    let is_told = |it: &Message| match &it.body {
        Body::Request(_, request) => {
            matches!(request, PeerRequest::Register(call) if !call.keyspace.is_chunks())
        }
        Body::Reply(_, reply) => matches!(reply.body, PeerReplyBody::Repair(_)),
    };
    let bytes = count(&mut net, move |it| it.to == first && is_told(it));
    write(&mut net, 0, upload.finish(Level::Quorum));
    net.pass_seconds(1);
    assert!(FAR.iter().all(|node| net.held_of(*node, &upload) >= 8));
    assert_eq!(copies(&bytes, LEN), 1);
}

#[test]
fn chunks_are_not_awaited_from_a_replica_that_does_not_get_them() {
    let mut net = upgraded();
    let upload = missed_upload(&mut net);
    let [first, second, third] = far_replicas(&net, "large");
    net.hold(move |it| it.from == first && !FAR.contains(&it.to));
    let stored = net.operate(0, upload.finish(Level::Quorum));
    assert_eq!(stored.status, Status::Ok);
    net.pass_seconds(4);
    assert!(net.held_of(second, &upload) >= 8 && net.held_of(third, &upload) >= 8);
}

/// Writes values while the far region is cut off. Returns their keys, and their length together.
fn missed_writes(net: &mut Net, count: usize) -> (Vec<String>, usize) {
    net.cut(FAR);
    let keys = Vec::from_iter((0..count).map(|number| format!("key{number}")));
    for key in &keys {
        write(net, 0, put(key, &"x".repeat(2_000), Level::Quorum));
    }
    net.pass_seconds(4);
    net.held.clear();
    (keys, count * 2_000)
}

#[test]
fn a_region_that_was_cut_off_gets_the_difference_once() {
    let mut net = upgraded();
    let (keys, len) = missed_writes(&mut net, 30);
    let large = Upload::new(&net, "large", 1, 4 * LEN);
    net.upload(&large);
    write(&mut net, 0, large.finish(Level::Quorum));
    net.pass_seconds(2);
    net.held.clear();
    let bytes = count(&mut net, |_| false);
    net.reconnect();
    net.pass_seconds(12);
    for node in 0..7 {
        let mut keys = keys.iter().map(String::as_str).chain(["large"]);
        assert!(keys.all(|key| !register(&net, node, key).is_absent()));
        let lag = progress(&net, node).complete_millis;
        assert!(lag.is_some_and(|lag| lag < 5_000), "{node}: {lag:?}");
    }
    let (crossed, len) = (bytes.get(), len + 4 * LEN);
    assert!((len..len * 5 / 4).contains(&crossed), "{crossed} of {len}");
}

#[test]
fn a_first_replica_that_is_stuck_holds_its_region_back_for_a_minute() {
    let mut net = upgraded();
    let (keys, _) = missed_writes(&mut net, 1);
    let [first, second, third] = far_replicas(&net, &keys[0]);
    let is_list = |it: &Message| {
        matches!(
            it.body,
            Body::Request(
                _,
                PeerRequest::Repair(RepairRequest::Changes(_) | RepairRequest::Blocks(_))
            )
        )
    };
    net.hold(move |it| it.from == first && is_list(it));
    net.reconnect();
    let lacks = |net: &Net, node| register(net, node, &keys[0]).is_absent();
    net.pass_seconds(20);
    for node in [second, third] {
        let lag = progress(&net, node).fresh_millis;
        assert!(
            lacks(&net, node) && lag.is_none_or(|lag| lag > 24_000),
            "{lag:?}"
        );
    }
    (0..55).for_each(|_| net.pass(1_000));
    for node in [second, third] {
        let lag = progress(&net, node).fresh_millis;
        assert!(
            !lacks(&net, node) && lag.is_some_and(|lag| lag < 6_000),
            "{lag:?}"
        );
    }
}

#[test]
fn replicas_that_are_in_sync_keep_showing_their_roots_when_a_far_one_returns() {
    let mut net = upgraded();
    missed_writes(&mut net, 8);
    let withheld = Rc::new(Cell::new(0));
    let counted = withheld.clone();
    net.hold(move |message| {
        let Body::Reply(_, reply) = &message.body else {
            return false;
        };
        match &reply.body {
            PeerReplyBody::Repair(RepairReply::Roots(roots)) if !FAR.contains(&message.from) => {
                counted.set(counted.get() + usize::from(roots.digests.contains(&None)));
                // The far region stays behind, and does not know it.
                FAR.contains(&message.to)
            }
            _ => false,
        }
    });
    net.reconnect();
    net.pass_seconds(5);
    assert_eq!(withheld.get(), 0);
}
