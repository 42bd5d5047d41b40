//! Writes that are sent again after their keyspace or their key has changed.

use std::time::Duration;

use serde_json::{Value, json};

use crate::client::{Connection, Response, Setup, serve, settings};
use crate::retries::uuid;
use crate::write_ids::id_in;

const JSON: (&str, &str) = ("Content-Type", "application/json");
const LARGE: usize = 300 << 10;

/// The method, the end of the path, and the body.
type Write = (&'static str, String, String);

/// Returns a write of each kind, of keys with this prefix.
fn writes(prefix: &str, value: &str) -> Vec<Write> {
    let key = |name: &str| format!("{prefix}-{name}");
    let items = |op, name| json!({"items": [{"op": op, "key": key(name), "value": value}]});
    let post = |action: &str, body: Value| ("POST", format!(":{action}"), body.to_string());
    vec![
        ("PUT", format!("/{}", key("put")), value.to_owned()),
        ("PUT", format!("/{}", key("large")), value.repeat(LARGE)),
        post("batch", items("put", "batch")),
        post("transact", items("put", "transact")),
        post("transact", items("append", "edit")),
        post("append", json!({"key": key("append"), "value": value})),
        post(
            "incr",
            json!({"key": key("incr"), "by": value.parse::<i64>().ok()}),
        ),
    ]
}

fn send(http: &mut Connection, write: &Write, id: &str) -> (String, String) {
    send_to("default", http, write, id)
}

/// Returns the code of a response or of its only item, and the version.
fn send_to(
    keyspace: &str,
    http: &mut Connection,
    (method, rest, body): &Write,
    id: &str,
) -> (String, String) {
    let (path, headers) = (
        format!("/v1/kv/{keyspace}{rest}"),
        [("Idempotency-Key", id), JSON],
    );
    let response = http.send(method, &path, &headers, body.as_bytes());
    if response.body.is_empty() {
        return ("OK".to_owned(), response.etag());
    }
    let all = response.json();
    let it = all.pointer("/results/0").unwrap_or(&all);
    let code = it["code"].as_str().unwrap_or("OK");
    (code.to_owned(), it["version"].to_string())
}

fn alter(http: &mut Connection, settings: &Value) {
    let body = settings.to_string();
    http.send("PATCH", "/v1/keyspaces/default", &[JSON], body.as_bytes())
        .expect(204);
}

#[tokio::test]
async fn a_retry_succeeds_whatever_setting_has_changed() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    let second = serve(&setup.cluster, 1, settings());
    let (mut first, mut other) = (setup.connect(), Connection::open(second.local_addr()));
    let changes = [
        json!({"ttl": "30d"}),
        json!({"ttl": "60d"}),
        json!({"ttl": "never"}),
        json!({"max_value_bytes": 1}),
        json!({"max_bytes": 1}),
    ];
    for (round, change) in (0..).zip(changes) {
        let prefix = round.to_string();
        let all = writes(&prefix, "12");
        let ids = Vec::from_iter((0..7).map(|it| uuid(&client, Duration::ZERO, 10 * round + it)));
        let results = Vec::from_iter(
            all.iter()
                .zip(&ids)
                .map(|(it, id)| send(&mut first, it, id)),
        );
        assert!(results.iter().all(|it| it.0 == "OK"), "{results:?}");
        alter(&mut other, &change);
        for (at, different) in writes(&prefix, "13").iter().enumerate() {
            let (write, id) = (&all[at], &ids[at]);
            assert_eq!(
                send(&mut other, write, id),
                results[at],
                "{change} {}",
                write.1
            );
            let code = send(&mut other, different, id).0;
            assert_eq!(code, "OP_ID_REUSED", "{change} {}", write.1);
        }
        alter(&mut first, &json!({"max_value_bytes": 0}));
    }
}

#[tokio::test]
async fn a_limit_is_a_definite_error_of_a_write_with_an_idempotency_key() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    let mut http = setup.connect();
    for (limit, code) in [
        ("max_value_bytes", "VALUE_TOO_LARGE"),
        ("max_bytes", "KEYSPACE_FULL"),
    ] {
        let id = uuid(&client, Duration::ZERO, limit.len() as u64);
        // Only the puts are refused at admission.
        let all = &writes(limit, "12")[..4];
        alter(&mut http, &json!({limit: 1}));
        for write in all {
            assert_eq!(send(&mut http, write, &id).0, code, "{}", write.1);
        }
        alter(&mut http, &json!({limit: 0}));
        for write in all {
            assert_ne!(send(&mut http, write, &id).0, "OK", "{}", write.1);
        }
    }
}

