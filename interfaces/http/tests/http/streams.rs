//! Answers that come piece by piece: one that fails never looks complete.

use std::io::Read;
use std::process::Child;
use std::sync::{Arc, Mutex};

use dunlin_client::{Error, Observer, Options};
use dunlin_http::Server;
use dunlin_protocol::message::ScanRequest;
use dunlin_protocol::{OpId, Operation, Outcome};
use dunlin_sim::Local;
use http_body_util::{BodyExt, Full};
use hyper::Request;
use serde_json::{Value, json};

use crate::client::{Connection, Setup, connect_http2, serve_with, settings};
use crate::nginx::Nginx;

const LINES: (&str, &str) = ("Accept", "application/x-ndjson");
const CURL_LINES: [&str; 2] = ["-H", "Accept: application/x-ndjson"];
const LIST: &str = "/v1/kv/default?timeout=1s";
/// The exit code of curl for a response that broke off.
const PARTIAL: Option<i32> = Some(18);
/// Keys in the first page of a stream.
const PAGE: usize = 256;

/// Ends a cluster when the interface asks for a page that is not the first one, or when it has read
/// a key.
#[derive(Debug)]
struct Saboteur(Mutex<Option<Local>>);

impl Saboteur {
    fn strike(&self) {
        drop(self.0.lock().expect("no panic").take());
    }
}

impl Observer for Saboteur {
    fn began(&self, _: &Operation) -> u64 {
        0
    }

    fn ended(&self, _: u64, _: OpId, _: &Outcome) {
        self.strike();
    }

    fn page_began(&self, request: &ScanRequest) -> u64 {
        if request.cursor.is_some() {
            self.strike();
        }
        0
    }

    fn page_ended(&self, _: u64, _: Result<usize, &Error>) {}
}

async fn fill(cluster: &Local, keys: usize) {
    let client = cluster.client().await.expect("it answers");
    let puts = (0..keys).map(|key| client.put(key.to_string(), "1"));
    assert!(client.write_many(puts).await.iter().all(Result::is_ok));
}

fn sabotaged(cluster: Local) -> Server {
    let options = cluster.options();
    let observer = Arc::new(Saboteur(Mutex::new(Some(cluster))));
    let options = Options {
        observer: Some(observer),
        ..options
    };
    serve_with(options, 1, settings())
}

/// Returns an interface whose cluster ends after the first page of a list.
async fn failing_after_a_page() -> Server {
    dunlin_tidy::deadline();
    let cluster = Local::start(1).expect("it starts");
    fill(&cluster, PAGE + 1).await;
    sabotaged(cluster)
}

/// Returns the objects of a stream. Lines of the head and the lengths of chunks are none.
fn objects(bytes: &[u8]) -> Vec<Value> {
    let lines = bytes.split(|byte| *byte == b'\n');
    let lines = lines.filter(|line| line.starts_with(b"{"));
    lines
        .map(|line| serde_json::from_slice(line).expect("an object"))
        .collect()
}

#[track_caller]
fn assert_page_and_error(bytes: &[u8]) {
    let objects = objects(bytes);
    let (last, keys) = objects.split_last().expect("there are lines");
    assert!(
        last["code"].is_string() && last["cursor"].is_string(),
        "{last}"
    );
    assert_eq!(keys.len(), PAGE);
}

fn ask(server: &Server, path: &str, version: &str) -> Connection {
    let mut http = Connection::open(server.local_addr());
    let head = format!(
        "GET {path} HTTP/{version}\r\nHost: localhost\r\n{}: {}\r\n\r\n",
        LINES.0, LINES.1
    );
    http.write(head.as_bytes());
    http
}

#[test]
fn a_stream_that_fails_at_once_has_the_status_of_its_error() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let refused = http.send("GET", "/v1/kv/default?consistency=9", &[LINES], b"");
    assert_eq!(refused.expect(400).json()["code"], "INVALID_LEVEL");
    drop(setup.cluster);
    let failed = http.send("GET", "/v1/kv/default?timeout=100ms", &[LINES], b"");
    assert!(failed.status >= 500 && failed.json()["code"].is_string());
}

#[tokio::test]
#[ignore = "long"]
async fn a_stream_that_fails_later_ends_with_the_error() {
    for version in ["1.0", "1.1"] {
        let server = failing_after_a_page().await;
        let (answer, _) = ask(&server, LIST, version).rest();
        assert_page_and_error(&answer);
        assert!(!answer.ends_with(b"\r\n0\r\n\r\n"), "the chunks break off");
    }
}

