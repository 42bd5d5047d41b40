//! Traces, as a collector on this machine receives them.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use dunlin_client::{Client, KeyspaceId, Options, TraceParent, in_trace};
use serde_json::{Value, json};

use super::Home;
use super::metrics::scrape;
use crate::transport::run;

const KEY: &str = "a-private-key";
const VALUE: &str = "a-private-value";
/// The span of the application.
const CALLER: u64 = 0xc0ffee;

/// Starts a collector that is overloaded at its first request. Returns its address, and the bodies
/// that it takes.
fn collector() -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    let (bodies, taken) = channel();
    std::thread::spawn(move || {
        for (count, stream) in listener.incoming().enumerate() {
            let mut stream = stream.expect("a connection");
            let (_, body) = receive(&mut stream);
            if count > 0 && bodies.send(String::from_utf8(body).expect("text")).is_err() {
                return;
            }
            let status = if count > 0 { "200 OK" } else { "503 Busy" };
            respond(&mut stream, status, "{}");
        }
    });
    (url, taken)
}

/// Reads the head and the body of an export request.
fn receive(stream: &mut TcpStream) -> (Vec<String>, Vec<u8>) {
    let mut stream = BufReader::new(stream);
    let lines = stream.by_ref().lines().map_while(Result::ok);
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    assert_eq!(head[0], "POST /v1/traces HTTP/1.1");
    assert!(head.contains(&"content-type: application/json".to_owned()));
    let len = head
        .iter()
        .find_map(|it| it.strip_prefix("content-length: "));
    let mut body = vec![0; len.expect("a length").parse().expect("a number")];
    stream.read_exact(&mut body).expect("a body");
    (head, body)
}

fn respond(stream: &mut TcpStream, status: &str, body: &str) {
    let len = body.len();
    let response =
        format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {len}\r\n\r\n{body}");
    stream.write_all(response.as_bytes()).expect("it reads");
}

/// Returns the spans of one trace.
fn spans_of(bodies: &[String], trace: u128) -> Vec<Value> {
    let list = |value: &Value| value.as_array().expect("a list").clone();
    let bodies = bodies.iter().map(|it| it.parse::<Value>().expect("JSON"));
    let nodes = bodies.flat_map(|body| list(&body["resourceSpans"]));
    let spans = nodes.flat_map(|node| {
        assert_eq!(attribute(&node["resource"], "service.name"), Some("dunlin"));
        list(&node["scopeSpans"][0]["spans"])
    });
    let trace = format!("{trace:032x}");
    spans.filter(|span| span["traceId"] == *trace).collect()
}

fn attribute<'a>(of: &'a Value, key: &str) -> Option<&'a str> {
    let found = of["attributes"]
        .as_array()?
        .iter()
        .find(|it| it["key"] == key)?;
    found["value"].as_object()?.values().next()?.as_str()
}

/// Returns the way from the application's span down to each span, such as `cas@1/hand over@1`.
/// Leaves out those whose parent has not arrived.
fn paths(spans: &[Value]) -> BTreeSet<String> {
    fn path(span: &Value, spans: &[Value]) -> Option<String> {
        let own = format!(
            "{}@{}",
            span["name"].as_str()?,
            attribute(span, "dunlin.node")?
        );
        if span["parentSpanId"] == *format!("{CALLER:016x}") {
            return Some(own);
        }
        let parent = spans
            .iter()
            .find(|it| it["spanId"] == span["parentSpanId"])?;
        Some(format!("{}/{own}", path(parent, spans)?))
    }
    spans.iter().filter_map(|span| path(span, spans)).collect()
}

