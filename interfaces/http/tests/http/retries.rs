//! Writes that are sent again, and creates that compete.

use std::ops::Range;
use std::time::Duration;

use dunlin_client::{Client, Millis, OpId};
use dunlin_http::Server;
use dunlin_sim::Local;
use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http2::SendRequest;
use tokio::task::JoinSet;

use crate::client::{Setup, connect_http2, serve, settings};

const KEY: &str = "/v1/kv/default/a";

/// Returns a UUID of version 7 that was made this long ago.
pub(crate) fn uuid(client: &Client, age: Duration, number: u64) -> String {
    let Millis(time) = client.cluster_time().expect("it is known").minus(age);
    format!(
        "{:08x}-{:04x}-7000-8000-{number:012x}",
        time >> 16,
        time & 0xffff
    )
}

#[tokio::test]
async fn a_write_with_a_key_of_its_own_takes_effect_once() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    let mut http = setup.connect();
    let id = uuid(&client, Duration::ZERO, 1);
    let key = [("Idempotency-Key", id.as_str())];
    let create = [key[0], ("If-None-Match", "*")];
    let first = http.send("PUT", KEY, &create, b"1").expect(201);
    let again = http.send("PUT", KEY, &create, b"1").expect(201);
    assert_eq!(first.etag(), again.etag());
    let reused = http.send("PUT", KEY, &key, b"2").expect(409);
    assert_eq!(reused.json()["code"], "OP_ID_REUSED");
    http.send("PUT", KEY, &[], b"3").expect(204);
    http.send("PUT", KEY, &create, b"1").expect(201);
    assert_eq!(
        http.send("GET", KEY, &[], b"").text(),
        "3",
        "it was not written again"
    );

    // This write replaces a value. To send it again does not make it a creation.
    let id = uuid(&client, Duration::ZERO, 3);
    let other = "\"01M82BZ6HJ000B2V705TV9ADCX\"";
    let replace = [("Idempotency-Key", id.as_str()), ("If-None-Match", other)];
    for _ in 0..2 {
        http.send("PUT", KEY, &replace, b"4").expect(204);
    }
    http.send("DELETE", KEY, &[], b"").expect(204);
    http.send("PUT", KEY, &replace, b"4").expect(204);

    let id = uuid(&client, Duration::ZERO, 2);
    let headers = [
        ("Idempotency-Key", id.as_str()),
        ("Content-Type", "application/json"),
    ];
    for _ in 0..2 {
        let sum = http.send(
            "POST",
            "/v1/kv/default:incr",
            &headers,
            b"{\"key\":\"n\",\"by\":5}",
        );
        assert_eq!(sum.expect(200).json()["number"], 5);
    }
}

#[tokio::test]
async fn a_condition_with_many_tags_works_with_an_id() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    let mut http = setup.connect();
    let tag = http.send("PUT", KEY, &[], b"1").expect(204).etag();
    let id = uuid(&client, Duration::ZERO, 1);
    let tags = format!("\"01M82BZ6HJ000B2V705TV9ADCX\", {tag}");
    let headers = [("Idempotency-Key", id.as_str()), ("If-Match", &tags)];
    let first = http.send("PUT", KEY, &headers, b"2").expect(204);
    assert_eq!(
        http.send("PUT", KEY, &headers, b"2").expect(204).etag(),
        first.etag()
    );
}

#[tokio::test]
async fn a_refusal_of_a_write_with_an_id_is_named() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    let mut http = setup.connect();
    let json = ("Content-Type", "application/json");
    let id = uuid(&client, Duration::ZERO, 1);
    let headers = [("Idempotency-Key", &*id), json];
    let batch = r#"{"items": [{"op": "delete", "key": "a"}]}"#;
    for (method, rest, body, place) in [
        ("PUT", "/a", "1", ""),
        ("DELETE", "/a", "", ""),
        ("POST", ":delete", r#"{"key": "a"}"#, ""),
        ("POST", ":batch", batch, "/results/0"),
    ] {
        let path = format!("/v1/kv/default{rest}?consistency=4");
        let answer = http.send(method, &path, &headers, body.as_bytes()).json();
        let problem = answer.pointer(place).expect("it is there");
        assert_eq!(problem["code"], "TIMEOUT", "{problem}");
        assert_eq!(problem["refused_with"], "INVALID_LEVEL", "{problem}");
        // Installed copies of release 0.1.0 of the Python package match these words.
        let words = "this attempt ended with INVALID_LEVEL, but an earlier one";
        assert!(problem["detail"].to_string().contains(words), "{problem}");
    }
}

/// The method and the end of the path, one header, and the body.
type Write<'a> = (&'a str, Option<(&'a str, &'a str)>, &'a str);

