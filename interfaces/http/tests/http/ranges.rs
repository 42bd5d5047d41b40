//! Sorted lists, counts, and the deletion of a prefix.

use serde_json::{Value, json};

use crate::client::{Connection, Setup};

const LIST: &str = "/v1/kv/default";

/// Stores `user:00` to `user:24`, and a key on either side of them.
fn filled(setup: &Setup) -> (Connection, Vec<String>) {
    let mut http = setup.connect();
    let users = Vec::from_iter((0..25).map(|n| format!("user:{n:02}")));
    for key in users.iter().map(String::as_str).chain(["user", "user;"]) {
        http.send("PUT", &format!("{LIST}/{key}"), &[], b"1")
            .expect(204);
    }
    (http, users)
}

fn send(http: &mut Connection, method: &str, path: &str, status: u16) -> Value {
    http.send(method, path, &[], b"").expect(status).json()
}

fn count(http: &mut Connection, query: &str) -> Value {
    let counted = send(http, "GET", &format!("/v1/count/default?{query}"), 200);
    assert_eq!(
        (&counted["complete"], counted.get("cursor")),
        (&json!(true), None)
    );
    counted["count"].clone()
}

#[test]
fn lists_are_sorted_on_request_and_keys_are_counted() {
    let setup = Setup::new();
    let (mut http, mut users) = filled(&setup);
    for order in ["asc", "desc"] {
        let (mut keys, mut cursor) = (Vec::new(), String::new());
        loop {
            let path = format!("{LIST}?prefix=user:&order={order}&limit=10{cursor}");
            let page = send(&mut http, "GET", &path, 200);
            let entries = page["entries"].as_array().expect("a list");
            keys.extend(entries.iter().map(|entry| entry["key"].clone()));
            let Some(next) = page["cursor"].as_str() else {
                break;
            };
            cursor = format!("&cursor={next}");
            let refused = send(&mut http, "GET", &format!("{LIST}?{cursor}"), 400);
            assert!(refused.to_string().contains("another order"), "{refused}");
        }
        assert_eq!(keys, users);
        let path = format!("{LIST}?start=user:&end=user;&order={order}");
        let accept = [("Accept", "application/x-ndjson")];
        let stream = http.send("GET", &path, &accept, b"").expect(200);
        let key = |line| serde_json::from_str::<Value>(line).expect("JSON")["key"].clone();
        assert_eq!(Vec::from_iter(stream.text().lines().map(key)), users);
        users.reverse();
    }
    assert_eq!(count(&mut http, ""), 27);
    assert_eq!(count(&mut http, "prefix=user:1"), 10);
    assert_eq!(count(&mut http, "start=user:03&end=user:07"), 4);
    assert_eq!(count(&mut http, "start=user:03&end=user:03"), 0);
    send(&mut http, "GET", "/v1/count/nowhere", 404);
    send(&mut http, "GET", "/v1/count/default?limit=5", 400);
    send(&mut http, "GET", &format!("{LIST}?order=up"), 400);
}

#[test]
fn a_start_above_the_end_is_refused_except_by_an_unsorted_list() {
    let setup = Setup::new();
    let mut http = setup.connect();
    send(&mut http, "GET", &format!("{LIST}?start=b&end=a"), 200);
    for path in [&format!("{LIST}?order=desc&"), "/v1/count/default?"] {
        let refused = send(&mut http, "GET", &format!("{path}start=b&end=a"), 400);
        assert!(refused.to_string().contains("swap them"), "{refused}");
        send(&mut http, "GET", &format!("{path}start=b&end="), 200);
    }
}

#[test]
fn a_prefix_is_deleted_step_by_step_and_not_by_accident() {
    let setup = Setup::new();
    let (mut http, _) = filled(&setup);
    for (address, cause) in [
        ("", "drop the keyspace"),
        ("?prefix=&confirm=true", "not empty"),
        ("?start=a&confirm=true", "not empty"),
        ("?prefix=user:", "confirm=true"),
        ("?prefix=user:&confirm=", "confirm=true"),
        ("?prefix=user:&confirm", "confirm=true"),
        ("?prefix=user:&confirm=false", "confirm=true"),
        ("?prefix=user:&confirm=true&dry_run=true", "dry_run"),
        ("?prefix=user:&confirm=true&limit=0", "1 to 10000"),
        ("?prefix=user:&confirm=true&limit=10001", "1 to 10000"),
        ("?prefix=user:&confirm=true&cursor=AAA", "another order"),
        ("/?prefix=user:&confirm=true", ""),
    ] {
        let refused = send(&mut http, "DELETE", &format!("{LIST}{address}"), 400);
        assert!(refused.to_string().contains(cause), "{address}: {refused}");
    }
    let path = format!("{LIST}?prefix=user:&confirm=true");
    http.send("DELETE", &path, &[("If-Match", "*")], b"")
        .expect(400);
    assert_eq!(count(&mut http, ""), 27);

    let some = send(&mut http, "DELETE", &format!("{path}&start=user:22"), 200);
    assert_eq!(some, json!({"deleted": 3, "complete": true}));
    let (mut steps, mut cursor) = (Vec::new(), String::new());
    loop {
        let step = send(
            &mut http,
            "DELETE",
            &format!("{path}&limit=10{cursor}"),
            200,
        );
        steps.push((step["deleted"].clone(), count(&mut http, "prefix=user:")));
        assert_eq!(step["complete"], step.get("cursor").is_none());
        let Some(next) = step["cursor"].as_str() else {
            break;
        };
        cursor = format!("&cursor={next}");
    }
    assert_eq!(json!(steps), json!([[10, 12], [10, 2], [2, 0]]));
    assert_eq!(count(&mut http, ""), 2);
    let again = send(&mut http, "DELETE", &path, 200);
    assert_eq!(again, json!({"deleted": 0, "complete": true}));
}

#[test]
#[ignore = "long"]
fn a_deletion_that_is_refused_half_way_tells_what_it_has_done() {
    let setup = Setup::new();
    let (mut http, _) = filled(&setup);
    let limit = |http: &mut Connection, requests: u32| {
        let settings = json!({"max_requests": requests}).to_string();
        let json = [("Content-Type", "application/json")];
        http.send("PATCH", "/v1/keyspaces/default", &json, settings.as_bytes())
            .expect(204);
    };
    limit(&mut http, 4);
    let path = format!("{LIST}?prefix=user:&confirm=true");
    let some = send(&mut http, "DELETE", &format!("{path}&timeout=2s"), 200);
    let deleted = some["deleted"].as_u64().expect("a number");
    assert!(deleted > 0 && some["complete"] == false, "{some}");
    limit(&mut http, 0);
    let cursor = some["cursor"].as_str().expect("a cursor");
    let rest = send(&mut http, "DELETE", &format!("{path}&cursor={cursor}"), 200);
    assert_eq!(rest["complete"], true);
    assert_eq!(count(&mut http, ""), 2);
}
