//! Clients that are slow, many or greedy, and the end of the server.

use std::net::TcpStream;
use std::time::Duration;

use dunlin_http::Settings;
use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use hyper::header::HeaderValue;

use crate::client::{Connection, Setup, connect_http2, serve, settings};

const KEY: &str = "/v1/kv/default/a";
/// Asks whether a body of this length may come. The server has reserved memory once it says yes.
const ASK: &[u8] = b"PUT /v1/kv/default/a HTTP/1.1\r\nHost: localhost\r\n\
    Expect: 100-continue\r\nContent-Length: 1048576\r\n\r\n";

fn impatient() -> Settings {
    Settings {
        stall_timeout: Duration::from_millis(500),
        longest_timeout: Duration::from_millis(500),
        ..settings()
    }
}

#[test]
#[ignore = "long"]
fn a_client_that_stalls_loses_its_connection() {
    let setup = Setup::with(impatient());
    for start in [
        "",
        "GET /healthz HTT",
        "PRI * HTTP/2.0\r\n",
        "GET /healthz HTTP/1.1\r\nA: b",
    ] {
        let mut http = setup.connect();
        http.write(start.as_bytes());
        assert!(http.is_closed(), "{start}");
    }
    let mut http = setup.connect();
    http.write(ASK);
    assert_eq!(http.read("PUT").status, 100);
    http.write(b"a part of it");
    http.read("PUT").expect(408);
    assert!(http.is_closed());
}

#[tokio::test]
async fn a_client_that_does_not_read_loses_its_connection() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    let put = client.put("a", vec![0; 1 << 20]).await;
    put.expect("it is stored");
    let server = serve(
        &setup.cluster,
        1,
        Settings {
            max_connections: 1,
            ..impatient()
        },
    );
    let request = format!("GET {KEY} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    let mut deaf = loop {
        // The connection that asked whether the server is ready may still have the place.
        let mut http = Connection::open(server.local_addr());
        if http.send("GET", "/healthz", &[], b"").status == 200 {
            break http;
        }
    };
    // The answers are larger than the buffers of any socket.
    deaf.write(request.repeat(64).as_bytes());
    assert_eq!(deaf.line(), "HTTP/1.1 200 OK");
    let get = || Connection::open(server.local_addr()).send("GET", "/healthz", &[], b"");
    assert_eq!(get().expect(503).header("retry-after"), Some("1"));
    while get().status != 200 {
        std::thread::yield_now();
    }
}

/// Clients may take hours to send or to read large values.
#[test]
#[ignore = "long"]
fn large_values_in_flight_leave_memory_for_small_ones() {
    let setup = Setup::with(Settings {
        memory: 4 << 20,
        ..settings()
    });
    let mut first = setup.connect();
    first.write(ASK);
    assert_eq!(first.read("PUT").status, 100);
    let mut second = setup.connect();
    second.write(ASK);
    let refused = second.read("PUT").expect(503);
    assert_eq!(refused.json()["code"], "OVERLOADED");
    // Small requests do not wait for large values.
    let mut small = setup.connect();
    small.send("PUT", KEY, &[], b"1").expect(204);
    small.send("GET", KEY, &[], b"").expect(200);
    first.write(&vec![0; 1 << 20]);
    first.read("PUT").expect(204);
    let large = setup.connect().send("GET", KEY, &[], b"").expect(200);
    assert_eq!(large.body.len(), 1 << 20);
}