#[test]
fn the_copies_of_a_put_are_one_plain_write_at_any_size() {
    let setup = Setup::new();
    let second = serve(&setup.cluster, 1, settings());
    let (mut http, mut other) = (setup.connect(), Connection::open(second.local_addr()));
    let receipt = |it: &Response| it.header("x-dunlin-receipt").expect("set").to_owned();
    for len in [2, LARGE, 5 << 19] {
        let (key, value) = (format!("/v1/kv/default/{len}"), vec![7; len]);
        let id = id_in(&mut http, "default", 0);
        let path = format!("{key}?consistency=one&receipt&write_id={id}");
        let first = http.send("PUT", &path, &[], &value).expect(204);
        assert!(receipt(&first).contains(r#"level="one""#), "{len}");
        for limit in ["max_value_bytes", "max_bytes"] {
            let most = if limit == "max_bytes" { len + 20 } else { 1 };
            alter(&mut other, &json!({limit: most}));
            let again = other.send("PUT", &path, &[], &value).expect(204);
            assert_eq!(again.etag(), first.etag(), "{len} {limit}");
            alter(&mut other, &json!({limit: 0}));
        }
        let later = format!("{key}?write_id={}", id_in(&mut http, "default", 0));
        http.send("PUT", &later, &[], b"later").expect(204);
        let late = other.send("PUT", &path, &[], &value).expect(204);
        assert_eq!(late.etag(), first.etag());
        assert_eq!(http.send("GET", &key, &[], b"").text(), "later");
    }
}

#[test]
fn a_write_that_loses_to_an_earlier_one_says_so() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let old = id_in(&mut http, "default", -2_000);
    let first = http.send("PUT", "/v1/kv/default/a", &[], b"1").expect(204);
    assert_eq!(first.header("dunlin-superseded"), None);
    for (method, rest, body) in [
        ("PUT", "/a", "2"),
        ("DELETE", "/a", ""),
        ("POST", ":delete", r#"{"key": "a"}"#),
    ] {
        let path = format!("/v1/kv/default{rest}?write_id={old}");
        let lost = http.send(method, &path, &[JSON], body.as_bytes());
        assert_eq!(lost.header("dunlin-superseded"), Some("true"), "{lost:?}");
    }
    let items = ["a", "b"].map(|key| json!({"op": "delete", "key": key, "write_id": old}));
    let body = json!({"items": items}).to_string();
    let batch = http.send("POST", "/v1/kv/default:batch", &[JSON], body.as_bytes());
    let results = &batch.json()["results"];
    assert_eq!(results[0]["superseded"], true);
    assert_eq!(results[1].get("superseded"), None);
}

#[tokio::test]
async fn an_old_idempotency_key_is_refused_as_superseded_with_serial_off() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    let mut http = setup.connect();
    http.send("PUT", "/v1/keyspaces/off", &[JSON], br#"{"serial": "off"}"#)
        .expect(204);
    http.send("PUT", "/v1/kv/off/a", &[], b"1").expect(204);
    tokio::time::sleep(Duration::from_millis(100)).await;
    let id = uuid(&client, Duration::from_secs(2), 1);
    let lost = http.send("PUT", "/v1/kv/off/a", &[("Idempotency-Key", &id)], b"2");
    let it = lost.expect(504).json();
    let told = json!([it["code"], it["refused_with"], it["superseded"]]);
    assert_eq!(told, json!(["OUTCOME_UNKNOWN", null, true]), "{it}");
}

#[test]
fn a_delete_of_a_seen_version_spares_a_later_one() {
    let setup = Setup::new();
    let mut http = setup.connect();
    http.send(
        "PUT",
        "/v1/keyspaces/shop",
        &[JSON],
        br#"{"merging": true}"#,
    )
    .expect(204);
    let field = "/v1/maps/shop/cart/pens";
    let versions = [b"1", b"5"].map(|it| http.send("PUT", field, &[], it).etag());
    let delete = |etag: &String| {
        let item = json!({"op": "delete", "key": "pens", "seen_version": etag.trim_matches('"')});
        json!({"items": [item]}).to_string().into_bytes()
    };
    for (version, status) in versions.iter().zip([200, 404]) {
        let batch = http.send(
            "POST",
            "/v1/maps/shop/cart:batch",
            &[JSON],
            &delete(version),
        );
        assert_eq!(
            batch.json()["results"][0]["status"],
            204,
            "{}",
            batch.text()
        );
        http.send("GET", field, &[], b"").expect(status);
    }
    let refused = http.send(
        "POST",
        "/v1/kv/default:batch",
        &[JSON],
        &delete(&versions[0]),
    );
    assert_eq!(refused.json()["code"], "INVALID_ARGUMENT");
}

#[tokio::test]
async fn a_copy_of_such_a_delete_stays_out_of_the_next_keyspace_of_its_name() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    let mut http = setup.connect();
    let versions = ["restored", "shop"].map(|name| {
        let path = format!("/v1/keyspaces/{name}");
        http.send("PUT", &path, &[JSON], br#"{"merging": true}"#);
        let field = format!("/v1/maps/{name}/cart/pens");
        http.send("PUT", &field, &[], b"1").expect(204).etag()
    });
    let (id, seen) = (id_in(&mut http, "shop", 0), versions[1].trim_matches('"'));
    let item = json!({"op": "delete", "key": "pens", "seen_version": seen, "write_id": id});
    for (from, to) in [("shop", "old"), ("restored", "shop")] {
        client.rename_keyspace(from, to).await.expect("it exists");
    }
    let body = json!({"items": [item]}).to_string();
    http.send("POST", "/v1/maps/shop/cart:batch", &[JSON], body.as_bytes());
    http.send("GET", "/v1/maps/shop/cart/pens", &[], b"")
        .expect(200);
}

#[test]
fn a_large_conditional_put_is_recognized_after_an_overwrite_and_a_lower_limit() {
    let setup = Setup::new();
    let (mut http, value) = (setup.connect(), vec![7; LARGE]);
    let (key, if_absent) = ("/v1/kv/default/a", [("If-None-Match", "*")]);
    let path = format!("{key}?write_id={}", id_in(&mut http, "default", 0));
    let first = http.send("PUT", &path, &if_absent, &value).expect(201);
    http.send("PUT", key, &[], b"later").expect(204);
    alter(&mut http, &json!({"max_value_bytes": 10}));
    let again = http.send("PUT", &path, &if_absent, &value).expect(201);
    assert_eq!(again.etag(), first.etag());
}

#[tokio::test]
async fn a_large_put_is_recognized_after_a_rename() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    let (mut http, value) = (setup.connect(), vec![7; LARGE]);
    client.create_keyspace("old", &[]).await.expect("it is new");
    let path = |key| format!("/v1/kv/old/{key}?write_id={}", id_in(&mut http, "old", key));
    let [applied, unsent] = [0, 1].map(path);
    let first = http.send("PUT", &applied, &[], &value).expect(204);
    client
        .rename_keyspace("old", "new")
        .await
        .expect("it exists");
    let again = http.send("PUT", &applied, &[], &value).expect(204);
    assert_eq!(again.etag(), first.etag());
    assert!(http.send("PUT", &unsent, &[], &value).status >= 400);
    http.send("GET", "/v1/kv/new/1", &[], b"").expect(404);
}

#[tokio::test]
async fn a_retry_succeeds_after_its_name_has_passed_to_a_keyspace_with_another_ttl() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    let mut http = setup.connect();
    for (name, ttl) in [("old", "30d"), ("new", "60d")] {
        let (path, body) = (
            format!("/v1/keyspaces/{name}"),
            json!({"ttl": ttl}).to_string(),
        );
        http.send("PUT", &path, &[JSON], body.as_bytes())
            .expect(204);
    }
    let all = writes("a", "12");
    let ids = Vec::from_iter((0..7).map(|it| uuid(&client, Duration::ZERO, it)));
    let mut send_all = || {
        let writes = all.iter().zip(&ids);
        Vec::from_iter(writes.map(|(it, id)| send_to("old", &mut http, it, id)))
    };
    let results = send_all();
    assert!(results.iter().all(|it| it.0 == "OK"), "{results:?}");
    for (from, to) in [("old", "older"), ("new", "old")] {
        client.rename_keyspace(from, to).await.expect("it exists");
    }
    assert_eq!(send_all(), results);
}
