//! Keys and values: what is stored is what comes back.

use crate::client::{Connection, Setup, settings};
use dunlin_client::{Credentials, NodeId, Options};
use dunlin_http::{Cluster, Server};

const KEY: &str = "/v1/kv/default/a";

#[test]
fn a_value_comes_back_with_its_type_and_its_attributes() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let headers = [
        ("Content-Type", "text/html"),
        ("X-Dunlin-Attr-Owner", "ada"),
        ("X-Other", "1"),
    ];
    let put = http.send("PUT", KEY, &headers, b"<h1>").expect(204);
    for method in ["GET", "HEAD"] {
        let got = http.send(method, KEY, &[], b"").expect(200);
        assert_eq!(got.text(), if method == "GET" { "<h1>" } else { "" });
        assert_eq!(got.etag(), put.etag());
        for (name, value) in [
            ("content-length", "4"),
            ("content-type", "text/html"),
            ("x-dunlin-attr-owner", "ada"),
            ("x-content-type-options", "nosniff"),
            ("cross-origin-resource-policy", "same-site"),
            ("content-security-policy", "default-src 'none'; sandbox"),
            ("cache-control", "no-cache"),
        ] {
            assert_eq!(got.header(name), Some(value), "{name}");
        }
        assert_eq!(got.header("x-other"), None);
    }
    http.send("DELETE", KEY, &[], b"").expect(204);
    let gone = http.send("GET", KEY, &[], b"").expect(404);
    assert_eq!(
        gone.header("content-type"),
        Some("application/problem+json")
    );
    assert!(gone.text().contains("\"NOT_FOUND\""), "{}", gone.text());
    http.send("HEAD", KEY, &[], b"").expect(404);
}

#[tokio::test]
async fn a_key_is_any_bytes() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    let longest = format!("{}%2F", "%ff".repeat(4_095));
    let long = [&[0xff; 4_095][..], b"/"].concat();
    let keys: [(&str, &[u8]); 10] = [
        ("a", b"a"),
        ("a/b", b"a/b"),
        ("a%2Fc", b"a/c"),
        ("a%252Fb", b"a%2Fb"),
        ("/a//", b"/a//"),
        ("a/../b/.", b"a/../b/."),
        ("%00", b"\0"),
        ("%c3%a9", "\u{e9}".as_bytes()),
        ("a+b&c=d", b"a+b&c=d"),
        (&longest, &long),
    ];
    let mut http = setup.connect();
    for (path, _) in keys {
        let path = format!("/v1/kv/default/{path}");
        http.send("PUT", &path, &[], path.as_bytes()).expect(204);
    }
    for (path, key) in keys {
        let path = format!("/v1/kv/default/{path}");
        let found = client
            .get(key)
            .await
            .expect("it answers")
            .expect("it is there");
        assert_eq!(found.value, path.as_bytes());
        let got = http.send("GET", &path, &[], b"").expect(200);
        assert_eq!(got.body, path.as_bytes());
    }
}

#[test]
fn requests_that_make_no_sense_are_refused() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let too_long = format!("/v1/kv/default/{}", "a".repeat(4_097));
    let plain: &[(&str, &str)] = &[];
    for (method, path, headers, status, says) in [
        ("GET", "/", plain, 404, "/v1/kv/default/KEY"),
        ("GET", "/v1/kv/default/", plain, 400, "INVALID_KEY"),
        ("PUT", "/v1/kv/default/", plain, 400, "INVALID_KEY"),
        ("GET", &too_long, plain, 400, "INVALID_KEY"),
        ("GET", "/v1/kv/nowhere/a", plain, 404, "UNKNOWN_KEYSPACE"),
        ("PUT", "/v1/kv/nowhere/a", plain, 404, "UNKNOWN_KEYSPACE"),
        ("GET", "/v1/kv/default/%zz", plain, 400, "%25"),
        ("PATCH", KEY, plain, 405, "PATCH"),
        ("GET", "/v1/kv/default/a?ttl=5s", plain, 400, "ttl"),
        ("PUT", "/v1/kv/default/a?tll=5s", plain, 400, "tll"),
        ("PUT", "/v1/kv/default/a?ttl=5", plain, 400, "500ms"),
        (
            "GET",
            "/v1/kv/default/a?consistency=most",
            plain,
            400,
            "quorum",
        ),
        (
            "GET",
            "/v1/kv/default/a?consistency=9",
            plain,
            400,
            "INVALID_LEVEL",
        ),
        ("GET", "/v1/kv/default/a?timeout=2m", plain, 400, "60000 ms"),
        ("GET", "/v1/kv/default/a?outcome=x", plain, 400, "outcome"),
        (
            "PUT",
            KEY,
            &[("Content-Range", "bytes 0-1/3")],
            400,
            "Content-Range",
        ),
        ("PUT", KEY, &[("Idempotency-Key", "x")], 400, "version 7"),
        ("PUT", KEY, &[("If-Match", "x")], 400, "quotes"),
        ("GET", KEY, &[("Host", "evil.example")], 421, "localhost"),
    ] {
        let refused = http.send(method, path, headers, b"").expect(status);
        assert!(refused.text().contains(says), "{path}: {}", refused.text());
    }
}

