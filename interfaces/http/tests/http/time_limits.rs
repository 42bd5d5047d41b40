//! A request has its time limit once, however many steps it takes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dunlin_client::{Error, Observer, Options};
use dunlin_protocol::message::ScanRequest;
use dunlin_protocol::{OpId, Operation, Outcome};
use dunlin_sim::Local;
use serde_json::json;

use crate::client::{Connection, serve_with, settings};

const JSON: (&str, &str) = ("Content-Type", "application/json");

/// Counts the operations that the interface begins.
#[derive(Debug, Default)]
struct Counter(AtomicU64);

impl Observer for Counter {
    fn began(&self, _: &Operation) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }

    fn ended(&self, _: u64, _: OpId, _: &Outcome) {}

    fn page_began(&self, _: &ScanRequest) -> u64 {
        0
    }

    fn page_ended(&self, _: u64, _: Result<usize, &Error>) {}
}

#[test]
#[ignore = "long"]
fn a_batch_begins_no_item_after_its_time() {
    dunlin_tidy::deadline();
    let (cluster, counter) = (
        Local::start(1).expect("it starts"),
        Arc::new(Counter::default()),
    );
    let options = Options {
        observer: Some(counter.clone()),
        ..cluster.options()
    };
    let server = serve_with(options, 1, settings());
    drop(cluster);
    let items = vec![json!({"op": "get", "key": "a"}); 1_000];
    let body = json!({"items": items}).to_string();
    for query in ["?timeout=300ms", ""] {
        let path = format!("/v1/kv/default:batch{query}");
        let mut http = Connection::open(server.local_addr());
        let answer = http
            .send("POST", &path, &[JSON], body.as_bytes())
            .expect(200);
        assert_eq!(answer.json()["results"][999]["code"], "READ_TIMEOUT");
        // One slice, or one window of single requests once the connection is known to be lost.
        let begun = counter.0.swap(0, Ordering::Relaxed);
        assert!([128, 16].contains(&begun), "{query}: {begun}");
    }
}

#[test]
fn a_change_of_a_keyspace_that_runs_out_of_time_is_in_doubt() {
    dunlin_tidy::deadline();
    let cluster = Local::start(1).expect("it starts");
    let server = serve_with(cluster.options(), 1, settings());
    drop(cluster);
    let mut http = Connection::open(server.local_addr());
    let listed = http.send("GET", "/v1/keyspaces?timeout=10ms", &[], b"");
    assert_eq!(listed.expect(504).json()["code"], "READ_TIMEOUT");
    let dropped = http.send("DELETE", "/v1/keyspaces/k?timeout=10ms", &[], b"");
    assert!(dropped.expect(504).text().contains("send it again"));
}

/// The interface has to ask the cluster for a keyspace that it does not know.
#[test]
fn the_look_for_a_keyspace_has_the_time_of_the_request() {
    dunlin_tidy::deadline();
    let cluster = Local::start(1).expect("it starts");
    let options = Options {
        timeout: Duration::from_secs(3_600),
        ..cluster.options()
    };
    let server = serve_with(options, 1, settings());
    drop(cluster);
    let mut http = Connection::open(server.local_addr());
    for request in [
        "GET ",
        "GET /a",
        "PUT /a",
        "DELETE /a",
        "POST :incr",
        "POST :batch",
    ] {
        let (method, rest) = request.split_once(' ').expect("two words");
        let path = format!("/v1/kv/other{rest}?timeout=10ms");
        http.send(method, &path, &[JSON], b"").expect(504);
    }
}

#[test]
fn a_request_that_finds_no_capacity_in_the_client_does_not_hear_of_its_options() {
    dunlin_tidy::deadline();
    let (cluster, counter) = (
        Local::start(1).expect("it starts"),
        Arc::new(Counter::default()),
    );
    let options = Options {
        max_bytes_in_flight: 1,
        observer: Some(counter.clone()),
        ..cluster.options()
    };
    let server = serve_with(options, 1, settings());
    drop(cluster);
    let mut first = Connection::open(server.local_addr());
    first.write(b"GET /v1/kv/default/a?timeout=60s HTTP/1.1\r\nHost: localhost\r\n\r\n");
    while counter.0.load(Ordering::Relaxed) == 0 {
        std::thread::yield_now();
    }
    let mut second = Connection::open(server.local_addr());
    let refused = second.send("DELETE", "/v1/kv/default/a?timeout=100ms", &[], b"");
    let refused = refused.expect(503);
    assert!(!refused.text().contains('`'), "{}", refused.text());
}
