//! Writes with a `write_id`.

use serde_json::json;

use crate::client::{Connection, Setup, serve, settings};

const KEY: &str = "/v1/kv/default/a";
const JSON: [(&str, &str); 1] = [("Content-Type", "application/json")];

/// Generates a write id from a clock that is wrong by these seconds.
fn new_id(http: &mut Connection, seconds: i64) -> String {
    id_in(http, "default", seconds * 1_000)
}

pub(crate) fn id_in(http: &mut Connection, keyspace: &str, millis: i64) -> String {
    let hello = http
        .send("GET", &format!("/v1/hello/{keyspace}"), &[], b"")
        .expect(200);
    let floor: i64 = hello
        .header("dunlin-clock")
        .expect("set")
        .parse()
        .expect("a number");
    let time = hello.json()["time_micros"]
        .as_i64()
        .expect("a number")
        .max(floor + 1);
    let basis = hello.json()["basis"].as_str().expect("text").to_owned();
    format!("{}.{time:016x}.{basis}", time + millis * 1_000)
}

#[test]
fn a_resent_put_stays_plain_and_is_applied_once() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let id = new_id(&mut http, 0);
    let path = format!("{KEY}?consistency=one&receipt=true&write_id={id}");
    let first = http.send("PUT", &path, &[], b"1").expect(204);
    assert!(
        first
            .header("x-dunlin-receipt")
            .expect("set")
            .contains(r#"level="one""#)
    );
    let reused = http.send("PUT", &path, &[], b"other").expect(204);
    assert_ne!(reused.etag(), first.etag(), "a version names one value");
    http.send("PUT", KEY, &[], b"2").expect(204);
    http.send("PATCH", "/v1/keyspaces/default", &JSON, br#"{"ttl": "1h"}"#);

    assert_eq!(
        http.send("POST", &path, &[], b"1").expect(204).etag(),
        first.etag()
    );
    let batch = json!({"items": [{"op": "put", "key": "a", "value": "1", "write_id": id}]});
    let batch = http
        .send(
            "POST",
            "/v1/kv/default:batch",
            &JSON,
            batch.to_string().as_bytes(),
        )
        .json();
    assert_eq!(batch["results"][0]["version"].to_string(), first.etag());
    assert!(batch["clock"].as_u64() > Some(0));
    assert_eq!(http.send("GET", KEY, &[], b"").text(), "2");

    let path = format!("{KEY}?write_id={}", new_id(&mut http, 0));
    http.send("PUT", &path, &[], b"3").expect(204);
    let read = http.send("GET", KEY, &[], b"");
    assert!(read.header("x-dunlin-expires-at-millis").is_some());
}

#[test]
fn errors_say_how_to_continue() {
    let setup = Setup::new();
    let mut http = setup.connect();
    http.send(
        "PATCH",
        "/v1/keyspaces/default",
        &JSON,
        br#"{"max_value_bytes": 1}"#,
    );
    let (id, present) = (new_id(&mut http, 0), [("If-Match", "*")]);
    for (id, headers, value, code, retry, settled) in [
        (
            new_id(&mut http, 0),
            &[][..],
            "12",
            "VALUE_TOO_LARGE",
            None,
            None,
        ),
        (
            new_id(&mut http, 9),
            &[],
            "1",
            "CLOCK_SKEW",
            Some("same"),
            None,
        ),
        (new_id(&mut http, -30), &[], "1", "OP_EXPIRED", None, None),
        ("1.2.3".into(), &[], "1", "INVALID_ARGUMENT", None, None),
        (
            id.clone(),
            &present,
            "1",
            "PRECONDITION_FAILED",
            None,
            Some(true),
        ),
        (id, &present, "1", "NOT_APPLIED", Some("new"), Some(true)),
    ] {
        let it = http
            .send(
                "PUT",
                &format!("{KEY}?write_id={id}"),
                headers,
                value.as_bytes(),
            )
            .json();
        let told = json!([it["code"], it["in_doubt"], it["retry"], it["settled"]]);
        assert_eq!(told, json!([code, false, retry, settled]), "{it}");
    }
    let retry = format!(
        "{KEY}2?elapsed_millis=30000&write_id={}",
        new_id(&mut http, -30)
    );
    http.send("PUT", &retry, &[], b"1").expect(204);
}

#[test]
fn another_site_cannot_post_a_value() {
    let setup = Setup::new();
    let mut http = setup.connect();
    http.send("POST", KEY, &[("Origin", "http://shop.test")], b"1")
        .expect(405);
    http.send("GET", KEY, &[], b"").expect(404);
}

#[test]
fn a_write_follows_what_a_scan_has_returned() {
    let setup = Setup::new();
    let second = serve(&setup.cluster, 1, settings());
    let (mut fast, mut http) = (setup.connect(), Connection::open(second.local_addr()));
    let path = format!("{KEY}?write_id={}", id_in(&mut fast, "default", 400));
    fast.send("PUT", &path, &[], b"1").expect(204);
    http.send("GET", "/v1/kv/default", &[], b"").expect(200);
    let path = format!("{KEY}?write_id={}", new_id(&mut http, 0));
    http.send("PUT", &path, &[], b"2").expect(204);
    assert_eq!(http.send("GET", KEY, &[], b"").text(), "2");
}
