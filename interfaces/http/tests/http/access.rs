//! Who may do what: requests with tokens, and without any.

use dunlin_client::{Client, Credentials, Millis, NodeId, Options};
use dunlin_http::{Cluster, Server, Settings};
use dunlin_protocol::{Right, Rights, Tokens};
use serde_json::json;

use crate::client::{Connection, Response, Setup, settings};

const KEY: &str = "/v1/kv/default/a";

pub(crate) fn closed() -> Settings {
    Settings {
        is_open: false,
        ..settings()
    }
}

/// Creates a token and returns its text. Stores it together with `others`.
pub(crate) fn token(others: &mut Tokens, name: &str, rights: Rights) -> String {
    let secret = *blake3::hash(name.as_bytes()).as_bytes();
    let made = others.create(name, secret, rights, Millis(1), Millis::NONE);
    made.expect("the name is free")
}

pub(crate) async fn store(client: &Client, tokens: &Tokens) {
    let record = tokens.to_bytes().expect("it is small");
    let stored = client.in_keyspace("system").put(Tokens::KEY, record).await;
    stored.expect("it is stored");
}

/// Sends a request with a token.
fn send(
    http: &mut Connection,
    token: &str,
    (method, path, headers, body): (&str, &str, &[(&str, &str)], &[u8]),
) -> Response {
    let token = format!("Bearer {token}");
    let headers = [&[("Authorization", &*token)], headers].concat();
    http.send(method, path, &headers, body)
}

#[tokio::test]
async fn each_request_needs_its_right() {
    let setup = Setup::with(closed());
    let client = setup.cluster.client().await.expect("it answers");
    let large = vec![7; 300_000];
    let stored = client.put("large", large.clone()).await;
    stored.expect("stored");
    client.put("a", "1").await.expect("stored");
    let json = &[("Content-Type", "application/json")][..];
    let batch = |op: &str| json!({"items": [{"op": "get", "key": "a"}, {"op": op, "key": "b"}]});
    let (reads, deletes) = (batch("get").to_string(), batch("delete").to_string());
    // Its answer is that the id has expired, at once.
    let outcome = format!("{KEY}?outcome=01JD7Z0M8T00000Q3WPNC2X5RV");
    let decision = "/v1/transactions/default?outcome=01JD7Z0M8T00000Q3WPNC2X5RV";
    let (transact, checks) = ("/v1/kv/default:transact", batch("check").to_string());
    let stream = &[("Accept", "application/x-ndjson")][..];
    let range = &[("Range", "bytes=299990-")][..];
    let (read, write, never) = (Some(Right::Read), Some(Right::Write), None);
    let own = Some(Right::Admin);
    let requests = [
        (("GET", KEY, &[][..], &b""[..]), read),
        (("HEAD", KEY, &[], b""), read),
        (("GET", "/v1/kv/default/large", &[], b""), read),
        (("GET", "/v1/kv/default/large", range, b""), read),
        (("GET", "/v1/kv/default", &[], b""), read),
        (("GET", "/v1/kv/default", stream, b""), read),
        (("GET", "/v1/kv/default?order=desc", &[], b""), read),
        (("GET", "/v1/count/default", &[], b""), read),
        (("GET", "/v1/count/system", &[], b""), never),
        (
            ("DELETE", "/v1/kv/default?prefix=z&confirm=true", &[], b""),
            write,
        ),
        (
            ("DELETE", "/v1/kv/system?prefix=z&confirm=true", &[], b""),
            never,
        ),
        (("GET", "/v1/watch/default/a?duration=1ms", &[], b""), read),
        (("GET", "/v1/watch/default?duration=1ms", &[], b""), read),
        (("GET", "/v1/watch/system?duration=1ms", &[], b""), never),
        (
            ("POST", "/v1/kv/default:batch", json, reads.as_bytes()),
            read,
        ),
        (
            ("POST", "/v1/kv/default:batch", json, deletes.as_bytes()),
            write,
        ),
        (
            ("POST", "/v1/kv/default:incr", json, b"{\"key\":\"n\"}"),
            write,
        ),
        (("PUT", KEY, &[], b"1"), write),
        (("PUT", KEY, &[("If-None-Match", "*")], b"1"), write),
        (("PUT", "/v1/kv/default/%6carge", &[], &large), write),
        (("DELETE", "/v1/kv/default/b", &[], b""), write),
        (("GET", &outcome, &[], b""), write),
        (("GET", decision, &[], b""), write),
        (("POST", transact, json, reads.as_bytes()), read),
        (("POST", transact, json, checks.as_bytes()), write),
        (("POST", transact, json, deletes.as_bytes()), write),
        (
            ("POST", "/v1/kv/system:transact", json, reads.as_bytes()),
            never,
        ),
        (("GET", "/v1/kv/system", &[], b""), never),
        (("GET", "/v1/kv/system/tokens", &[], b""), never),
        (("GET", "/v1/kv/%73ystem/tokens", &[], b""), never),
        (("DELETE", "/v1/kv/system/other", &[], b""), never),
        (("PATCH", "/v1/keyspaces/default", json, b"{}"), own),
        (("DELETE", "/v1/keyspaces/default", &[], b""), own),
    ];
    let replicas = (
        "PATCH",
        "/v1/keyspaces/default",
        json,
        &b"{\"replicas\":1}"[..],
    );
    let identities = [
        (
            "reader",
            Rights::default().with("default", Right::Read),
            read,
        ),
        ("guest", Rights::default().with("*", Right::Read), read),
        (
            "writer",
            Rights::default().with("default", Right::Write),
            write,
        ),
        (
            "owner",
            Rights::default().with("default", Right::Admin),
            Some(Right::Admin),
        ),
        ("other", Rights::default().with("other", Right::Admin), None),
        ("nobody", Rights::default(), None),
    ];
    let mut tokens = Tokens::default();
    let known: Vec<_> = identities
        .into_iter()
        .map(|(name, rights, highest)| (token(&mut tokens, name, rights), highest))
        .collect();
    let root = token(&mut tokens, "root", Rights::all());
    store(&client, &tokens).await;
    let mut http = setup.connect();
    for (token, highest) in &known {
        for (request, needed) in requests {
            let is_allowed = needed.is_some() && *highest >= needed;
            let answer = send(&mut http, token, request);
            let is_forbidden = answer.status == 403;
            assert_eq!(
                is_forbidden, !is_allowed,
                "{token}: {request:?}: {answer:?}"
            );
        }
        send(&mut http, token, ("GET", "/v1/cluster", &[], b"")).expect(200);
        send(&mut http, token, ("PUT", "/v1/keyspaces/new", &[], b"")).expect(403);
        send(&mut http, token, replicas).expect(403);
    }
    send(&mut http, &root, ("PUT", "/v1/keyspaces/new", &[], b"")).expect(204);
    for (request, needed) in requests {
        let answer = send(&mut http, &root, request);
        let is_refused = [401, 403].contains(&answer.status);
        assert_eq!(is_refused, needed.is_none(), "{request:?}: {answer:?}");
    }
    let refused = send(&mut http, &known[0].0, ("PUT", KEY, &[], b"2")).expect(403);
    assert_eq!(refused.json()["code"], "FORBIDDEN");
    let detail = refused.text();
    assert!(
        detail.contains("`write` for the keyspace `default`"),
        "{detail}"
    );
    // Who may not read a keyspace does not learn whether it exists.
    send(
        &mut http,
        &known[0].0,
        ("GET", "/v1/kv/nowhere/a", &[], b""),
    )
    .expect(403);
    send(&mut http, &root, ("GET", "/v1/kv/nowhere/a", &[], b"")).expect(404);
}

