//! The failure detector says that a node is down, although it replies.

use bytes::Bytes;
use dunlin_membership::{Swim, SwimConfig, SwimEffect};
use dunlin_node::Input;
use dunlin_protocol::{BootNumber, Level, NodeId, Status, Tick};

use super::net::{Net, read};

fn datagrams(swim: &mut Swim) -> Vec<Bytes> {
    let sent = std::iter::from_fn(|| swim.poll_effect()).filter_map(|effect| match effect {
        SwimEffect::Send { bytes, .. } => Some(bytes),
        _ => None,
    });
    sent.collect()
}

/// Makes the failure detector of the first node find the second one up, and then down.
fn spread_rumour(net: &mut Net) {
    let ids = [NodeId(1), NodeId(2)];
    let [mut first, mut second] = ids.map(|id| {
        let mut swim = Swim::new(id, BootNumber(1), id.0, SwimConfig::default());
        swim.set_members(&ids);
        swim
    });
    first.join(&ids);
    for call in datagrams(&mut first) {
        assert_eq!(second.handle_datagram(Tick(0), ids[0], &call), Ok(()));
    }
    second.leave(Tick(0));
    for bytes in datagrams(&mut second) {
        let from = ids[1];
        net.input(0, Input::Datagram { from, bytes });
    }
}

/// Returns the status of a read that needs all nodes, if it ends at once.
fn read_all(net: &mut Net) -> Option<Status> {
    let request = net.ask(0, read("k", Level::All));
    net.run();
    net.outcome(request).map(|outcome| outcome.status)
}

#[test]
fn a_node_that_is_said_to_be_down_is_asked_for_as_long_as_it_replies() {
    let mut net = Net::new(3);
    assert_eq!(read_all(&mut net), Some(Status::NotFound));
    spread_rumour(&mut net);
    assert_eq!(read_all(&mut net), Some(Status::NotFound));
    net.pass_seconds(10);
    assert_eq!(read_all(&mut net), Some(Status::NotFound));

    // Its own requests still arrive, but prove nothing.
    net.hold(|message| message.to == 1);
    net.pass_seconds(3);
    assert_eq!(read_all(&mut net), Some(Status::Unavailable));
    net.let_go();
    assert_eq!(read_all(&mut net), Some(Status::NotFound));
}
