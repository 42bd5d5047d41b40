//! The evidence on which a dead node is removed automatically.

use dunlin_protocol::message::{AutoRemoveState, AutoRemoveStatus, ClientRequest};
use dunlin_protocol::{Change, Epoch, Level, NodeId, Outcome, Status};

use super::net::{Net, put, read, value};
use super::upgrades::{finish, lock_all};

const DEAD: usize = 3;

fn set(net: &mut Net, millis: u64) -> Outcome {
    let epoch = net.nodes[0].placement().epoch();
    let request = net.send(0, ClientRequest::SetAutoRemove(millis, epoch));
    net.wait_for(request)
}

/// Four nodes with a delay of ten seconds.
fn cluster() -> Net {
    let mut net = Net::on_disks(4, 3, 256 << 10, |_| ());
    assert!(set(&mut net, 10_000).message.contains("upgrade finish"));
    lock_all(&mut net);
    assert_eq!(finish(&mut net, 0, Epoch(1)).status, Status::Ok);
    assert_eq!(set(&mut net, 9_999).status, Status::InvalidArgument);
    assert_eq!(set(&mut net, 10_000).status, Status::Ok);
    pass(&mut net, 1);
    net
}

fn pass(net: &mut Net, seconds: u64) -> AutoRemoveStatus {
    net.nodes
        .iter_mut()
        .for_each(|it| it.assume_free_bytes(1 << 40));
    (0..seconds * 2).for_each(|_| net.pass(500));
    net.nodes[0].auto_remove_status(net.now(0))
}

#[test]
fn writes_that_one_survivor_has_get_all_replicas_again() {
    let mut net = cluster();
    let mut keys = (0..).map(|it| format!("k{it}"));
    let key = keys.find(|it| net.stranger(it) == 2).expect("some key");
    net.hold(|it| it.to == 1);
    let written = net.operate(0, put(&key, "kept", Level::Quorum));
    assert_eq!(written.status, Status::Ok);
    net.held.clear();
    net.cut(&[DEAD]);
    assert_eq!(pass(&mut net, 9).state, AutoRemoveState::Waiting);
    assert_eq!(pass(&mut net, 4).removed, [NodeId(4)]);
    net.settle(0);
    assert_eq!(pass(&mut net, 2).state, AutoRemoveState::Idle);
    net.cut(&[0, DEAD]);
    let found = net.operate(2, read(&key, Level::Quorum));
    assert_eq!(value(&found), Some(&b"kept"[..]));
}

#[test]
fn pauses_restarts_and_clock_steps_do_not_count() {
    let disturbances: [fn(&mut Net); 3] = [
        |net| net.pass(86_400_000),
        |net| net.restart(2),
        |net| net.skew.fill(86_400_000),
    ];
    for disturb in disturbances {
        let mut net = cluster();
        net.cut(&[DEAD]);
        pass(&mut net, 8);
        disturb(&mut net);
        net.cut(&[DEAD]);
        assert_eq!(pass(&mut net, 8).removed, []);
    }
}

#[test]
fn a_keyspace_drop_does_not_restart_the_countdown() {
    let mut net = cluster();
    let keyspace = net.create_keyspace("scratch", 3);
    net.cut(&[DEAD]);
    pass(&mut net, 8);
    // Node 1 alone knows of the drop, which therefore waits.
    let drop = net.begin_change(0, Change::DropKeyspace(keyspace));
    let is_dropping = |net: &Net| {
        let topology = net.nodes[0].placement().topology();
        topology.dropping_keyspaces().next().is_some()
    };
    net.hold(|_| true);
    while !is_dropping(&net) {
        net.deliver_held(|it| it.from != DEAD && it.to != DEAD);
        net.pass(1);
    }
    pass(&mut net, 1);
    assert!(is_dropping(&net));
    net.cut(&[DEAD]);
    net.deliver_held(|it| it.from != DEAD && it.to != DEAD);
    assert_eq!(net.wait_for(drop).status, Status::Ok);
    assert_eq!(pass(&mut net, 6).removed, [NodeId(4)]);
}

#[test]
fn a_survivor_that_reaches_the_node_vetoes_its_removal() {
    let mut net = cluster();
    net.cut(&[DEAD]);
    net.hold(|it| matches!((it.from, it.to), (DEAD, 0 | 1) | (0 | 1, DEAD)));
    net.connect(2, DEAD);
    net.connect(DEAD, 2);
    let status = pass(&mut net, 25);
    assert!(status.text.contains("node 3 still reaches"), "{status:?}");
    net.cut(&[DEAD]);
    assert_eq!(pass(&mut net, 8).removed, []);
    assert_eq!(pass(&mut net, 6).removed, [NodeId(4)]);
}

#[test]
fn a_node_that_returns_during_the_planning_stays() {
    let mut net = cluster();
    net.cut(&[DEAD]);
    pass(&mut net, 9);
    net.computing = Some(Vec::new());
    assert_eq!(pass(&mut net, 14).remaining_millis, Some(0));
    net.reconnect();
    net.let_go();
    for (node, computation) in net.computing.take().expect("it was set") {
        net.input(node, dunlin_node::Input::Computed(computation.run()));
    }
    assert_eq!(pass(&mut net, 3).removed, []);
}

#[test]
fn two_keepers_remove_a_node_once_and_a_new_node_makes_up_for_it() {
    let mut net = cluster();
    net.cut(&[DEAD]);
    pass(&mut net, 9);
    net.computing = Some(Vec::new());
    pass(&mut net, 14);
    for (node, computation) in net.computing.take().expect("it was set") {
        net.input(node, dunlin_node::Input::Computed(computation.run()));
    }
    assert_eq!(pass(&mut net, 3).removed, [NodeId(4)]);
    let proposers = net
        .nodes
        .iter_mut()
        .filter_map(|it| it.take_proposed_removal());
    assert!(proposers.count() > 1);
    net.settle(0);
    let new = net.join(0, None);
    net.await_share(new, 0);
    assert_eq!(pass(&mut net, 0).removed, []);
}

#[test]
fn a_drain_protects_a_node_until_it_has_run_again() {
    let mut net = cluster();
    for left in [1, 0] {
        let request = net.send(DEAD, ClientRequest::Drain(true));
        assert_eq!(net.wait_for(request).number, Some(left));
        pass(&mut net, 1);
    }
    (0..DEAD).for_each(|node| net.restart(node));
    net.cut(&[DEAD]);
    assert_eq!(pass(&mut net, 20).reason.as_deref(), Some("drained"));
    net.let_go();
    net.restart(DEAD);
    pass(&mut net, 8);
    net.cut(&[DEAD]);
    assert_eq!(pass(&mut net, 14).removed, [NodeId(4)]);
}
