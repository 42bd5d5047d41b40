//! Transactions, their limits, and their outcomes.

use serde_json::{Value, json};

use crate::client::{Connection, Response, Setup};
use crate::write_ids::id_in;

const JSON: (&str, &str) = ("Content-Type", "application/json");
const PATH: &str = "/v1/kv/default:transact";

fn send(http: &mut Connection, path: &str, id: Option<&str>, items: &Value) -> Response {
    let headers = Vec::from_iter(
        id.map(|it| ("Idempotency-Key", it))
            .into_iter()
            .chain([JSON]),
    );
    http.send(
        "POST",
        path,
        &headers,
        json!({"items": items}).to_string().as_bytes(),
    )
}

#[track_caller]
fn commit(http: &mut Connection, items: &Value) -> Value {
    send(http, PATH, None, items).expect(200).json()["results"].take()
}

#[track_caller]
fn refuse(http: &mut Connection, items: &Value, code: &str) -> Value {
    let problem = send(http, PATH, None, items).json();
    assert_eq!(
        json!([problem["code"], problem["in_doubt"]]),
        json!([code, false]),
        "{problem}"
    );
    problem
}

fn alter(http: &mut Connection, settings: &str) {
    assert!(
        http.send(
            "PATCH",
            "/v1/keyspaces/default",
            &[JSON],
            settings.as_bytes()
        )
        .status
            < 300
    );
}

fn put(key: &str, value: &str) -> Value {
    json!({"op": "put", "key": key, "value": value})
}

fn get(key: &str) -> Value {
    json!({"op": "get", "key": key})
}

fn pay(amount: i64) -> Value {
    json!([{"op": "incr", "key": "a", "by": -amount, "min": 0}, {"op": "incr", "key": "b", "by": amount}])
}

fn column(list: &Value, name: &str) -> Value {
    list.as_array()
        .expect("a list")
        .iter()
        .map(|it| it[name].clone())
        .collect()
}

fn balances(http: &mut Connection) -> Value {
    column(&commit(http, &json!([get("a"), get("b")])), "value")
}

#[test]
fn all_items_take_effect_or_none() {
    let setup = Setup::new();
    let http = &mut setup.connect();
    let stored = commit(http, &json!([put("a", "9"), put("c", "x"), put("d", "y")]));
    let failing = json!([
        put("b", "1"),
        {"op": "check", "key": "a", "if_absent": true},
        {"op": "incr", "key": "c"},
    ]);
    let problem = refuse(http, &failing, "PRECONDITION_FAILED");
    assert_eq!(column(&problem["failed"], "index"), json!([1, 2]));
    assert_eq!(problem["failed"][0]["version"], stored[0]["version"]);
    assert_eq!(problem["failed"][1]["code"], "NOT_A_NUMBER");
    assert_eq!(balances(http), json!(["9", null]));
    let items = json!([
        {"op": "check", "key": "a", "if_version": stored[0]["version"]},
        {"op": "append", "key": "b", "value": "12"},
        get("c"),
        {"op": "delete", "key": "d", "if_value": "y"},
        get("e"),
    ]);
    let results = commit(http, &items);
    assert_eq!(column(&results, "status"), json!([204, 204, 200, 204, 404]));
    assert_eq!(results[0]["version"], stored[0]["version"]);
    assert_eq!(results[2]["value"], "x");
    assert_eq!(balances(http), json!(["9", "12"]));
    http.send("GET", "/v1/kv/default/d", &[], b"").expect(404);
    assert_eq!(
        http.send("GET", "/v1/count/default", &[], b"").json()["count"],
        3
    );
}