#[tokio::test]
async fn another_write_with_the_same_key_is_refused() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    let mut http = setup.connect();
    let (large, other_large) = ("a".repeat(300 << 10), "b".repeat(300 << 10));
    let (create, attribute) = (Some(("If-None-Match", "*")), Some(("X-Dunlin-Attr-A", "1")));
    #[rustfmt::skip]
    let table: [[Write<'_>; 2]; 12] = [
        [("PUT /a", None, "1"), ("PUT /a", None, "2")],
        [("PUT /a", None, &large), ("PUT /a", None, &other_large)],
        [("PUT /a", None, "1"), ("PUT /a?ttl=1h", None, "1")],
        [("PUT /a", None, "1"), ("PUT /a", attribute, "1")],
        [("PUT /a", None, "1"), ("PUT /a", create, "1")],
        [("PUT /a", Some(("If-Match", "*")), "1"), ("DELETE /a", None, "")],
        [("POST :incr", None, r#"{"key":"a","by":5}"#), ("POST :incr", None, r#"{"key":"a","by":7}"#)],
        [("POST :incr", None, r#"{"key":"a"}"#), ("POST :incr", None, r#"{"key":"a","max":0}"#)],
        [("PUT /a", None, "1"), ("POST :incr", None, r#"{"key":"a"}"#)],
        [("POST :append", None, r#"{"key":"a","value":"12"}"#), ("POST :append", None, r#"{"key":"a","value":"2"}"#)],
        [("POST :expire", None, r#"{"key":"a","ttl":"1h"}"#), ("POST :expire", None, r#"{"key":"a","ttl":"2h"}"#)],
        [("DELETE /a", None, ""), ("POST :delete", None, r#"{"key":"a","if_value":"x"}"#)],
    ];
    client.put("a", 0).await.expect("it is stored");
    for (number, [first, other]) in (0..).zip(table) {
        let id = uuid(&client, Duration::ZERO, number);
        let mut send = |(request, header, body): Write<'_>| {
            let (method, rest) = request.split_once(' ').expect("two words");
            let mut headers = vec![
                ("Idempotency-Key", &*id),
                ("Content-Type", "application/json"),
            ];
            headers.extend(header);
            let path = format!("/v1/kv/default{rest}");
            http.send(method, &path, &headers, body.as_bytes()).status
        };
        let status = send(first);
        assert!(status < 300, "{number}");
        assert_eq!([send(other), send(first)], [409, status], "{number}");
        client.put("a", 0).await.expect("it is stored");
        assert_eq!([send(other), send(first)], [409, status], "{number}, later");
    }
}

#[tokio::test]
async fn a_batch_with_a_key_of_its_own_takes_effect_once() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    let id = uuid(&client, Duration::ZERO, 1);
    let headers = [
        ("Idempotency-Key", &*id),
        ("Content-Type", "application/json"),
    ];
    let mut http = setup.connect();
    for (by, status) in [(5, 204), (5, 204), (7, 409)] {
        let mut items = vec![serde_json::json!({"op": "incr", "key": "n", "by": by}); 200];
        items.push(serde_json::json!({"op": "incr", "key": "m", "by": by}));
        let body = serde_json::json!({"items": items}).to_string();
        let answer = http.send("POST", "/v1/kv/default:batch", &headers, body.as_bytes());
        let answer = answer.expect(200).json();
        let results = answer["results"].as_array().expect("a list");
        assert!(
            results.iter().all(|result| result["status"] == status),
            "{answer}"
        );
    }
    assert_eq!(client.get("n").number().await, Ok(Some(1_000)));
    assert_eq!(client.get("m").number().await, Ok(Some(5)));
}

#[tokio::test]
async fn an_old_write_can_still_be_sent_for_two_minutes() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    let mut http = setup.connect();
    let expired = uuid(&client, Duration::from_secs(600), 1);
    let refused = http
        .send("PUT", KEY, &[("Idempotency-Key", &expired)], b"1")
        .expect(410);
    assert_eq!(refused.json()["code"], "OP_EXPIRED");
    http.send("GET", KEY, &[], b"").expect(404);
    let id = uuid(&client, Duration::from_secs(30), 1);
    http.send("PUT", KEY, &[("Idempotency-Key", &id)], b"1")
        .expect(204);
    let time = client.cluster_time().expect("it is known");
    let ahead = OpId::new(time + Duration::from_secs(60), 0, 1).to_string();
    let refused = http
        .send("PUT", KEY, &[("Idempotency-Key", &ahead)], b"1")
        .expect(503);
    assert_eq!(refused.json()["code"], "CLOCK_SKEW");

    let old = uuid(&client, Duration::from_secs(30), 2);
    let path = format!("{KEY}?outcome={old}");
    let outcome = http.send("GET", &path, &[], b"").expect(200);
    assert_eq!(outcome.text(), "{\"applied\":false}\n");
}

/// Creates the key, and returns whether it was told that it succeeded. Returns `None` if nobody
/// knows yet, because the key had too many writes in flight.
async fn create(mut sender: SendRequest<Full<Bytes>>, url: String, value: String) -> Option<bool> {
    let request = Request::put(url)
        .header("If-None-Match", "*")
        .body(Full::new(Bytes::from(value)));
    let sent = sender.send_request(request.expect("it is valid"));
    match sent.await.expect("it answers").status().as_u16() {
        201 => Some(true),
        412 | 503 => Some(false),
        504 => None,
        status => panic!("{status}"),
    }
}

/// Sends many creates over one connection of HTTP/2, and returns what each was told.
async fn create_all(server: &Server, names: Range<usize>) -> Vec<(String, Option<bool>)> {
    let address = server.local_addr();
    let sender = connect_http2(address, 1 << 16).await;
    let mut requests = JoinSet::new();
    for name in names.map(|name| name.to_string()) {
        let url = format!("http://{address}/v1/kv/default/one");
        let creating = create(sender.clone(), url, name.clone());
        requests.spawn(async move { (name, creating.await) });
    }
    requests.join_all().await
}

#[tokio::test]
async fn of_many_creates_through_all_nodes_one_succeeds() {
    dunlin_tidy::deadline();
    let cluster = Local::start(3).expect("it starts");
    let [a, b, c] = [1, 2, 3].map(|node| serve(&cluster, node, settings()));
    let (a, b, c) = tokio::join!(
        create_all(&a, 0..40),
        create_all(&b, 40..80),
        create_all(&c, 80..120)
    );
    let client = cluster.client().await.expect("it answers");
    let value = client.get("one").text().await.expect("it answers");
    let value = value.expect("one of them has created it");
    for (name, told) in [a, b, c].concat() {
        assert!(
            told.is_none_or(|told| told == (name == value)),
            "{name} was told {told:?}"
        );
    }
}