/// Creates a key over HTTP, on the condition that it is absent.
fn create_over_http(home: &Home, key: &str, traceparent: &str) {
    let context = std::fs::read_to_string(home.path("d/context.toml")).expect("there");
    let context: toml::Table = context.parse().expect("TOML");
    let address = context["http"][0].as_str().expect("an address");
    let mut stream = TcpStream::connect(address).expect("it listens");
    let request = format!(
        "PUT /v1/kv/default/{key} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\
         If-None-Match: *\r\ntraceparent: {traceparent}\r\nContent-Length: 1\r\n\r\n1"
    );
    stream.write_all(request.as_bytes()).expect("it reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("it answers");
    assert!(response.starts_with("HTTP/1.1 20"), "{response}");
}

#[test]
#[ignore = "long"]
fn a_compare_and_set_is_traced_across_three_nodes() {
    let (home, (url, taken)) = (Home::new(), collector());
    let dev = home.dev_with("d", 3, &["--traces", &url]);
    let parent = |trace, is_sampled| TraceParent::new(trace, CALLER, is_sampled).expect("ids");
    create_over_http(&home, "a", &parent(2, false).to_string());
    create_over_http(&home, "b", "00-wrong");
    create_over_http(&home, "c", &parent(3, true).to_string());

    let mut bodies = Vec::new();
    let mut await_paths = |trace, is_whole: &dyn Fn(&BTreeSet<String>) -> bool| {
        while !is_whole(&paths(&spans_of(&bodies, trace))) {
            let next = taken.recv_timeout(Duration::from_secs(30));
            bodies.push(next.unwrap_or_else(|_| panic!("{:#?}", paths(&spans_of(&bodies, trace)))));
        }
        spans_of(&bodies, trace)
    };
    await_paths(3, &|paths| {
        (paths.iter()).any(|it| it.starts_with("cas@") && it.contains("replica accept"))
    });

    // On a busy machine, a node may do without a hand-over. The receipt does not tell that.
    let mut traces = 10..15;
    let (spans, coordinator, proposer, trace) = loop {
        let trace = traces.next().expect("an operation is handed over");
        let (mut coordinator, mut proposer) = (0, 0);
        run(async {
            let mut options = Options::from_context(home.path("d/context.toml")).expect("valid");
            options.contact_points.truncate(1);
            let client = Client::connect(options).await.expect("connected");
            client.prefer_contacted_node();
            coordinator = client.contacted_node().0;
            let topology = client.topology();
            let first = |key: &str| {
                let partition = topology.partition_of(KeyspaceId::DEFAULT, key.as_bytes());
                let replicas = topology.replicas(KeyspaceId::DEFAULT, partition);
                replicas.and_then(|it| it.nodes().next()).expect("one").0
            };
            let mut keys = (0..).map(|number| format!("{KEY}-{trace}-{number}"));
            let key = keys.find(|key| first(key) != coordinator).expect("some");
            proposer = first(&key);
            let version = client.put(&key, "old").await.expect("written").version;
            let swap = client.put(&key, VALUE).if_version(version);
            in_trace(parent(trace, true), swap).await.expect("swapped");
        });
        let spans = await_paths(trace, &|paths| !paths.is_empty());
        let is_own = |it: &&Value| attribute(it, "dunlin.node") == Some(&coordinator.to_string());
        let own = spans
            .iter()
            .filter(is_own)
            .filter_map(|it| it["name"].as_str());
        let own = Vec::from_iter(own.filter(|it| *it == "hand over" || it.ends_with("round")));
        if own == ["hand over"] {
            break (spans, coordinator, proposer, trace);
        }
    };
    let request = spans.iter().find(|it| it["name"] == "cas").expect("there");
    for (key, value) in [
        ("db.namespace", "default"),
        ("dunlin.level", "serial"),
        ("dunlin.code", "OK"),
    ] {
        assert_eq!(attribute(request, key), Some(value), "{request}");
    }
    let decision = format!("cas@{coordinator}/hand over@{coordinator}/decide cas@{proposer}");
    // A fast round needs no Prepare, and batched Commits are not traced.
    let (mut expected, step) = (BTreeSet::new(), "accept");
    for node in 1..=3 {
        let call = format!("{decision}/{step} round@{proposer}/call {step}@{proposer}");
        expected.insert(if node == proposer {
            format!("{call}/wait for sync@{node}")
        } else {
            format!("{call}/replica {step}@{node}/wait for sync@{node}")
        });
    }
    await_paths(trace, &|paths| paths.is_superset(&expected));
    // A node that stops sends what is left.
    create_over_http(&home, "d", &parent(4, true).to_string());
    assert!(
        scrape(&home, 0).contains("dunlin_spans_dropped_total{node=\"1\",cause=\"collector\"} 0")
    );
    dev.stop();
    bodies.extend(taken.try_iter());
    assert!(!paths(&spans_of(&bodies, 4)).is_empty());

    let spans = spans_of(&bodies, trace);
    assert_eq!(spans_of(&bodies, 2), [] as [Value; 0], "it was not sampled");
    assert!(
        !bodies
            .iter()
            .any(|it| it.contains(KEY) || it.contains(VALUE))
    );
    let time = |span: &Value, name: &str| {
        let nanos = span[name].as_str().and_then(|it| it.parse().ok());
        Duration::from_nanos(nanos.expect("a time"))
    };
    let began = time(request, "startTimeUnixNano");
    for span in &spans {
        // The nodes share a clock, but each reads it at another moment.
        let (start, end) = (
            time(span, "startTimeUnixNano"),
            time(span, "endTimeUnixNano"),
        );
        assert!(start <= end && start.abs_diff(began) < Duration::from_secs(30));
    }
    let now = Duration::from_millis(dunlin_node::system_time().0);
    assert!(began.abs_diff(now) < Duration::from_secs(120), "{request}");
}

#[test]
#[ignore = "long"]
fn a_collector_that_hangs_costs_only_spans() {
    let home = Home::new();
    let first = home.dev(1);
    first.stop();
    let file = home.path("d/n1/config.toml");
    let settings = "\n[tracing]\nqueue_bytes = \"64KiB\"\nshow_keys = true\n";
    std::fs::write(
        &file,
        std::fs::read_to_string(&file).expect("text") + settings,
    )
    .expect("saved");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    let mut node = (home.program())
        .args(["serve", "--stop-with-stdin", "--config", "d/n1/config.toml"])
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", url)
        .env("OTEL_EXPORTER_OTLP_HEADERS", "x-token=a%20b")
        .env("OTEL_TRACES_SAMPLER", "always_on")
        .stdin(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("it starts");
    (home.dunlin("--context d/context.toml put shown 1 --timeout 30s")).expect(0);
    run(async {
        let client = super::library::connect(&home).await;
        let mut writes = tokio::task::JoinSet::new();
        for key in 0..500 {
            let client = client.clone();
            writes.spawn(async move { client.put(key.to_string(), VALUE).await });
        }
        let written = writes.join_all().await;
        assert!(written.iter().all(Result::is_ok));
    });
    let shown = scrape(&home, 0);
    let series = "dunlin_spans_dropped_total{node=\"1\",cause=\"queue\"} ";
    let dropped = shown.lines().find_map(|line| line.strip_prefix(series));
    let dropped: f64 = dropped.and_then(|it| it.parse().ok()).expect("a number");
    assert!(dropped > 500.0, "{dropped}");
    drop(node.stdin.take());
    assert!(node.wait().expect("it ends").success());

    let (mut stream, mut request) = (listener.accept().expect("it waits").0, Vec::new());
    // The node has gone without an answer, which may have reset the connection.
    let _ = stream.read_to_end(&mut request);
    let request = String::from_utf8_lossy(&request);
    assert!(request.contains("x-token: a b\r\n") && !request.contains(VALUE));
    assert!(request.contains(r#"{"key":"dunlin.key","value":{"stringValue":"shown"}}"#));
}

#[test]
#[ignore = "long"]
fn the_exporter_follows_otlp_and_its_variables() {
    let home = Home::new();
    let first = home.dev(1);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    first.stop();
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    let mut node = (home.program())
        .args(["serve", "--stop-with-stdin", "--config", "d/n1/config.toml"])
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", url)
        .env("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip")
        .env("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "1")
        .env("OTEL_BSP_EXPORT_TIMEOUT", "60000")
        .env("OTEL_TRACES_SAMPLER", "always_on")
        .env("OTEL_PROPAGATORS", "b3")
        .stdin(Stdio::piped())
        .stderr(std::fs::File::create(home.path("log")).expect("created"))
        .spawn()
        .expect("it starts");
    for _ in 0..3 {
        (home.dunlin("--context d/context.toml put k 1 --timeout 30s")).expect(0);
    }
    let partial =
        |count, why: &str| json!({"partialSuccess": {"rejectedSpans": count, "errorMessage": why}});
    let responses = [
        ("503 Busy", json!({})),
        ("200 OK", partial("0", "deprecated\nfield")),
        ("200 OK", partial("1", &"too old ".repeat(4_000))),
        ("500 Error", json!({"message": "no tenant"})),
        (
            "429 Busy\r\nretry-after: Fri, 01 Jan 2100 00:00:00 GMT",
            json!({}),
        ),
    ];
    let bodies = responses.map(|(status, response)| {
        let mut stream = listener.accept().expect("a connection").0;
        let ((head, packed), mut body) = (receive(&mut stream), String::new());
        assert!(head.contains(&"content-encoding: gzip".to_owned()));
        (flate2::read::GzDecoder::new(&packed[..]).read_to_string(&mut body)).expect("gzip");
        assert_eq!(body.matches("startTimeUnixNano").count(), 1);
        respond(&mut stream, status, &response.to_string());
        body
    });
    assert_eq!(bodies[0], bodies[1]);
    assert_eq!(BTreeSet::from(bodies).len(), 4, "only the 503 is retried");
    // The last batch cannot be retried within its timeout.
    let dropped = "dunlin_spans_dropped_total{node=\"1\",cause=\"collector\"} 3";
    assert!((0..super::LOOKS).any(|_| scrape(&home, 0).contains(dropped)));
    drop(node.stdin.take());
    assert!(node.wait().expect("it ends").success());
    listener.set_nonblocking(true).expect("set");
    assert!(listener.accept().is_err(), "later batches wait, too");
    let log = std::fs::read_to_string(home.path("log")).expect("text");
    for part in [
        "OTEL_PROPAGATORS is ignored",
        "deprecated\\",
        "too old",
        "no tenant",
    ] {
        assert!(log.contains(part), "{part}: {log}");
    }
}
