//! Keyspaces that are created, altered, listed and dropped.

use serde_json::{Value, json};

use crate::client::Setup;

const JSON: (&str, &str) = ("Content-Type", "application/json");

#[test]
fn keyspaces_come_and_go() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let settings = json!({"replicas": 1, "write_level": "one", "keep_deleted": "1d"});
    let settings = settings.to_string();
    for _ in 0..2 {
        http.send("PUT", "/v1/keyspaces/logs", &[JSON], settings.as_bytes())
            .expect(204);
    }
    let taken = http.send("PUT", "/v1/keyspaces/logs", &[], b"").expect(412);
    assert_eq!(taken.json()["code"], "PRECONDITION_FAILED");
    http.send("PUT", "/v1/kv/logs/a", &[], b"1").expect(204);

    let listed = http.send("GET", "/v1/keyspaces", &[], b"").expect(200);
    let keyspaces = listed.json()["keyspaces"].clone();
    let names = keyspaces.as_array().expect("a list").iter();
    let names: Vec<&Value> = names.map(|keyspace| &keyspace["keyspace"]).collect();
    assert_eq!(names, ["system", "default", "logs"]);
    let expected = json!({
        "keyspace": "logs", "replicas": 1, "read_level": "quorum", "write_level": "one",
        "ttl_millis": 0, "max_value_bytes": 0, "max_requests": 0, "max_keys": 0, "max_bytes": 0,
        "keys": 1, "bytes": 2, "partition_by": null, "partition_depth": null,
        "regions": {}, "serial": "global", "keep_deleted_millis": 86_400_000, "survive": null,
        "survives": "no node failure", "region_outages": {"sim": "unavailable"}, "failover": null,
        "merging": false
    });
    assert_eq!(keyspaces[2], expected);

    http.send("DELETE", "/v1/keyspaces/logs", &[], b"")
        .expect(204);
    for (method, path) in [
        ("DELETE", "/v1/keyspaces/logs"),
        ("GET", "/v1/kv/logs/a"),
        ("PUT", "/v1/kv/logs/a"),
    ] {
        let gone = http.send(method, path, &[], b"").expect(404);
        assert_eq!(gone.json()["code"], "UNKNOWN_KEYSPACE");
    }
    // Another one of this name begins empty.
    http.send("PUT", "/v1/keyspaces/logs", &[], b"").expect(204);
    let missing = http.send("GET", "/v1/kv/logs/a", &[], b"").expect(404);
    assert_eq!(missing.json()["code"], "NOT_FOUND");
}

#[test]
fn settings_hold_for_requests_that_say_nothing() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let mut send = |method: &str, path: &str, body: Value, status: u16| {
        let body = match body {
            Value::Null => String::new(),
            body => body.to_string(),
        };
        http.send(method, path, &[JSON], body.as_bytes())
            .expect(status)
    };
    let settings = json!({"ttl": "1h", "max_value_bytes": 10});
    send("PUT", "/v1/keyspaces/a", settings, 204);
    send("PUT", "/v1/kv/a/ends", json!("12345678"), 204);
    send("PUT", "/v1/kv/a/stays?ttl=never", json!("1"), 204);
    send("POST", "/v1/kv/a:incr", json!({"key": "number"}), 200);
    let mut expiring = |prefix: &str| {
        let path = format!("/v1/kv/a?prefix={prefix}");
        let page = send("GET", &path, Value::Null, 200).json();
        page["entries"][0]["expires_at_millis"].is_u64()
    };
    let found = ["ends", "stays", "number"].map(&mut expiring);
    assert_eq!(found, [true, false, true]);

    let large = send("PUT", "/v1/kv/a/large", json!("123456789"), 413);
    assert_eq!(large.json()["code"], "VALUE_TOO_LARGE");
    let long = json!({"key": "ends", "value": "1"});
    send("POST", "/v1/kv/a:append", long, 412);

    let settings = json!({"ttl": "never", "max_value_bytes": 0});
    send("PATCH", "/v1/keyspaces/a", settings, 204);
    send("PUT", "/v1/kv/a/large", json!("123456789"), 204);
    let page = send("GET", "/v1/kv/a?prefix=large", Value::Null, 200).json();
    assert!(!page["entries"][0]["expires_at_millis"].is_u64(), "{page}");
    send("PATCH", "/v1/keyspaces/b", json!({"ttl": "1h"}), 404);
    send("PATCH", "/v1/keyspaces/system", json!({"ttl": "1h"}), 400);
}

