//! `/healthz` and `/readyz` follow the nodes of the interface.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dunlin_client::NodeId;
use dunlin_http::{Cluster, Server};
use dunlin_sim::Local;

use crate::access::closed;
use crate::client::{Connection, Setup, settings};

#[test]
fn healthz_fails_while_a_node_is_stuck() {
    dunlin_tidy::deadline();
    let local = Local::start(1).expect("it starts");
    let (options, is_stuck) = (local.options(), Arc::new(AtomicBool::new(false)));
    let (credentials, seen) = (options.credentials.clone(), is_stuck.clone());
    let cluster = Cluster::new(vec![NodeId(1)], options, move || Ok(credentials.clone()));
    let cluster = cluster.with_liveness(move || {
        if seen.load(Ordering::Relaxed) {
            Err("node 2 is stuck".to_owned())
        } else {
            Ok(())
        }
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

#[test]
fn readyz_checks_a_keyspace_and_a_level_without_a_token() {
    let setup = Setup::with(closed());
    let mut http = setup.connect();
    for (query, status, part) in [
        ("verbose&a=1&a=%", 200, ""),
        ("keyspace=default", 200, ""),
        ("keyspace=default&consistency=QUORUM&read_only", 200, ""),
        ("consistency=bounded(10s)&_=1", 200, ""),
        ("consistency=two", 503, "even with all nodes up"),
        ("keyspace=missing", 503, "no keyspace is named"),
        ("keyspace=default&consistency=most", 400, "not a level"),
        ("keyspace=default&level=all", 400, "called `consistency`"),
    ] {
        let answer = http.send("GET", &format!("/readyz?{query}"), &[], b"");
        let text = String::from_utf8_lossy(&answer.body);
        assert!(
            answer.status == status && text.contains(part),
            "{query}: {text}"
        );
    }
}

#[test]
fn more_replicas_than_nodes_get_a_warning() {
    let setup = Setup::new();
    let (mut http, json) = (setup.connect(), [("Content-Type", "application/json")]);
    for (method, replicas) in [("PUT", 5), ("PATCH", 1), ("PATCH", 2)] {
        let body = format!(r#"{{"replicas": {replicas}}}"#);
        let answer = http.send(method, "/v1/keyspaces/k", &json, body.as_bytes());
        let is_warned = answer.expect(204).header("dunlin-warning").is_some();
        assert_eq!(is_warned, replicas > 1);
    }
}
