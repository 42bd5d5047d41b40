//! `/metrics`, without the part of a node.

use crate::client::Setup;

#[test]
fn requests_and_connections_are_counted() {
    let setup = Setup::new();
    let mut connection = setup.connect();
    assert_eq!(connection.send("BREW", "/v1/cluster", &[], b"").status, 405);
    assert_eq!(connection.send("GET", "/nothing", &[], b"").status, 404);
    let response = connection.send("GET", "/metrics", &[], b"");
    assert_eq!(response.status, 200);
    let kind = response.header("content-type").expect("it has a type");
    assert!(kind.starts_with("text/plain; version=0.0.4"), "{kind}");
    let text = String::from_utf8(response.body).expect("text");
    for line in [
        "# TYPE dunlin_http_requests_total counter",
        "dunlin_http_requests_total{method=\"other\",status=\"405\"} 1",
        "dunlin_http_requests_total{method=\"GET\",status=\"404\"} 1",
        "dunlin_http_refused_connections_total 0",
        "dunlin_http_memory_bytes 0",
    ] {
        assert!(text.lines().any(|shown| shown == line), "{line}: {text}");
    }
}