#[test]
fn keys_with_one_prefix_are_listed_in_order() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let mut send = |method: &str, path: &str, body: Value, status: u16| {
        let body = Some(body).filter(|body| !body.is_null());
        let body = body.map_or_else(String::new, |body| body.to_string());
        http.send(method, path, &[JSON], body.as_bytes())
            .expect(status)
    };
    let settings = json!({"partition_by": "/", "partition_depth": 2});
    send("PUT", "/v1/keyspaces/chat", settings, 204);
    let listed = send("GET", "/v1/keyspaces", Value::Null, 200).json();
    let chat = &listed["keyspaces"][2];
    assert_eq!(chat["partition_by"], "/", "{listed}");
    assert_eq!(chat["partition_depth"], 2, "{listed}");

    let numbers = (10..40).map(|number| number.to_string());
    let numbers: Vec<String> = numbers.collect();
    for number in numbers.iter().rev() {
        let path = format!("/v1/kv/chat/room/7/{number}");
        send("PUT", &path, json!(1), 204);
        send(
            "PUT",
            &format!("/v1/kv/chat/room/8/{number}"),
            json!(1),
            204,
        );
    }
    let (mut found, mut cursor) = (Vec::new(), String::new());
    loop {
        let path = format!("/v1/kv/chat?prefix=room/7/&limit=8{cursor}");
        let page = send("GET", &path, Value::Null, 200).json();
        let entries = page["entries"].as_array().expect("a list");
        found.extend(entries.iter().map(|entry| entry["key"].clone()));
        match page["cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => break,
        }
    }
    let expected = numbers.iter().map(|number| format!("room/7/{number}"));
    assert_eq!(found, expected.collect::<Vec<_>>());

    let refused = send(
        "PATCH",
        "/v1/keyspaces/chat",
        json!({"partition_by": "/"}),
        400,
    );
    let text = refused.text();
    assert!(text.contains("create another keyspace"), "{text}");
}

#[test]
fn keyspace_that_has_used_up_its_requests_says_when_to_come_back() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let settings = json!({"max_requests": 1}).to_string();
    http.send("PUT", "/v1/keyspaces/a", &[JSON], settings.as_bytes())
        .expect(204);
    let mut answers = (0..500).map(|_| http.send("GET", "/v1/kv/a/k?timeout=10ms", &[], b""));
    let refused = answers.find(|answer| ![404, 504].contains(&answer.status));
    let refused = refused.expect("more than one a second").expect(429);
    assert_eq!(refused.json()["code"], "TOO_MANY_REQUESTS");
    assert_eq!(refused.header("retry-after"), Some("1"));
}

#[test]
fn full_keyspace_takes_only_deletes() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let settings = json!({"max_bytes": 10}).to_string();
    http.send("PUT", "/v1/keyspaces/a", &[JSON], settings.as_bytes())
        .expect(204);
    http.send("PUT", "/v1/kv/a/k", &[], b"123").expect(204);
    let refused = http.send("PUT", "/v1/kv/a/k", &[], b"1234567890");
    assert_eq!(refused.expect(409).json()["code"], "KEYSPACE_FULL");
    http.send("DELETE", "/v1/kv/a/k", &[], b"").expect(204);
}

#[test]
fn impossible_keyspaces_are_refused() {
    let setup = Setup::new();
    let mut http = setup.connect();
    for (name, settings, part) in [
        ("a%20b", json!({}), "the name of a keyspace"),
        ("a", json!({"replicas": 0}), "replication factor"),
        ("a", json!({"read_level": "most"}), "`read_level`"),
        ("a", json!({"replica": 1}), "replica"),
        ("a", json!({"partition_by": "ab"}), "character"),
        ("a", json!({"partition_by": "ä"}), "ASCII"),
        ("a", json!({"partition_depth": 2}), "`partition_by`"),
        (
            "a",
            json!({"partition_by": "/", "partition_depth": 17}),
            "1 to 16",
        ),
        (
            "a",
            json!({"replicas": 1, "read_level": "two"}),
            "more replicas",
        ),
    ] {
        let (path, body) = (format!("/v1/keyspaces/{name}"), settings.to_string());
        let refused = http.send("PUT", &path, &[JSON], body.as_bytes());
        let refused = refused.expect(400);
        assert!(refused.text().contains(part), "{}", refused.text());
    }
    http.send("PUT", "/v1/keyspaces/a", &[], b"{}").expect(415);
    for name in ["system", "default"] {
        let path = format!("/v1/keyspaces/{name}");
        http.send("DELETE", &path, &[], b"").expect(400);
    }
}

#[test]
fn a_keyspace_defaults_to_any_level() {
    let setup = Setup::new();
    let mut http = setup.connect();
    for (method, settings, status) in [
        ("PUT", json!({"write_level": "LOCAL_QUORUM"}), 204),
        ("PUT", json!({"write_level": "local-quorum"}), 204),
        ("PUT", json!({"write_level": "quorum"}), 412),
        ("PATCH", json!({"read_level": "bounded=5s"}), 204),
        ("PATCH", json!({"read_level": 9, "keep_deleted": "1d"}), 400),
    ] {
        let body = settings.to_string();
        http.send(method, "/v1/keyspaces/near", &[JSON], body.as_bytes())
            .expect(status);
    }
    let listed = http.send("GET", "/v1/keyspaces", &[], b"").json();
    let near = &listed["keyspaces"][2];
    assert_eq!(near["read_level"], "bounded(5s)");
    assert_eq!(near["write_level"], "local-quorum");
    assert_eq!(near["keep_deleted_millis"], 0);
    http.send("PUT", "/v1/kv/near/a", &[], b"1").expect(204);
    http.send("GET", "/readyz?keyspace=near", &[], b"")
        .expect(200);
}