#[tokio::test]
async fn slow_downloads_leave_memory_for_lists_batches_and_ranges() {
    let setup = Setup::with(Settings {
        memory: 16 << 20,
        ..settings()
    });
    let client = setup.cluster.client().await.expect("it answers");
    let put = client.put("film", vec![0; 3 << 20]).await;
    put.expect("it is stored");
    let film = "/v1/kv/default/film";
    let mut slow = connect_http2(setup.server.local_addr(), 1).await;
    let mut downloads = Vec::new();
    loop {
        let answer = slow.send_request(get(&setup, &format!("{film}?timeout=1s")));
        match answer.await.expect("it answers") {
            refused if refused.status() == 503 => break,
            download => downloads.push(download),
        }
    }
    assert!(downloads.iter().all(|download| download.status() == 200));
    assert_eq!(
        downloads.len(),
        2,
        "3 MiB for the first one, and 2 MiB for the second"
    );

    let mut http = setup.connect();
    let json = [("Content-Type", "application/json")];
    let lines = [("Accept", "application/x-ndjson")];
    http.send("GET", "/v1/kv/default?limit=1", &[], b"")
        .expect(200);
    http.send("GET", "/v1/kv/default", &lines, b"").expect(200);
    http.send("GET", film, &[("Range", "bytes=0-9")], b"")
        .expect(206);
    http.send("HEAD", film, &[], b"").expect(200);
    let batch = br#"{"items": [{"op": "get", "key": "a"}, {"op": "get", "key": "b"}]}"#;
    http.send("POST", "/v1/kv/default:batch", &json, batch)
        .expect(200);
    let incr = br#"{"key": "n", "return_current": true}"#;
    http.send("POST", "/v1/kv/default:incr", &json, incr)
        .expect(200);
    http.write(b"PUT /v1/kv/default/b HTTP/1.1\r\nHost: localhost\r\n");
    http.write(b"Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n");
    http.read("PUT").expect(204);
}

#[test]
fn an_idle_connection_stays_as_long_as_is_announced() {
    let setup = Setup::with(impatient());
    let mut resting = setup.connect();
    let answer = resting.send("GET", "/healthz", &[], b"");
    assert_eq!(answer.header("keep-alive"), Some("timeout=620"));
    // This takes as long as a client may stall.
    assert!(setup.connect().is_closed());
    resting.send("GET", "/healthz", &[], b"").expect(200);

    let brief = Settings {
        idle_timeout: Duration::from_millis(1),
        ..settings()
    };
    let server = serve(&setup.cluster, 1, brief);
    let mut resting = Connection::open(server.local_addr());
    resting.send("GET", "/healthz", &[], b"").expect(200);
    assert!(resting.is_closed());
}

fn get(setup: &Setup, path: &str) -> Request<Full<Bytes>> {
    let request = Request::get(format!("http://{}{path}", setup.server.local_addr()));
    request.body(Full::default()).expect("it is valid")
}

/// With HTTP/2, a client can send requests while it leaves a response unread. That must not keep
/// the memory of the response for ever.
#[tokio::test]
async fn a_client_that_does_not_read_one_response_loses_its_connection() {
    let setup = Setup::with(impatient());
    let client = setup.cluster.client().await.expect("it answers");
    let put = client.put("a", vec![0; 100_000]).await;
    put.expect("it is stored");
    let mut http = connect_http2(setup.server.local_addr(), 1).await;
    let unread = http.send_request(get(&setup, KEY)).await;
    assert_eq!(unread.as_ref().expect("it answers").status(), 200);
    let asking = async { while http.send_request(get(&setup, "/healthz")).await.is_ok() {} };
    let closed = tokio::time::timeout(Duration::from_secs(60), asking).await;
    assert!(closed.is_ok(), "the connection stays open");
}

/// With HTTP/2, a header field takes one byte on the way, and much more in memory.
#[tokio::test]
async fn a_request_has_few_header_fields() {
    let setup = Setup::new();
    let mut http = connect_http2(setup.server.local_addr(), 1 << 16).await;
    for (fields, status) in [(100, 200), (101, 431)] {
        let mut request = get(&setup, "/healthz");
        for _ in 0..fields {
            let field = HeaderValue::from_static("");
            request.headers_mut().append("a", field);
        }
        let answer = http.send_request(request).await.expect("it answers");
        assert_eq!(answer.status(), status);
    }
}

#[test]
fn a_server_that_ends_answers_what_is_in_flight() {
    let Setup { server, cluster } = Setup::new();
    let address = server.local_addr();
    let (mut busy, mut idle) = (Connection::open(address), Connection::open(address));
    idle.send("GET", "/healthz", &[], b"").expect(200);
    busy.write(ASK);
    assert_eq!(busy.read("PUT").status, 100);
    let draining = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let drained = server.drain(Duration::from_secs(60));
        runtime.expect("it starts").block_on(drained);
    });
    assert!(idle.is_closed());
    while TcpStream::connect(address).is_ok() {
        std::thread::yield_now();
    }
    busy.write(&vec![0; 1 << 20]);
    busy.read("PUT").expect(204);
    assert!(busy.is_closed());
    draining.join().expect("it ends");
    drop(cluster);
}
