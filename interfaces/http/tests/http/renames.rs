//! Requests after the names of two keyspaces were swapped.

use dunlin_client::Client;

use crate::client::Setup;
use crate::write_ids::id_in;

const ID: &str = "Dunlin-Keyspace-Id";
const JSON: (&str, &str) = ("Content-Type", "application/json");
const ROUTES: [(&str, &str, &str); 12] = [
    ("GET", "/v1/kv/live/a", ""),
    ("PUT", "/v1/kv/live/c", "1"),
    ("DELETE", "/v1/kv/live/c", ""),
    ("POST", "/v1/kv/live:incr", r#"{"key":"n"}"#),
    (
        "POST",
        "/v1/kv/live:batch",
        r#"{"items":[{"op":"get","key":"a"}]}"#,
    ),
    ("GET", "/v1/kv/live", ""),
    ("DELETE", "/v1/kv/live?prefix=x&confirm=true", ""),
    ("GET", "/v1/count/live", ""),
    ("GET", "/v1/ring/live", ""),
    ("GET", "/v1/replicas/live/a", ""),
    ("PUT", "/v1/keyspaces/live", "{}"),
    ("PATCH", "/v1/keyspaces/live", r#"{"read_level":"quorum"}"#),
];

async fn prepare(setup: &Setup) -> Client {
    let admin = setup.cluster.client().await.expect("it answers");
    for name in ["live", "other"] {
        admin.create_keyspace(name, &[]).await.expect("created");
        for key in ["a", "b"] {
            admin
                .in_keyspace(name)
                .put(key, name)
                .await
                .expect("stored");
        }
    }
    admin
}

async fn swap(admin: &Client) {
    for (from, to) in [("live", "spare"), ("other", "live"), ("spare", "other")] {
        admin.rename_keyspace(from, to).await.expect("renamed");
    }
}

#[tokio::test]
async fn every_route_names_its_keyspace_and_refuses_another_one() {
    let setup = Setup::new();
    let (admin, mut http) = (prepare(&setup).await, setup.connect());
    let present = || {
        admin
            .in_keyspace("live")
            .keyspace_id()
            .expect("it exists")
            .0
            .to_string()
    };
    let mut former = String::new();
    for (method, path, body) in ROUTES {
        // Each request is the first one after a swap.
        swap(&admin).await;
        former = present();
        for headers in [&[JSON][..], &[JSON, (ID, &former)]] {
            let served = http.send(method, path, headers, body.as_bytes());
            assert!(served.status < 300, "{method} {path}: {}", served.text());
            assert_eq!(
                served.header("dunlin-keyspace-id"),
                Some(&*former),
                "{method} {path}"
            );
        }
        swap(&admin).await;
        let refused = http.send(method, path, &[JSON, (ID, &former)], body.as_bytes());
        assert_eq!(
            refused.expect(404).json()["keyspace_changed"],
            true,
            "{method} {path}"
        );
    }
    for (method, path) in [("GET", "/v1/watch/live"), ("DELETE", "/v1/keyspaces/live")] {
        let refused = http.send(method, path, &[(ID, &former)], b"").expect(404);
        assert_eq!(refused.json()["keyspace_changed"], true, "{path}");
    }
    http.send("GET", "/v1/kv/live/a", &[(ID, "live")], b"")
        .expect(400);
}

#[tokio::test]
async fn a_cursor_stays_with_its_keyspace() {
    let setup = Setup::new();
    let (admin, mut http) = (prepare(&setup).await, setup.connect());
    let page = http
        .send("GET", "/v1/kv/live?limit=1&order=asc", &[], b"")
        .json();
    let cursor = page["cursor"].as_str().expect("more follows");
    swap(&admin).await;
    for (method, path) in [
        ("GET", "/v1/kv/live?order=asc&"),
        ("GET", "/v1/count/live?"),
        ("DELETE", "/v1/kv/live?prefix=b&confirm=true&"),
    ] {
        let refused = http.send(method, &format!("{path}cursor={cursor}"), &[], b"");
        assert_eq!(refused.expect(404).json()["keyspace_changed"], true);
    }
    let rest = http.send(
        "GET",
        &format!("/v1/kv/other?order=asc&cursor={cursor}"),
        &[],
        b"",
    );
    assert_eq!(rest.json()["entries"][0]["value"], "live");
}

#[tokio::test]
async fn a_retry_gets_its_first_answer_while_the_name_has_no_keyspace() {
    let setup = Setup::new();
    let (admin, mut http) = (prepare(&setup).await, setup.connect());
    let id = admin.draw_op_id().to_string();
    let mut put = || {
        http.send("PUT", "/v1/kv/live/c", &[("Idempotency-Key", &id)], b"1")
            .expect(204)
            .etag()
    };
    let first = put();
    for (from, to) in [("live", "old"), ("other", "live")] {
        admin.rename_keyspace(from, to).await.expect("renamed");
        assert_eq!([put(), put()], [&*first; 2]);
    }
    http.send("GET", "/v1/kv/live/c", &[], b"").expect(404);
}

#[tokio::test]
async fn a_retry_with_several_etags_needs_no_keyspace_of_the_name() {
    let setup = Setup::new();
    let (admin, mut http) = (prepare(&setup).await, setup.connect());
    let etags =
        ["/v1/kv/live/a", "/v1/kv/live/b"].map(|path| http.send("GET", path, &[], b"").etag());
    let (etags, id) = (etags.join(", "), admin.draw_op_id().to_string());
    let headers = [("If-Match", &*etags), ("Idempotency-Key", &*id)];
    let mut put = || {
        let served = http
            .send("PUT", "/v1/kv/live/a", &headers, b"1")
            .expect(204);
        let keyspace = served.header("dunlin-keyspace-id").map(str::to_owned);
        (served.etag(), keyspace)
    };
    let first = put();
    for (from, to) in [("live", "old"), ("other", "live")] {
        admin.rename_keyspace(from, to).await.expect("renamed");
        assert_eq!(put(), first, "after `{from}` became `{to}`");
    }
}

#[tokio::test]
async fn a_condition_is_not_refused_for_a_setting_of_the_former_keyspace() {
    let setup = Setup::new();
    let (admin, mut http) = (prepare(&setup).await, setup.connect());
    let created = http.send("PUT", "/v1/keyspaces/off", &[JSON], br#"{"serial":"off"}"#);
    assert!(created.status < 300, "{}", created.text());
    let etags =
        ["/v1/kv/live/a", "/v1/kv/live/b"].map(|path| http.send("GET", path, &[], b"").etag());
    for (from, to) in [("off", "old"), ("live", "off")] {
        admin.rename_keyspace(from, to).await.expect("renamed");
    }
    let (etags, id) = (etags.join(", "), admin.draw_op_id().to_string());
    let headers = [("If-Match", &*etags), ("Idempotency-Key", &*id)];
    http.send("PUT", "/v1/kv/off/a", &headers, b"1").expect(204);
}

#[tokio::test]
async fn only_a_write_id_from_before_a_swap_is_looked_for_in_the_former_keyspace() {
    let setup = Setup::new();
    let (admin, mut http) = (prepare(&setup).await, setup.connect());
    let old = format!("/v1/kv/live/a?write_id={}", id_in(&mut http, "live", 0));
    http.send("PUT", &old, &[], b"1").expect(204);
    swap(&admin).await;
    http.send("PUT", &old, &[], b"1").expect(204);
    assert_eq!(http.send("GET", "/v1/kv/live/a", &[], b"").text(), "other");

    let new = format!("/v1/kv/live/b?write_id={}", id_in(&mut http, "live", 0));
    http.send("PUT", &new, &[], b"2").expect(204);
    let plain = http.send("PUT", "/v1/kv/other/b?receipt=true", &[], b"3");
    assert!(
        !plain
            .header("x-dunlin-receipt")
            .expect("set")
            .contains("serial")
    );
}
