//! What a new topology costs a node, and what may happen while another thread works on it.

use std::collections::BTreeMap;

use dunlin_node::Input;
use dunlin_protocol::message::{ClientRequest, PeerReplyBody, ReplyBody};
use dunlin_protocol::{Change, KeyspaceId, Level, Operation, Status};

use super::net::{Body, Message, Net, put};

fn create(name: &str) -> Change {
    let (name, settings) = (name.to_owned(), Vec::new());
    Change::CreateKeyspace { name, settings }
}

fn has(net: &Net, node: usize, name: &str) -> bool {
    net.nodes[node]
        .placement()
        .topology()
        .keyspace_named(name)
        .is_some()
}

fn carries_topology(message: &Message) -> bool {
    let Body::Reply(_, reply) = &message.body else {
        return false;
    };
    matches!(&reply.body, PeerReplyBody::Topology { topology, .. } if !topology.is_empty())
}

#[test]
fn new_member_fetches_one_copy_and_retries_if_that_is_lost() {
    let mut net = Net::on_disks(6, 3, 256 << 10, |_| {});
    net.hold(|it| it.to == 6 && carries_topology(it));
    let new = net.join(0, None);
    net.pass(10);
    assert_eq!(net.held.len(), 1);
    net.held.clear();
    net.let_go();
    net.pass_seconds(1);
    assert!(net.nodes[new].placement().extension().is_some());
}

/// Each number chooses, bit by bit, whether the oldest or the newest computation ends next.
#[test]
fn competing_changes_survive_any_order_of_computations() {
    let mut net = Net::new(3);
    for order in 0..32_u32 {
        let names = [0, 1].map(|it| format!("k{order}-{it}"));
        net.computing = Some(Vec::new());
        let requests = [0, 1].map(|it| net.begin_change(it, create(&names[it])));
        for step in 0.. {
            assert!(step < 500, "order {order} does not end");
            net.pass(10);
            let waiting = net.computing.as_mut().expect("set above");
            if let Some(last) = waiting.len().checked_sub(1) {
                let is_newest = order >> (step % 5) & 1 == 1;
                let (node, computation) = waiting.remove(if is_newest { last } else { 0 });
                net.input(node, Input::Computed(computation.run()));
            } else if (0..3).all(|node| names.iter().all(|it| has(&net, node, it))) {
                break;
            }
        }
        net.computing = None;
        for request in requests {
            assert_eq!(net.wait_for(request).status, Status::Ok);
        }
    }
}

/// Returns the sums of these nodes' statuses: the stored keys, and each keyspace's counted keys.
fn counts(net: &mut Net, nodes: std::ops::Range<usize>) -> (u64, Vec<u64>) {
    let (mut stored, mut counted) = (0, BTreeMap::new());
    for node in nodes {
        let request = net.send(node, ClientRequest::Status);
        let body = net.reply(request).map(|it| &it.body);
        let Some(ReplyBody::Status {
            keys, keyspaces, ..
        }) = body
        else {
            panic!("no status: {body:?}");
        };
        stored += keys;
        for (keyspace, size) in keyspaces {
            *counted.entry(*keyspace).or_default() += size.keys;
        }
    }
    (stored, counted.into_values().collect())
}

#[test]
fn sizes_follow_a_join_a_drop_and_a_failure() {
    let mut net = Net::new(3);
    let other = net.create_keyspace("other", 3);
    for keyspace in [KeyspaceId::DEFAULT, other] {
        for number in 0..40 {
            let put = put(&format!("k{number}"), "v", Level::All);
            assert_eq!(
                net.operate(0, Operation { keyspace, ..put }).status,
                Status::Ok
            );
        }
    }
    assert_eq!(counts(&mut net, 0..3), (240, vec![40, 40]));
    let new = net.join(0, None);
    net.settle(new);
    net.pass_seconds(1);
    assert_eq!(counts(&mut net, 0..4), (240, vec![40, 40]));
    net.decide(0, Change::DropKeyspace(other));
    net.pass_seconds(1);
    assert_eq!(counts(&mut net, 0..4), (120, vec![40]));
    net.cut(&[0]);
    assert_eq!(counts(&mut net, 1..4).1, [40]);
}
