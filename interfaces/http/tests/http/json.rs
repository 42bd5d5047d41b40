//! Requests and answers in JSON: lists, batches, increments and the state of the cluster.

use serde_json::{Value, json};

use crate::client::{Connection, Response, Setup};

const JSON: (&str, &str) = ("Content-Type", "application/json");

fn post(http: &mut Connection, action: &str, body: &Value) -> Value {
    let path = format!("/v1/kv/default:{action}");
    let body = body.to_string();
    http.send("POST", &path, &[JSON], body.as_bytes())
        .expect(200)
        .json()
}

#[test]
fn keys_are_listed_page_by_page_and_as_a_stream() {
    let setup = Setup::new();
    let mut http = setup.connect();
    for key in 0..25 {
        let path = format!("/v1/kv/default/user%3A{key}");
        http.send("PUT", &path, &[("Content-Type", "text/plain")], b"1")
            .expect(204);
    }
    http.send("PUT", "/v1/kv/default/%ff", &[], b"\xfe")
        .expect(204);

    let (mut keys, mut cursor) = (Vec::new(), String::new());
    loop {
        let path = format!("/v1/kv/default?prefix=user:&limit=10{cursor}");
        let page = http.send("GET", &path, &[], b"").expect(200).json();
        let entries = page["entries"].as_array().expect("a list");
        assert!(entries.len() <= 10);
        for entry in entries {
            assert_eq!(
                (&entry["value"], &entry["value_len"]),
                (&json!("1"), &json!(1))
            );
            assert_eq!(entry["attributes"], json!({"content-type": "text/plain"}));
            keys.push(entry["key"].as_str().expect("text").to_owned());
        }
        match page["cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => break,
        }
    }
    keys.sort_unstable();
    keys.dedup();
    assert_eq!(keys.len(), 25);

    let accept = [("Accept", "application/x-ndjson, */*;q=0.1")];
    let all = http
        .send("GET", "/v1/kv/default?keys_only=true", &accept, b"")
        .expect(200);
    assert_eq!(all.header("content-type"), Some("application/x-ndjson"));
    let lines: Vec<Value> = all
        .text()
        .lines()
        .map(|line| serde_json::from_str(line).expect("an object"))
        .collect();
    assert_eq!(lines.len(), 26);
    assert!(
        lines
            .iter()
            .all(|line| line["value"].is_null() && line["value_len"] == 1)
    );
    assert!(lines.iter().any(|line| line["key_base64"] == "/w=="));

    let path = "/v1/kv/default?start=%ff";
    let binary = http.send("GET", path, &[], b"").expect(200).json();
    assert_eq!(binary["entries"][0]["value_base64"], "/g==");
    assert_eq!(binary["entries"].as_array().map(Vec::len), Some(1));
    http.send("GET", "/v1/kv/default?cursor=x", &[], b"")
        .expect(400);
    http.send("GET", "/v1/kv/nowhere", &[], b"").expect(404);
}

#[test]
fn a_batch_has_a_result_for_each_item() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let written = post(
        &mut http,
        "batch",
        &json!({"items": [
            {"op": "put", "key": "a", "value": "1", "ttl": "1h"},
            {"op": "put", "key_base64": "/w==", "value_base64": "/g==", "if_absent": true},
            {"op": "delete", "key": "b"},
        ]}),
    );
    let results = written["results"].as_array().expect("a list");
    assert!(
        results.iter().all(|result| result["status"] == 204),
        "{written}"
    );
    let version = &results[0]["version"];
    let read = post(
        &mut http,
        "batch",
        &json!({"items": [
            {"op": "get", "key": "a"},
            {"op": "get", "key_base64": "/w=="},
            {"op": "get", "key": "b"},
            {"op": "put", "key": "a", "value": "2", "if_absent": true},
            {"op": "delete", "key": "c", "if_version": version},
        ]}),
    );
    let results = &read["results"];
    let expiry = results[0]["expires_at_millis"]
        .as_u64()
        .expect("it expires");
    assert_eq!(
        results[0],
        json!({"status": 200, "value": "1", "version": version, "expires_at_millis": expiry})
    );
    assert_eq!(results[1]["value_base64"], "/g==");
    assert_eq!(results[2]["code"], "NOT_FOUND");
    assert_eq!(results[3]["code"], "PRECONDITION_FAILED");
    assert_eq!(results[4]["status"], 412);
    assert_eq!(
        post(&mut http, "batch", &json!({"items": []}))["results"],
        json!([])
    );

    let many: Vec<_> = (0..1_000)
        .map(|i| json!({"op": "get", "key": i.to_string()}))
        .collect();
    let read = post(&mut http, "batch", &json!({"items": many}));
    assert_eq!(read["results"].as_array().map(Vec::len), Some(1_000));
}

