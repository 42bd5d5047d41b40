//! Partitions, delay and loss. Each node impairs the packets that it sends.
//!
//! A front end is a client of all nodes, and would get around a partition. So its packets are
//! impaired too, and it has a loopback address of its own, by which the other nodes know it.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use dunlin_node::transport::{LARGEST_MTU, Link, Links, Socket};
use dunlin_protocol::NodeId;
use quinn::{Endpoint, EndpointConfig, TokioRuntime};

use super::Control;
use crate::cli::dev::chaos::order::Kind;

fn front_end_ip(node: u64) -> IpAddr {
    [127, 0, 77, node as u8].into()
}

pub(super) fn front_end_endpoint(control: &Control) -> io::Result<Endpoint> {
    let node = control.rules.borrow().node;
    let socket = Socket::bind((front_end_ip(node), 0).into())?;
    let socket = socket.impair(Box::new(control.clone()), node)?;
    let mut config = EndpointConfig::default();
    config
        .max_udp_payload_size(LARGEST_MTU)
        .map_err(io::Error::other)?;
    Endpoint::new_with_abstract_socket(config, None, socket, Arc::new(TokioRuntime))
}

impl Links for Control {
    fn to(&self, address: SocketAddr) -> Option<Link> {
        let rules = self.rules.borrow();
        let mut nodes = rules.addresses.iter().map(|(id, at)| (*id, at));
        let (to, _) = nodes.find(|it| *it.1 == address || front_end_ip(it.0) == address.ip())?;
        let faults = || {
            rules
                .faults
                .values()
                .filter(|it| it.impairs(rules.node, to))
        };
        let delay = faults().map(|it| it.by).max()?;
        let losses = faults()
            .filter(|it| it.kind != Kind::Delay)
            .map(|it| it.rate);
        Some(Link::new(NodeId(to), delay, losses.fold(0.0, f64::max)))
    }
}
