//! A part of a request that would have no effect, or another one, is refused.

use crate::client::Setup;

const KEY: &str = "/v1/kv/default/a";
const JSON: (&str, &str) = ("Content-Type", "application/json");
const PUT: &str = r#"{"key": "a", "value": "new"}"#;
const BATCH: &str = r#"{"items": [{"op": "put", "key": "a", "value": "new"}]}"#;

/// The method and the path, the headers, the body, the status, and a word of the error.
type Row<'a> = (&'a str, &'a [(&'a str, &'a str)], &'a str, u16, &'a str);

#[test]
fn what_nobody_would_heed_is_refused_and_changes_nothing() {
    let setup = Setup::new();
    let mut http = setup.connect();
    http.send("PUT", KEY, &[], b"old").expect(204);
    http.send("PUT", "/v1/keyspaces/k", &[], b"").expect(204);
    let two_types = [("Content-Type", "a/b"), ("Content-Type", "c/d")];
    let alias = [two_types[0], ("X-Dunlin-Attr-Content-Type", "c/d")];
    let two_ranges = [("Range", "bytes=0-0"), ("Range", "bytes=1-1")];
    let two_tokens = [("Authorization", "Bearer a"), ("Authorization", "Bearer b")];
    let (create, replace) = (("If-None-Match", "*"), ("If-Match", "\"x\""));
    let (gzip, attribute) = (("Content-Encoding", "gzip"), ("X-Dunlin-Attr-A", "1"));
    let both = r#"{"key": "n", "ttl": "1h", "ttl_if_new": "1s"}"#;
    #[rustfmt::skip]
    let table: [Row<'_>; 21] = [
        ("GET /v1/kv/default?limit=0", &[], "", 400, "at least 1"),
        ("GET /v1/kv/default?summary=true", &[], "", 400, "ndjson"),
        ("GET /v1/kv/default", &[JSON], r#"{"prefix": "b"}"#, 400, "no effect"),
        ("GET /v1/kv/default/a", &two_ranges, "", 400, "twice"),
        ("GET /v1/kv/default/a", &two_tokens, "", 400, "twice"),
        ("GET /v1/kv/default/a?outcome=01M82BZ6HJ000B2V705TV9ADCX&receipt=true", &[], "", 400, "receipt"),
        ("GET /v1/keyspaces?prefix=k", &[], "", 400, "prefix"),
        ("GET /v1/cluster?node=2", &[], "", 400, "node"),
        ("PUT /v1/kv/default/a", &two_types, "new", 400, "twice"),
        ("PUT /v1/kv/default/a", &alias, "new", 400, "twice"),
        ("PUT /v1/kv/default/a", &[two_ranges[0]], "n", 400, "as a whole"),
        ("PUT /v1/kv/default/a", &[("X-Dunlin-TTL", "1s")], "new", 400, "`ttl`"),
        ("DELETE /v1/kv/default/a", &[two_ranges[0]], "", 400, "as a whole"),
        ("DELETE /v1/kv/default/a", &[JSON], r#"{"if_value": "x"}"#, 400, "no effect"),
        ("POST /v1/kv/default:put", &[JSON, gzip], PUT, 415, "gzip"),
        ("POST /v1/kv/default:put", &[JSON, attribute], PUT, 400, "only PUT"),
        ("POST /v1/kv/default:incr", &[JSON], both, 400, "ttl_if_new"),
        ("POST /v1/kv/default:batch", &[JSON, create], BATCH, 400, "if_version"),
        ("PUT /v1/keyspaces/k", &[create], "", 400, "no versions"),
        ("DELETE /v1/keyspaces/k", &[replace], "", 400, "no versions"),
        ("DELETE /v1/keyspaces/k?dry_run=true", &[], "", 400, "dry_run"),
    ];
    let is_taken = |(request, headers, body, status, word): &&Row<'_>| {
        let (method, path) = request.split_once(' ').expect("two words");
        let answer = setup.connect().send(method, path, headers, body.as_bytes());
        answer.status != *status || !answer.text().contains(word)
    };
    let taken: Vec<_> = table.iter().filter(is_taken).collect();
    assert!(taken.is_empty(), "{taken:#?}");
    assert_eq!(http.send("GET", KEY, &[], b"").text(), "old");
    http.send("GET", "/v1/kv/k", &[], b"").expect(200);
    http.send("DELETE", KEY, &[JSON], b"{}").expect(204);
}

#[test]
fn what_programs_add_to_every_request_is_accepted() {
    let setup = Setup::new();
    let mut http = setup.connect();
    for query in ["timeout=30s", "consistency=quorum", "_=1700000000000"] {
        for (method, path, body, status) in [
            ("GET", "cluster", "", 200),
            ("GET", "keyspaces", "", 200),
            ("PUT", "keyspaces/k", "", 204),
            ("PATCH", "keyspaces/k", r#"{"ttl": "1d"}"#, 204),
            ("DELETE", "keyspaces/k", "", 204),
        ] {
            let path = format!("/v1/{path}?{query}");
            http.send(method, &path, &[JSON], body.as_bytes())
                .expect(status);
        }
    }
    let types = [JSON, ("Content-Type", "application/json; charset=utf-8")];
    for body in ["", "{ }", "{\r\n}\r\n", "[]", "\"\""] {
        http.send("POST", "/v1/kv/default:put", &types, PUT.as_bytes())
            .expect(200);
        http.send("GET", KEY, &types, body.as_bytes()).expect(200);
        http.send("DELETE", KEY, &types, body.as_bytes())
            .expect(204);
    }
}

#[test]
fn a_transfer_coding_is_never_stored_as_the_value() {
    let setup = Setup::new();
    for codings in ["gzip, chunked", "deflate\r\nTransfer-Encoding: chunked"] {
        let mut http = setup.connect();
        let head = format!("PUT {KEY} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: {codings}");
        http.write(format!("{head}\r\n\r\n1\r\nx\r\n0\r\n\r\n").as_bytes());
        assert!(
            http.read("PUT")
                .expect(501)
                .text()
                .contains("Content-Encoding")
        );
    }
    let mut http = setup.connect();
    http.send("GET", KEY, &[], b"").expect(404);
    // A content coding belongs to the value, and comes back with it.
    http.send("PUT", KEY, &[("Content-Encoding", "gzip")], b"x")
        .expect(204);
    let got = http.send("GET", KEY, &[], b"").expect(200);
    assert_eq!(
        (got.text(), got.header("content-encoding")),
        ("x", Some("gzip"))
    );
}

#[test]
fn a_bulk_delete_refuses_the_idempotency_key_that_it_would_ignore() {
    let setup = Setup::new();
    let mut http = setup.connect();
    http.send("PUT", "/v1/keyspaces/logs", &[], b"").expect(204);
    http.send("PUT", "/v1/kv/logs/a", &[], b"1").expect(204);
    let once = [("Idempotency-Key", "01JD7Z0M8T00000Q3WPNC2X5RV")];
    for path in ["/v1/kv/logs?prefix=a&confirm=true", "/v1/keyspaces/logs"] {
        http.send("DELETE", path, &once, b"").expect(400);
    }
    http.send("GET", "/v1/kv/logs/a", &[], b"").expect(200);
}