#[test]
fn a_batch_with_a_mistake_does_nothing() {
    let setup = Setup::new();
    let mut http = setup.connect();
    for item in [
        json!({"op": "put", "key": "a"}),
        json!({"op": "put", "value": "1"}),
        json!({"op": "put", "key": "a", "value": "1", "value_base64": "MQ=="}),
        json!({"op": "put", "key": "a", "value": "1", "ttl": "soon"}),
        json!({"op": "put", "key": "a", "value": "1", "tll": "1s"}),
        json!({"op": "get", "key": "a", "value": "1"}),
        json!({"op": "get", "key": "a", "if_absent": true}),
        json!({"op": "delete", "key": "a", "if_version": "x"}),
        json!({"op": "increment", "key": "a"}),
        json!({"key": "a"}),
        json!({"op": "put", "key": "a", "value": "x", "if_greater": true}),
        json!({"op": "delete", "key": "a", "max_len": 1}),
        json!({"op": "expire", "key": "a"}),
    ] {
        let good = json!({"op": "put", "key": "good", "value": "1"});
        let body = json!({"items": [good, item]}).to_string();
        let refused = http.send("POST", "/v1/kv/default:batch", &[JSON], body.as_bytes());
        refused.expect(400);
    }
    http.send("GET", "/v1/kv/default/good", &[], b"")
        .expect(404);
    // A page of another host can send this type without asking.
    let plain = [("Content-Type", "text/plain")];
    http.send("POST", "/v1/kv/default:batch", &plain, b"{}")
        .expect(415);
    http.send("POST", "/v1/kv/default:other", &[JSON], b"{}")
        .expect(404);
    http.send("POST", "/v1/kv/default", &[JSON], b"{}")
        .expect(405);
}

#[test]
fn a_number_is_incremented() {
    let setup = Setup::new();
    let mut http = setup.connect();
    assert_eq!(post(&mut http, "incr", &json!({"key": "n"}))["number"], 1);
    assert_eq!(
        post(&mut http, "incr", &json!({"key": "n", "by": -5}))["number"],
        -4
    );
    assert_eq!(http.send("GET", "/v1/kv/default/n", &[], b"").text(), "-4");
    http.send("PUT", "/v1/kv/default/n", &[], b"x").expect(204);
    let refused = http.send("POST", "/v1/kv/default:incr", &[JSON], b"{\"key\":\"n\"}");
    assert_eq!(refused.expect(409).json()["code"], "NOT_A_NUMBER");
}

