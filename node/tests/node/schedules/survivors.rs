//! Partitions continue with survivors that are no majority, and keep what any of them has.

use dunlin_node::Input;
use dunlin_protocol::message::{ClientRequest, Health, PeerRequest};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{Change, KeyspaceId, Level, NodeId, RegionSettings, Serial, Status};

use super::keyspaces::within;
use super::net::{Body, Message, Net, put, read, value};
use super::regions::cluster;

/// Whether a message asks a node for its records, in any way.
fn asks_for_records(message: &Message) -> bool {
    use PeerRequest::*;
    matches!(
        message.body,
        Body::Request(
            _,
            Register(_) | Scan(_) | FindEmpty(_) | Operate(_) | Repair(_)
        )
    )
}

fn create(net: &mut Net, regions: RegionSettings) -> KeyspaceId {
    let keyspace = net.nodes[0].placement().topology().next_keyspace;
    let change = Change::CreateKeyspace {
        name: "money".into(),
        settings: Vec::new(),
    };
    let epoch = None;
    let request = net.send(
        0,
        ClientRequest::ChangeRegions {
            change,
            regions,
            epoch,
        },
    );
    net.run();
    assert_eq!(net.wait_for(request).status, Status::Ok);
    net.pass_seconds(1);
    keyspace
}

/// Node 2 is the only survivor that has a write, and is slow. The nodes from 3 on are given up.
fn check_last_witness(mut net: Net, keyspace: KeyspaceId) {
    let last = net.nodes.len() - 1;
    net.hold(|m| m.from.min(m.to) < 2 && asks_for_records(m));
    let is_fit = |key: &String| {
        let topology = net.nodes[0].placement().topology();
        let partition = topology.partition_of(keyspace, key.as_bytes());
        let replicas = topology.replicas(keyspace, partition).expect("placed");
        replicas.old[0].node == NodeId(last as u64 + 1)
    };
    let key = (0..).map(|i| format!("k{i}")).find(is_fit).expect("a key");
    let written = net.operate(last, within(keyspace, put(&key, "7", Level::Serial)));
    assert_eq!(written.status, Status::Ok, "{}", written.message);
    net.held.clear();
    let is_cut = |m: &Message| m.from.max(m.to) > 2;
    let is_of_topology = |m: &Message| match &m.body {
        Body::Request(_, PeerRequest::Register(call)) => call.keyspace == KeyspaceId::TOPOLOGY,
        _ => false,
    };
    net.hold(move |m| is_cut(m) || m.to == 2 && asks_for_records(m) && !is_of_topology(m));
    (3..=last).for_each(|node| net.lose(node));
    let gone = (3..=last).map(|node| NodeId(node as u64 + 1)).collect();
    let epoch = net.nodes[0].placement().epoch();
    net.decide(0, Change::Recover { gone, epoch });
    net.pass_seconds(2);
    let found = net.operate(0, within(keyspace, read(&key, Level::Serial)));
    assert_eq!(found.status, Status::ReadTimeout, "{}", found.message);
    let topology = net.nodes[0].placement().topology();
    let replicas = topology.replicas(keyspace, topology.partition_of(keyspace, key.as_bytes()));
    if replicas.expect("placed").relies_on_followers() {
        let found = net.operate(0, within(keyspace, read(&key, Level::One)));
        assert_ne!(found.status, Status::NotFound, "one survivor has the key");
    }

    net.hold(is_cut);
    net.deliver_held(|m| !is_cut(m));
    net.settle(0);
    net.pass_seconds(1);
    net.cut(&[0, 1]);
    let found = net.operate(0, within(keyspace, read(&key, Level::Serial)));
    assert_eq!(value(&found), Some(&b"7"[..]), "{}", found.message);
}

#[test]
fn half_of_six_keeps_a_write_at_every_version() {
    check_last_witness(cluster("aaabbb", 6), KeyspaceId::DEFAULT);
    check_last_witness(Net::on_disks(6, 6, 1 << 20, |_| {}), KeyspaceId::DEFAULT);
}

#[test]
fn followers_keep_what_one_of_them_has_of_a_lost_home() {
    for (regions, home) in [("aaab", 1), ("aaabb", 2)] {
        let mut net = cluster(regions, 3);
        let mut settings = RegionSettings::default().serial(Serial::Home("b".into()));
        settings.regions = Some([("a".into(), 3), ("b".into(), home)].into());
        let keyspace = create(&mut net, settings);
        check_last_witness(net, keyspace);
    }
}

#[test]
fn a_damaged_replica_that_alone_may_have_local_writes_waits_for_an_operator() {
    let mut net = cluster("aab", 3);
    create(&mut net, RegionSettings::default().serial(Serial::Off));
    for (node, key) in [(1, "heals"), (2, "waits")] {
        let partition = net.partition(key);
        net.engines[node].mark_suspect(partition).expect("marked");
    }
    net.pass_seconds(20);
    assert_eq!(net.health(1).0, Health::Ready);
    let (health, reason) = net.health(2);
    assert_eq!(health, Health::Suspect);
    assert!(
        reason.contains("`money`") && reason.contains("`dunlin recover`"),
        "{reason}"
    );
    let (gone, epoch) = (Vec::new(), net.nodes[2].placement().epoch());
    net.decide(2, Change::Recover { gone, epoch });
    net.pass_seconds(15);
    assert_eq!(net.health(2).0, Health::Ready);
}

#[test]
fn a_node_without_its_directory_names_the_keyspaces_that_only_it_has() {
    let mut net = Net::on_disks(3, 3, 1 << 20, |_| {});
    net.create_keyspace("solo", 1);
    net.stalled[0] = true;
    net.input(0, Input::DirectoryGone);
    let (_, reason) = net.health(0);
    let expected = "there is no other replica of its keys in the keyspace `solo`";
    assert!(reason.contains(expected), "{reason}");
}

#[test]
fn a_follower_does_not_hide_an_uncommitted_write_of_the_last_deciding_replica() {
    let mut net = cluster("abbb", 3);
    let mut settings = RegionSettings::default().serial(Serial::Home("b".into()));
    settings.regions = Some([("a".into(), 1), ("b".into(), 3)].into());
    let keyspace = create(&mut net, settings);
    let is_commit = |m: &Message| {
        super::fast::is_batch(m) || matches!(m.register(), Some(RegisterRequest::Commit { .. }))
    };
    net.hold(is_commit);
    // Each node proposes some of these.
    let keys = Vec::from_iter((0..8).map(|i| format!("k{i}")));
    for key in &keys {
        let written = net.operate(3, within(keyspace, put(key, "7", Level::Serial)));
        assert_eq!(written.status, Status::Ok);
    }
    net.hold(|m| m.from.max(m.to) > 1);
    (2..=3).for_each(|node| net.lose(node));
    let (gone, epoch) = (
        [NodeId(3), NodeId(4)].into(),
        net.nodes[0].placement().epoch(),
    );
    net.decide(1, Change::Recover { gone, epoch });
    net.pass_seconds(2);
    for key in &keys {
        let found = net.operate(1, within(keyspace, read(key, Level::Serial)));
        assert_eq!(value(&found), Some(&b"7"[..]), "{}", found.message);
    }
}