#[tokio::test]
async fn only_known_tokens_open_the_interface() {
    let setup = Setup::with(closed());
    let client = setup.cluster.client().await.expect("it answers");
    let mut http = setup.connect();
    for path in ["/healthz", "/readyz", "/openapi.json"] {
        http.send("GET", path, &[], b"").expect(200);
    }
    for path in [
        KEY,
        "/v1/cluster",
        "/v1/kv/default",
        "/nothing",
        "/healthz/",
    ] {
        let refused = http.send("GET", path, &[], b"").expect(401);
        assert_eq!(refused.header("www-authenticate"), Some("Bearer"));
        assert_eq!(refused.json()["code"], "UNAUTHENTICATED");
    }
    let basic = [("Authorization", "Basic YTpi")];
    http.send("GET", KEY, &basic, b"").expect(401);

    let mut tokens = Tokens::default();
    let good = token(&mut tokens, "good", Rights::all());
    let get = ("GET", KEY, &[][..], &b""[..]);
    send(&mut http, &good, get).expect(401);
    store(&client, &tokens).await;
    // A new token works at once, although the interface has just read the tokens.
    send(&mut http, &good, get).expect(404);
    let wrong = format!("{}0", &good[..good.len() - 1]);
    assert!(wrong != good, "the secret ends with another digit");
    send(&mut http, &wrong, get).expect(401);
    send(&mut http, &good, get).expect(404);

    tokens.0.clear();
    store(&client, &tokens).await;
    // An unknown token makes the interface read the tokens again. So this test need not wait.
    send(&mut http, "dunlin.new.0", get).expect(401);
    send(&mut http, &good, get).expect(401);

    // If the record is damaged, nobody can tell whether a token is good.
    let damage = client.in_keyspace("system").put(Tokens::KEY, "x").await;
    damage.expect("it is stored");
    let refused = send(&mut http, &good, get).expect(503);
    assert!(refused.text().contains("damaged"), "{}", refused.text());
}

#[test]
fn nobody_gets_in_before_the_tokens_are_known() {
    let nothing = Credentials {
        ca_pem: String::new(),
        cert_pem: String::new(),
        key_pem: String::new(),
    };
    let options = Options::new(["127.0.0.1:1"], nothing.clone());
    let cluster = Cluster::new(vec![NodeId(1)], options, move || Ok(nothing.clone()));
    let server = Server::start(closed(), cluster).expect("it starts");
    let mut http = Connection::open(server.local_addr());
    http.send("GET", "/healthz", &[], b"").expect(200);
    http.send("GET", KEY, &[], b"").expect(401);
    let get = ("GET", KEY, &[][..], &b""[..]);
    let refused = send(&mut http, "dunlin.a.0", get).expect(503);
    assert_eq!(refused.json()["code"], "NOT_READY");
}

#[tokio::test]
async fn maps_need_the_rights_of_their_keyspace() {
    let setup = Setup::with(closed());
    let client = setup.cluster.client().await.expect("it answers");
    let merging = dunlin_client::KeyspaceSettings::new(&[]).merging();
    client
        .create_keyspace_with("shop", &merging)
        .await
        .expect("created");
    let mut tokens = Tokens::default();
    let reader = token(
        &mut tokens,
        "reader",
        Rights::default().with("shop", Right::Read),
    );
    store(&client, &tokens).await;
    for (method, path, status) in [
        ("GET", "/v1/maps/shop/a", 200),
        ("GET", "/v1/maps/default/shop", 403),
        ("PUT", "/v1/sets/shop/a/b", 403),
        ("DELETE", "/v1/maps/shop/a/b", 403),
        ("DELETE", "/v1/maps/shop/a", 403),
    ] {
        send(&mut setup.connect(), &reader, (method, path, &[], b"")).expect(status);
    }
}