#[test]
fn writes_have_conditions_and_limits() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let table = [
        ("put", json!({"key": "a", "value": "9"}), 200),
        (
            "put",
            json!({"key": "a", "value": "10", "if_greater": true}),
            200,
        ),
        (
            "put",
            json!({"key": "a", "value": "9", "if_greater": true}),
            412,
        ),
        (
            "put",
            json!({"key": "a", "value": "9", "if_after": true}),
            200,
        ),
        (
            "put",
            json!({"key": "a", "value": "9", "if_less": true, "if_present": true}),
            412,
        ),
        (
            "incr",
            json!({"key": "a", "by": -9, "min": 0, "ttl_if_new": "1m"}),
            200,
        ),
        ("incr", json!({"key": "a", "by": -1, "min": 0}), 412),
        (
            "append",
            json!({"key": "a", "value": "1", "max_len": 2}),
            200,
        ),
        (
            "append",
            json!({"key": "a", "value_base64": "/w==", "max_len": 2}),
            412,
        ),
        (
            "append",
            json!({"key": "a", "value": "x".repeat(300_000)}),
            413,
        ),
        (
            "expire",
            json!({"key": "a", "ttl": "1h", "if_value": "01"}),
            200,
        ),
        ("expire", json!({"key": "none", "ttl": "never"}), 412),
        ("delete", json!({"key": "a", "if_value": "1"}), 412),
        (
            "delete",
            json!({"key": "a", "if_value_base64": "MDE="}),
            200,
        ),
        ("delete", json!({"key": "a", "if_present": true}), 412),
        ("delete", json!({"key": "a", "op": "delete"}), 400),
        ("get", json!({"key": "a"}), 404),
    ];
    for (op, body, status) in table {
        let (path, text) = (format!("/v1/kv/default:{op}"), body.to_string());
        let answer = http.send("POST", &path, &[JSON], text.as_bytes());
        assert_eq!(answer.status, status, "{op} {body}: {}", answer.text());
    }
    http.send("PUT", "/v1/kv/default/b", &[], b"old")
        .expect(204);
    let body = json!({"key": "b", "value": "new", "if_absent": true, "return_current": true});
    let path = "/v1/kv/default:put";
    let failed = http.send("POST", path, &[JSON], body.to_string().as_bytes());
    let failed = failed.expect(412);
    let current = &failed.json()["current"];
    assert_eq!(current["value"], "old");
    assert_eq!(current["version"], failed.etag().trim_matches('"'));
    // Such a header would be a second list of conditions.
    let headers = [JSON, ("If-None-Match", "*")];
    http.send("POST", path, &headers, b"{\"key\":\"c\",\"value\":\"1\"}")
        .expect(400);
}

#[test]
fn a_receipt_tells_what_the_cluster_did() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let key = "/v1/kv/default/a?receipt=true";
    let told = |response: &Response| response.header("x-dunlin-receipt").map(str::to_owned);
    let expected = |level: &str, trips: u32, version: &str| {
        let counts = format!("confirmed=1, replicas=1, round-trips={trips}");
        Some(format!(
            "level=\"{level}\", {counts}, repaired=?0, version={version}"
        ))
    };
    let put = http.send("PUT", key, &[], b"1").expect(204);
    let version = put.etag();
    assert_eq!(told(&put), expected("quorum", 1, &version));
    let got = http.send("GET", key, &[], b"").expect(200);
    assert_eq!(told(&got), expected("quorum", 1, &version));
    let create = [("If-None-Match", "*")];
    let failed = http.send("PUT", key, &create, b"2").expect(412);
    assert_eq!(told(&failed), expected("serial", 1, &version));
    let path = "/v1/kv/default:delete?receipt=true";
    let deleted = http.send("POST", path, &[JSON], b"{\"key\":\"a\"}");
    assert!(told(&deleted.expect(200)).is_some());
    let absent = http.send("GET", key, &[], b"").expect(404);
    assert!(told(&absent).is_some());
    let plain = http.send("GET", "/v1/kv/default/a", &[], b"").expect(404);
    assert_eq!(told(&plain), None);
}