#[tokio::test]
async fn the_error_waits_for_the_window_of_http2() {
    let server = failing_after_a_page().await;
    let mut http = connect_http2(server.local_addr(), 50).await;
    let request = Request::get(format!("http://{}{LIST}", server.local_addr()));
    let request = request.header(LINES.0, LINES.1).body(Full::default());
    let answer = http.send_request(request.expect("it is valid")).await;
    let (mut body, mut bytes) = (answer.expect("it answers").into_body(), Vec::new());
    while let Ok(frame) = body.frame().await.expect("it does not end in order") {
        bytes.extend(frame.into_data().unwrap_or_default());
    }
    assert_page_and_error(&bytes);
}

#[tokio::test]
#[ignore = "needs outside programs"]
async fn the_error_of_a_stream_gets_through_nginx() {
    for (directives, exit) in [("", Some(0)), ("proxy_http_version 1.1;", PARTIAL)] {
        let server = failing_after_a_page().await;
        let Some(nginx) = Nginx::start(server.local_addr(), directives) else {
            return;
        };
        let listed = nginx.curl(&format!("{LIST}&summary=true"), &CURL_LINES);
        assert_page_and_error(&listed.stdout);
        assert_eq!(listed.status.code(), exit, "{directives}");
    }
}

#[tokio::test]
async fn a_summary_says_that_a_stream_is_complete() {
    let setup = Setup::new();
    fill(&setup.cluster, PAGE + 1).await;
    let last = |query: &str| {
        let (answer, is_reset) =
            ask(&setup.server, &format!("/v1/kv/default?{query}"), "1.0").rest();
        assert!(!is_reset);
        objects(&answer).pop()
    };
    assert!(last("").is_some_and(|line| line["key"].is_string()));
    assert_eq!(last("limit=0"), None);
    let whole = json!({"complete": true, "count": PAGE + 1});
    assert_eq!(last("summary=true"), Some(whole));
    let none = json!({"complete": true, "count": 0});
    assert_eq!(last("summary=true&prefix=x"), Some(none));
    let some = last("summary=true&limit=7").expect("a line");
    let cursor = some["cursor"].as_str().expect("there are more");
    let rest = json!({"complete": true, "count": PAGE + 1 - 7});
    assert_eq!(last(&format!("summary=true&cursor={cursor}")), Some(rest));
}

/// Waits for the first byte of curl's output, lets something fail, and returns how curl ends.
fn interrupt(mut curl: Child, failure: impl FnOnce()) -> Option<i32> {
    let output = curl.stdout.as_mut().expect("it is piped");
    output.read_exact(&mut [0]).expect("the response begins");
    failure();
    curl.wait_with_output().expect("it ends").status.code()
}

/// Nobody is left to send an error line, and HTTP/1.0 has no last chunk to leave out.
#[tokio::test]
#[ignore = "needs outside programs"]
async fn a_stream_whose_server_ends_breaks_off_behind_nginx() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    // As JSON, they are larger than the buffers of all sockets.
    let puts = (0..16).map(|key| client.put(key.to_string(), vec![1; 200 << 10]));
    assert!(client.write_many(puts).await.iter().all(Result::is_ok));
    let Some(nginx) = Nginx::start(setup.server.local_addr(), "") else {
        return;
    };
    let curl = nginx.begin("/v1/kv/default", &CURL_LINES);
    assert_eq!(interrupt(curl, || drop(setup.server)), PARTIAL);
}

#[tokio::test]
#[ignore = "needs outside programs"]
async fn a_download_that_fails_half_way_breaks_off_behind_nginx() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    let put = client.put("film", vec![0; 24 << 20]).await;
    put.expect("it is stored");
    let Some(nginx) = Nginx::start(setup.server.local_addr(), "") else {
        return;
    };
    let curl = nginx.begin("/v1/kv/default/film?timeout=2s", &["--fail"]);
    assert_eq!(interrupt(curl, || drop(setup.cluster)), PARTIAL);
}

#[tokio::test]
async fn a_download_without_its_first_chunk_has_the_status_of_the_error() {
    for headers in [&[][..], &[("Range", "bytes=0-9")]] {
        dunlin_tidy::deadline();
        let cluster = Local::start(1).expect("it starts");
        let client = cluster.client().await.expect("it answers");
        let put = client.put("film", vec![0; 300 << 10]).await;
        put.expect("it is stored");
        let server = sabotaged(cluster);
        let mut http = Connection::open(server.local_addr());
        let failed = http.send("GET", "/v1/kv/default/film?timeout=500ms", headers, b"");
        assert!(failed.status >= 500 && failed.json()["code"].is_string());
    }
}
