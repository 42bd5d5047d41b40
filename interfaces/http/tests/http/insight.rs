//! The console's files, and the routes that show how the cluster is.

use dunlin_client::Millis;
use dunlin_protocol::system::{Backups, LastBackup};
use dunlin_protocol::{Right, Rights, Tokens};
use dunlin_sim::Local;
use serde_json::{Value, json};

use crate::access::{closed, store, token};
use crate::client::{Connection, Setup, serve, settings};

fn list(value: &Value) -> &[Value] {
    value.as_array().expect("a list")
}

#[test]
fn console_needs_no_token_and_opens_nothing_else() {
    let setup = Setup::with(closed());
    let mut http = setup.connect();
    let page = http.send("GET", "/console", &[], b"").expect(200);
    let policy = page.header("content-security-policy").expect("a policy");
    assert!(policy.starts_with("default-src 'none';"), "{policy}");
    assert!(!policy.contains("unsafe"), "{policy}");
    let script = http.send("GET", "/console/main.js", &[], b"").expect(200);
    let kind = script.header("content-type");
    assert_eq!(kind, Some("text/javascript; charset=utf-8"));
    let moved = http.send("GET", "/console/", &[], b"").expect(308);
    assert_eq!(moved.header("location"), Some("../console"));
    for (method, path, status) in [
        ("GET", "/console/../v1/nodes", 404),
        ("GET", "/console/nothing.js", 404),
        ("PUT", "/console/main.js", 405),
        ("GET", "/consoles", 401),
        ("GET", "/v1/nodes", 401),
        ("GET", "/v1/rights", 401),
        ("GET", "/v1/backups", 401),
        ("GET", "/v1/ring/default", 401),
        ("GET", "/v1/replicas/default/a", 401),
    ] {
        http.send(method, path, &[], b"").expect(status);
    }
}

#[test]
fn one_node_shows_all_nodes_and_all_replicas() {
    dunlin_tidy::deadline();
    let cluster = Local::start(3).expect("it starts");
    let server = serve(&cluster, 1, settings());
    let mut http = Connection::open(server.local_addr());
    let mut send = |method, path: &str, body: &[u8]| http.send(method, path, &[], body);
    let key = "/v1/kv/default/a%2F%FF?consistency=all";
    let version = send("PUT", key, b"12345").expect(204).etag();
    // Its neighbour in the order of keys must not be taken for it.
    send("PUT", "/v1/kv/default/b%00?consistency=all", b"1").expect(204);

    let path = "/v1/replicas/default/a%2F%FF";
    let held = send("GET", path, b"").expect(200).json();
    assert_eq!(list(&held["replicas"]).len(), 3);
    for replica in list(&held["replicas"]) {
        assert_eq!(replica["version"], version.trim_matches('"'), "{replica}");
        assert_eq!(replica["holds"], "value");
        assert_eq!(replica["value_len"], 5);
        assert_eq!(replica["behind"], false);
    }
    send("DELETE", key, b"").expect(204);
    for (path, holds) in [(path, "deleted"), ("/v1/replicas/default/b", "nothing")] {
        let held = send("GET", path, b"").expect(200).json();
        assert_eq!(held["replicas"][2]["holds"], holds, "{held}");
    }
    send("GET", "/v1/replicas/default/", b"").expect(400);
    send("GET", "/v1/replicas/nowhere/a", b"").expect(404);

    let nodes = send("GET", "/v1/nodes", b"").expect(200).json();
    let mut puts = 0;
    assert_eq!(list(&nodes["nodes"]).len(), 3);
    for node in list(&nodes["nodes"]) {
        assert!(node["status"]["health"].is_string(), "{node}");
        let activity = &node["activity"];
        let syncs = list(&activity["syncs"]["counts"]);
        assert_eq!(syncs.len(), list(&activity["bounds_micros"]).len() + 1);
        let is_put = |it: &&Value| it["operation"] == "put" && it["level"] == "all";
        let requests = list(&activity["requests"]).iter().filter(is_put);
        puts += requests
            .filter_map(|it| it["answers"]["OK"].as_u64())
            .sum::<u64>();
    }
    // The client may have sent one to a second node, too.
    assert!(puts >= 2, "{nodes}");

    let ring = send("GET", "/v1/ring/default", b"").expect(200).json();
    let shares = list(&ring["shares"]).iter().map(|it| &it["share"]);
    assert!(shares.eq(&[json!(1.0), json!(1.0), json!(1.0)]), "{ring}");
    assert_eq!(ring["moves"], json!([]));
    send("GET", "/v1/ring/nowhere", b"").expect(404);
}

#[tokio::test]
async fn token_sees_only_the_keyspaces_that_it_may_read() {
    let setup = Setup::with(closed());
    let client = setup.cluster.client().await.expect("it answers");
    let mut tokens = Tokens::default();
    let [reader, other] = [("reader", "default"), ("other", "other")].map(|(name, keyspace)| {
        let rights = Rights::default().with(keyspace, Right::Read);
        format!("Bearer {}", token(&mut tokens, name, rights))
    });
    store(&client, &tokens).await;
    let default = client.topology().keyspace_named("default").map(|it| it.id);
    let last = LastBackup {
        began: Millis(7),
        follows: true,
    };
    let record = Backups([(default.expect("it exists"), last)].into()).to_bytes();
    let stored = client.in_keyspace("system").put(Backups::KEY, record).await;
    stored.expect("it is stored");

    let mut http = setup.connect();
    let mut get = |token: &str, path| http.send("GET", path, &[("Authorization", token)], b"");
    let own = get(&reader, "/v1/rights").expect(200).json();
    assert_eq!(own, json!({"rights": {"default": "read"}, "open": false}));
    for path in ["/v1/ring/default", "/v1/replicas/default/a"] {
        get(&reader, path).expect(200);
        get(&other, path).expect(403);
    }
    for path in ["/v1/ring/system", "/v1/replicas/system/tokens"] {
        get(&reader, path).expect(403);
    }
    let backups = get(&reader, "/v1/backups").expect(200).json();
    assert_eq!(backups["backups"][0]["began_at_millis"], 7);
    for path in ["/v1/backups", "/v1/nodes"] {
        let names = |text: &str| text.contains("\"default\"");
        assert!(names(get(&reader, path).expect(200).text()), "{path}");
        assert!(!names(get(&other, path).expect(200).text()), "{path}");
    }
}