#[test]
fn the_interface_describes_itself_and_its_cluster() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let cluster = http.send("GET", "/v1/cluster", &[], b"").expect(200).json();
    assert_eq!(
        (&cluster["node"], &cluster["health"]),
        (&json!(1), &json!("ready"))
    );
    assert_eq!(cluster["members"].as_array().map(Vec::len), Some(1));
    let keyspaces = cluster["keyspaces"].as_array().expect("a list");
    assert!(keyspaces.contains(&json!("default")));

    let document = http
        .send("GET", "/openapi.json", &[], b"")
        .expect(200)
        .json();
    let version = document["openapi"].as_str().expect("text");
    assert!(version.starts_with("3.1."), "{version}");
    for (path, methods) in [
        (
            "/v1/kv/{keyspace}/{key}",
            &["get", "head", "put", "delete"][..],
        ),
        ("/v1/kv/{keyspace}", &["get"]),
        ("/v1/kv/{keyspace}:batch", &["post"]),
        ("/v1/kv/{keyspace}:{op}", &["post"]),
        ("/v1/kv/{keyspace}:transact", &["post"]),
        ("/v1/transactions/{keyspace}", &["get"]),
        ("/v1/maps/{keyspace}/{name}/{field}", &["get", "put"]),
        ("/v1/sets/{keyspace}/{name}", &["get", "delete"]),
        ("/v1/cluster", &["get"]),
        ("/healthz", &["get"]),
        ("/readyz", &["get"]),
    ] {
        for method in methods {
            assert!(
                document["paths"][path][method].is_object(),
                "{method} {path}"
            );
        }
    }
}

#[test]
fn what_people_type_means_the_same_as_the_clean_form() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let path = "/v1/kv/default/n?consistency=QUORUM&ttl=1+day";
    let put = http.send("PUT", path, &[], b"5\n").expect(204);
    let item = json!({"key": "n", "by": "2", "if_version": put.etag(), "if_present": "True"});
    assert_eq!(post(&mut http, "incr", &item)["number"], 7);
    let item = json!({"op": "APPEND", "key": "n", "value_base64": "MA\n", "max_len": "1KiB"});
    let body = format!("\u{feff}{}\r\n", json!({ "items": [item] }));
    let wide: Vec<_> = body.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (body, len) in [(body.as_bytes(), 2), (&wide[..], 3)] {
        let answer = http.send("POST", "/v1/kv/default:batch", &[JSON], body);
        assert_eq!(answer.expect(200).json()["results"][0]["number"], len);
    }
    for query in ["keys_only=True", "keys_only=1&limit=1,000", "keys_only"] {
        let page = http.send("GET", &format!("/v1/kv/default?{query}"), &[], b"");
        let entry = &page.expect(200).json()["entries"][0];
        assert_eq!(
            (&entry["key"], &entry["value"]),
            (&json!("n"), &Value::Null)
        );
    }
    let settings = json!({"max_bytes": "1GB", "read_level": 1, "ttl": "1w"}).to_string();
    let path = "/v1/keyspaces/logs";
    http.send("PUT", path, &[JSON], settings.as_bytes())
        .expect(204);
    let all = http
        .send("GET", "/v1/keyspaces", &[], b"")
        .expect(200)
        .json();
    let mut all = all["keyspaces"].as_array().expect("a list").iter();
    let logs = all.find(|one| one["keyspace"] == "logs").expect("listed");
    assert_eq!(logs["max_bytes"], 1_000_000_000);
    assert_eq!(
        (&logs["read_level"], &logs["ttl_millis"]),
        (&json!("one"), &json!(604_800_000))
    );
}

#[test]
fn long_texts_arrive_whole_and_surplus_items_are_only_counted() {
    let setup = Setup::new();
    let (mut http, text) = (setup.connect(), "\0€\"".repeat(40_000));
    http.send("PUT", "/v1/kv/default/a", &[], text.as_bytes())
        .expect(204);
    let get = json!({"op": "get", "key": "a"});
    let batch = post(&mut http, "batch", &json!({"items": [get, get]}));
    assert!(batch["results"][0]["value"] == text && batch["results"][1]["value"] == text);
    let lines = [("Accept", "application/x-ndjson")];
    assert!(http.send("GET", "/v1/kv/default", &lines, b"").json()["value"] == text);
    let mut items = vec![get; 1_000];
    items.extend([json!("no item"), json!([])]);
    let body = json!({ "items": items }).to_string();
    let refused = http.send("POST", "/v1/kv/default:batch", &[JSON], body.as_bytes());
    let detail = refused.expect(400).json()["detail"].to_string();
    assert!(detail.contains("at most 1000 items, not 1002"), "{detail}");
}
