//! `/healthz` follows the nodes of the interface.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dunlin_client::NodeId;
use dunlin_http::{Cluster, Server};
use dunlin_sim::Local;

use crate::client::{Connection, settings};

#[test]
fn healthz_fails_while_a_node_is_stuck() {
    let local = Local::start(1).expect("it starts");
    let (options, is_stuck) = (local.options(), Arc::new(AtomicBool::new(false)));
    let (credentials, seen) = (options.credentials.clone(), is_stuck.clone());
    let cluster = Cluster::new(vec![NodeId(1)], options, move || Ok(credentials.clone()));
    let cluster = cluster.with_liveness(move || match seen.load(Ordering::Relaxed) {
        true => Err("node 2 is stuck".to_owned()),
        false => Ok(()),
    });
    let server = Server::start(settings(), cluster).expect("it starts");
    let mut http = Connection::open(server.local_addr());
    for (stuck, status) in [(false, 200), (true, 503), (false, 200)] {
        is_stuck.store(stuck, Ordering::Relaxed);
        let answer = http.send("GET", "/healthz", &[], b"").expect(status);
        let text = String::from_utf8_lossy(&answer.body);
        assert_eq!(text.contains("node 2 is stuck"), stuck, "{text}");
    }
}
