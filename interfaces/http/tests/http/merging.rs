//! Maps and sets.

use serde_json::{Value, json};

use crate::client::{Connection, Setup, serve, settings};
use crate::write_ids::id_in;

const JSON: [(&str, &str); 1] = [("Content-Type", "application/json")];
const MAP: &str = "/v1/maps/shop/a%2Fb";

fn shop() -> (Setup, Connection) {
    let setup = Setup::new();
    let mut http = setup.connect();
    http.send("PUT", "/v1/keyspaces/shop", &JSON, br#"{"merging": true}"#)
        .expect(204);
    (setup, http)
}

fn keys(http: &mut Connection, path: &str) -> Value {
    let page = http.send("GET", path, &[], b"").expect(200).json();
    let entries = page["entries"].as_array().expect("a list");
    entries.iter().map(|it| it["key"].clone()).collect()
}

#[test]
fn the_keys_of_a_collection_are_its_fields() {
    let (_setup, mut http) = shop();
    let all = http.send("GET", "/v1/keyspaces", &[], b"").json();
    for it in all["keyspaces"].as_array().expect("a list") {
        assert_eq!(it["merging"], it["keyspace"] == "shop");
    }
    let put = http.send(
        "POST",
        &format!("{MAP}/x/y?ttl=1h&consistency=session"),
        &[],
        b"1",
    );
    assert!(put.expect(204).header("x-dunlin-session").is_some());
    let items = ["a", "b", "c"].map(|key| json!({"op": "put", "key": key, "value": key}));
    let body = json!({ "items": items }).to_string();
    http.send("POST", &format!("{MAP}:batch"), &JSON, body.as_bytes())
        .expect(200);
    http.send("PUT", "/v1/sets/shop/a%2Fb/m", &[], b"")
        .expect(204);
    http.send("PUT", "/v1/maps/shop/a/b/x", &[], b"2")
        .expect(204);

    assert_eq!(
        http.send("GET", &format!("{MAP}/x%2Fy"), &[], b"").text(),
        "1"
    );
    assert_eq!(keys(&mut http, MAP), json!(["a", "b", "c", "x/y"]));
    assert_eq!(
        keys(&mut http, &format!("{MAP}?start=b&end=x&order=desc")),
        json!(["c", "b"])
    );
    let events = http.send("GET", "/v1/watch/shop?set=a/b&initial&limit=1", &[], b"");
    assert!(events.text().contains(r#""key":"m""#), "{}", events.text());

    let mut delete = |path: String| http.send("DELETE", &path, &[], b"").json();
    assert_eq!(delete(format!("{MAP}?start=b&end=c"))["deleted"], 1);
    let first = delete(format!("{MAP}?limit=1"));
    let cursor = first["cursor"].as_str().expect("text");
    assert_eq!(
        delete(format!("/v1/maps/shop/a?cursor={cursor}"))["status"],
        400
    );
    assert_eq!(
        delete(format!("{MAP}?cursor={cursor}")),
        json!({"deleted": 2, "complete": true})
    );
    assert_eq!(
        keys(&mut http, "/v1/kv/shop?order=asc"),
        json!(["a%2Fb/set/m", "a/map/b/x"])
    );
}

#[test]
fn members_in_a_body_need_no_value() {
    let (_setup, mut http) = shop();
    let items = br#"{"items": [{"op": "put", "key": "a"}]}"#;
    http.send("POST", "/v1/sets/shop/s:batch", &JSON, items)
        .expect(200);
    http.send("POST", "/v1/sets/shop/s:put", &JSON, br#"{"key": "b"}"#);
    assert_eq!(keys(&mut http, "/v1/sets/shop/s"), json!(["a", "b"]));
    let deleted = http.send("DELETE", "/v1/sets/shop/s?confirm=true", &[], b"");
    assert_eq!(deleted.json()["deleted"], 2);
}

#[test]
fn refusals_say_why() {
    let (setup, mut http) = shop();
    let (other, large) = ("need a merging keyspace", "x".repeat(300_000));
    let items = r#"{"items": [{"op": "delete", "key": "a/map/b"}]}"#;
    let lock = r#"{"name": "a", "holder": "0123456789abcdef"}"#;
    for (method, path, body, status, why) in [
        ("PUT", "maps/default/a/b", "1", 400, other),
        ("GET", "sets/default/a/b", "", 400, other),
        ("GET", "maps/default/a", "", 400, other),
        ("DELETE", "maps/default/a", "", 400, other),
        ("POST", "maps/default/a:batch", items, 400, other),
        ("GET", "watch/default?map=a", "", 400, other),
        ("GET", "watch/shop?map=a&prefix=b", "", 400, "`prefix`"),
        ("GET", "watch/shop?map=", "", 400, "empty"),
        ("DELETE", "maps/shop/a/", "", 400, "empty"),
        ("DELETE", "maps/shop/a?end=", "", 400, "empty"),
        ("DELETE", "maps/shop/a?prefix=", "", 400, "empty"),
        ("DELETE", "maps/shop/a?confirm=false", "", 400, "`confirm`"),
        ("DELETE", "sets/shop/a?confirm=", "", 400, "`confirm`"),
        ("POST", "maps/shop/a:put", r#"{"key": "b"}"#, 400, "`value`"),
        ("POST", "maps/shop/a:delete", r#"{"key": ""}"#, 400, "empty"),
        ("PUT", "sets/shop/a/b", "1", 400, "no value"),
        ("PUT", "kv/shop/a", "1", 400, "only maps and sets"),
        (
            "POST",
            "maps/shop/a:incr",
            r#"{"key": "b"}"#,
            400,
            "merging",
        ),
        (
            "POST",
            "maps/default/a:transact",
            items,
            400,
            "no transactions",
        ),
        ("POST", "kv/shop:transact", items, 400, "merging"),
        ("POST", "locks/shop:acquire", lock, 400, "merging"),
        (
            "PATCH",
            "keyspaces/default",
            r#"{"merging": true}"#,
            400,
            "merging",
        ),
        (
            "PATCH",
            "keyspaces/shop",
            r#"{"merging": false}"#,
            400,
            "merging",
        ),
        (
            "PUT",
            "keyspaces/shop",
            r#"{"merging": false}"#,
            400,
            "merging",
        ),
        ("PUT", "maps/shop/a/b", &large, 413, "256 KiB"),
    ] {
        let it = setup
            .connect()
            .send(method, &format!("/v1/{path}"), &JSON, body.as_bytes());
        assert!(
            it.status == status && it.text().contains(why),
            "{path}: {}",
            it.text()
        );
    }
    http.send(
        "POST",
        "/v1/sets/shop/a/b",
        &[("Origin", "http://shop.test")],
        b"",
    )
    .expect(405);
    assert_eq!(keys(&mut http, "/v1/kv/shop"), json!([]));
}

#[test]
fn a_remove_overrides_a_listed_put_from_a_fast_clock() {
    let (setup, mut fast) = shop();
    let second = serve(&setup.cluster, 1, settings());
    let mut http = Connection::open(second.local_addr());
    for is_whole in [false, true] {
        let path = format!("{MAP}/f?receipt&write_id={}", id_in(&mut fast, "shop", 200));
        let put = fast.send("PUT", &path, &[], b"1").expect(204);
        let receipt = put.header("x-dunlin-receipt").expect("set");
        assert!(
            receipt.contains("local-quorum") && receipt.contains("round-trips=1"),
            "{receipt}"
        );
        if is_whole {
            let deleted = http.send("DELETE", MAP, &[], b"").json();
            assert_eq!(deleted["deleted"], 1);
        } else {
            assert_eq!(keys(&mut http, MAP), json!(["f"]));
            let path = format!("{MAP}/f?write_id={}", id_in(&mut http, "shop", 0));
            http.send("DELETE", &path, &[], b"").expect(204);
        }
        assert_eq!(keys(&mut fast, MAP), json!([]));
    }
}