#[test]
fn a_range_brings_a_part() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let put = http.send("PUT", KEY, &[], b"0123456789").expect(204);
    let tag = put.etag();
    for (headers, status, body, place) in [
        (
            vec![("Range", "bytes=2-4")],
            206,
            "234",
            Some("bytes 2-4/10"),
        ),
        (vec![("Range", "bytes=-2")], 206, "89", Some("bytes 8-9/10")),
        (vec![("Range", "bytes=0-1,3-4")], 200, "0123456789", None),
        (
            vec![("Range", "bytes=2-4"), ("If-Range", &tag)],
            206,
            "234",
            Some("bytes 2-4/10"),
        ),
        (
            vec![("Range", "bytes=2-4"), ("If-Range", "\"x\"")],
            200,
            "0123456789",
            None,
        ),
        (
            vec![("Range", "bytes=2-4"), ("If-None-Match", &tag)],
            304,
            "",
            None,
        ),
    ] {
        let got = http.send("GET", KEY, &headers, b"").expect(status);
        assert_eq!(
            (got.text(), got.header("content-range")),
            (body, place),
            "{headers:?}"
        );
        assert_eq!(got.etag(), tag);
    }
    let behind = http
        .send("GET", KEY, &[("Range", "bytes=10-")], b"")
        .expect(416);
    assert_eq!(behind.header("content-range"), Some("bytes */10"));
    let head = http
        .send("HEAD", KEY, &[("Range", "bytes=2-4")], b"")
        .expect(200);
    assert_eq!(head.header("content-length"), Some("10"));
}

#[test]
fn a_large_value_goes_in_and_out_piece_by_piece() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let value: Vec<u8> = (0..3_000_000_u32).map(|i| (i / 251) as u8).collect();
    let kind = [("Content-Type", "video/mp4"), ("If-None-Match", "*")];
    let put = http.send("PUT", KEY, &kind, &value).expect(201);
    let got = http.send("GET", KEY, &[], b"").expect(200);
    assert!(got.body == value && got.etag() == put.etag());
    assert_eq!(got.header("content-type"), Some("video/mp4"));
    let part = http
        .send("GET", KEY, &[("Range", "bytes=1048570-2097160")], b"")
        .expect(206);
    assert!(part.body == value[1_048_570..=2_097_160]);
    let head = http.send("HEAD", KEY, &[], b"").expect(200);
    assert_eq!(head.header("content-length"), Some("3000000"));
    http.send("PUT", KEY, &kind, &value).expect(412);

    // Nobody knows the length of a body in chunks.
    let head = "PUT /v1/kv/default/a HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n";
    http.write(format!("{head}If-Match: \"x\", {}\r\n\r\n", put.etag()).as_bytes());
    for piece in value.rchunks(700_000) {
        http.write(format!("{:x}\r\n", piece.len()).as_bytes());
        http.write(&[piece, b"\r\n"].concat());
    }
    http.write(b"0\r\n\r\n");
    http.read("PUT").expect(204);
    let got = http.send("GET", KEY, &[], b"").expect(200);
    assert!(got.body == value.rchunks(700_000).collect::<Vec<_>>().concat());
}

#[test]
fn the_interface_answers_before_it_reaches_the_cluster() {
    let nothing = Credentials {
        ca_pem: String::new(),
        cert_pem: String::new(),
        key_pem: String::new(),
    };
    let options = Options::new(["127.0.0.1:1"], nothing.clone());
    let cluster = Cluster::new(vec![NodeId(1)], options, move || Ok(nothing.clone()));
    let server = Server::start(settings(), cluster).expect("it starts");
    let mut http = Connection::open(server.local_addr());
    http.send("GET", "/healthz", &[], b"").expect(200);
    for path in ["/readyz", KEY] {
        let refused = http.send("GET", path, &[], b"").expect(503);
        assert!(
            refused.text().contains("\"NOT_READY\""),
            "{}",
            refused.text()
        );
        assert_eq!(refused.header("retry-after"), Some("1"));
    }
}