#[test]
fn limits_and_mistakes_change_nothing() {
    let setup = Setup::new();
    let http = &mut setup.connect();
    let puts = |count, len| {
        Value::from_iter((0..count).map(|it: u8| put(&it.to_string(), &"x".repeat(len))))
    };
    for (items, code, words) in [
        (puts(0, 1), "INVALID_ARGUMENT", "not 0"),
        (puts(101, 1), "INVALID_ARGUMENT", "not 101"),
        (puts(4, 256 << 10), "VALUE_TOO_LARGE", "1048576"),
        (puts(1, (256 << 10) + 1), "VALUE_TOO_LARGE", "262144"),
        (
            json!([put("0", "1"), get("0")]),
            "INVALID_ARGUMENT",
            "twice",
        ),
        (
            json!([{"op": "check", "key": "0", "value": "1"}]),
            "INVALID_ARGUMENT",
            "items[0]",
        ),
        (
            json!([{"op": "check", "key": "0", "if_value": null, "if_present": false}]),
            "INVALID_ARGUMENT",
            "needs a condition",
        ),
        (
            json!([{"op": "check_lock", "key": "0", "token": null}]),
            "INVALID_ARGUMENT",
            "token",
        ),
    ] {
        let problem = refuse(http, &items, code).to_string();
        assert!(problem.contains(words), "{problem}");
    }
    send(http, &format!("{PATH}?consistency=one"), None, &puts(1, 1)).expect(400);
    send(
        http,
        "/v1/kv/default:batch",
        None,
        &json!([{"op": "check", "key": "0"}]),
    )
    .expect(400);
    http.send("GET", "/v1/kv/default/0", &[], b"").expect(404);
    commit(http, &puts(100, 1));
    commit(http, &puts(3, 256 << 10));
    commit(http, &json!([put("3", &"x".repeat(256 << 10))]));
    let mut items = Vec::from(["0", "1", "2", "3", "4"].map(get));
    refuse(http, &json!(items), "VALUE_TOO_LARGE");
    items.push(put("a", "1"));
    refuse(http, &json!(items), "VALUE_TOO_LARGE");
    assert_eq!(balances(http), json!([null, null]));
}

#[test]
fn a_keyspace_must_allow_serial_operations() {
    let setup = Setup::new();
    let http = &mut setup.connect();
    http.send("PUT", "/v1/keyspaces/off", &[JSON], br#"{"serial": "off"}"#)
        .expect(204);
    for items in [json!([put("a", "1")]), json!([get("a"), get("b")])] {
        let problem = send(http, "/v1/kv/off:transact", None, &items).json();
        assert_eq!(problem["code"], "INVALID_LEVEL", "{problem}");
    }
}

#[test]
fn a_large_value_can_be_checked_and_replaced_but_not_read() {
    let setup = Setup::new();
    let (http, large) = (&mut setup.connect(), vec![7; 300_000]);
    http.send("PUT", "/v1/kv/default/a", &[], &large)
        .expect(204);
    for other in [get("b"), put("b", "1")] {
        let problem = refuse(http, &json!([other, get("a")]), "VALUE_TOO_LARGE");
        assert_eq!(column(&problem["failed"], "index"), json!([1]));
    }
    commit(
        http,
        &json!([{"op": "check", "key": "a", "if_present": true}]),
    );
    assert!(http.send("GET", "/v1/kv/default/a", &[], b"").body == large);
    commit(http, &json!([put("a", "1")]));
    assert_eq!(balances(http), json!(["1", null]));
}

#[test]
fn values_expire_as_after_single_writes() {
    let setup = Setup::new();
    let http = &mut setup.connect();
    alter(http, r#"{"ttl": "1h"}"#);
    let items = json!([
        put("a", "9"),
        {"op": "put", "key": "b", "value": "0", "ttl": "2h"},
        {"op": "put", "key": "c", "value": "", "ttl": "never"},
        {"op": "put", "key": "d", "value": "", "expires_at_millis": 4_102_444_800_000u64},
        {"op": "put", "key": "brief", "value": "", "ttl": "1ms"},
    ]);
    commit(http, &items);
    let gets = json!(["a", "b", "c", "d"].map(get));
    let times = column(&commit(http, &gets), "expires_at_millis");
    let first = times[0].as_u64().expect("it has the default TTL");
    assert_eq!(
        times,
        json!([first, first + 3_600_000, null, 4_102_444_800_000u64])
    );
    commit(http, &pay(1));
    assert_eq!(column(&commit(http, &gets), "expires_at_millis"), times);
    let absent = json!([{"op": "check", "key": "brief", "if_absent": true}]);
    while send(http, PATH, None, &absent).status == 412 {}
    commit(http, &absent);
    commit(http, &json!([{"op": "expire", "key": "a", "ttl": "never"}]));
    assert!(commit(http, &gets)[0]["expires_at_millis"].is_null());
}

#[test]
fn quotas_apply_to_the_whole_transaction() {
    let setup = Setup::new();
    let http = &mut setup.connect();
    alter(http, r#"{"max_value_bytes": 2}"#);
    commit(http, &json!([put("a", "12")]));
    for item in [
        put("a", "123"),
        json!({"op": "append", "key": "a", "value": "3"}),
    ] {
        let problem = send(http, PATH, None, &json!([put("b", "1"), item])).json();
        assert_eq!(problem["in_doubt"], false, "{problem}");
    }
    assert_eq!(balances(http), json!(["12", null]));
    alter(http, r#"{"max_keys": 1}"#);
    // Sizes reach the coordinator with a delay.
    for number in 0.. {
        let items = json!([
            put(&format!("x{number}"), ""),
            put(&format!("y{number}"), "")
        ]);
        if send(http, PATH, None, &items).status != 200 {
            break;
        }
    }
    refuse(http, &pay(1), "KEYSPACE_FULL");
    assert_eq!(balances(http), json!(["12", null]));
    commit(http, &json!([{"op": "delete", "key": "a"}]));
}

#[tokio::test]
async fn an_id_applies_once_and_has_one_outcome() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    let http = &mut setup.connect();
    let outcome = |id: &str| {
        let path = format!("/v1/transactions/default?outcome={id}");
        setup
            .connect()
            .send("GET", &path, &[], b"")
            .expect(200)
            .json()
    };
    let [failed, paid, late] = [(); 3].map(|()| client.draw_op_id().to_string());
    send(http, PATH, Some(&failed), &pay(1)).expect(412);
    commit(http, &json!([put("a", "9")]));
    send(http, PATH, Some(&failed), &pay(1)).expect(412);
    let first = send(http, PATH, Some(&paid), &pay(2)).expect(200).json();
    let path = format!("{PATH}?write_id={}", id_in(http, "default", 0));
    for _ in 0..2 {
        let again = send(http, &path, None, &pay(3)).expect(200).json();
        assert_eq!(column(&again["results"], "number"), json!([4, 5]));
    }
    assert_eq!(send(http, PATH, Some(&paid), &pay(2)).json(), first);
    assert_eq!(
        send(http, PATH, Some(&paid), &pay(1)).json()["code"],
        "OP_ID_REUSED"
    );
    assert_eq!(outcome(&paid), first);
    assert_eq!(outcome(&late)["applied"], false);
    assert_eq!(
        send(http, PATH, Some(&late), &pay(1)).json()["code"],
        "NOT_APPLIED"
    );
    assert_eq!(outcome(&failed)["applied"], false);
    send(http, PATH, Some("01JD7Z0M8T00000Q3WPNC2X5RV"), &pay(1)).expect(410);
    assert_eq!(balances(http), json!(["4", "5"]));
}

#[tokio::test]
async fn only_some_transactions_wait_for_a_backup() -> dunlin_sim::Result {
    let setup = Setup::new();
    let admin = setup.cluster.client().await?;
    let (id, mut http) = (admin.draw_op_id(), setup.connect());
    admin
        .hold_transactions(id, &[dunlin_client::KeyspaceId::DEFAULT])
        .await?;
    // The interface learns of the hold.
    http.send("GET", "/v1/keyspaces", &[], b"").expect(200);
    let (sender, mut answers) = tokio::sync::mpsc::unbounded_channel();
    for key in 0..33 {
        let (mut http, sender) = (setup.connect(), sender.clone());
        let items = json!([put(&format!("a{key}"), "1"), put(&format!("b{key}"), "1")]);
        let path = format!("{PATH}?timeout=30s");
        std::thread::spawn(move || sender.send(send(&mut http, &path, None, &items).json()));
    }
    let refused = answers.recv().await.ok_or("no answer")?;
    assert_eq!(
        json!([refused["code"], refused["in_doubt"]]),
        json!(["OVERLOADED", false])
    );
    admin.hold_transactions(id, &[]).await?;
    for _ in 0..32 {
        assert_eq!(answers.recv().await.ok_or("no answer")?["applied"], true);
    }
    Ok(())
}
