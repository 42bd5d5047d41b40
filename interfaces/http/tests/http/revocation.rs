//! Requests in flight and reports show a client only what it may read now.

use dunlin_client::Client;
use dunlin_protocol::{Right, Rights, Tokens};
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::body::Incoming;
use serde_json::{Value, json};

use crate::access::{closed, store, token};
use crate::client::{Connection, Setup, connect_http2};

const KEYS: usize = 100;
const LARGE_LEN: usize = 4 << 20;

/// An interface, and a token for its keyspace `shop`.
struct Tenant {
    setup: Setup,
    client: Client,
    bearer: String,
}

impl Tenant {
    async fn new() -> Self {
        let setup = Setup::with(closed());
        let client = setup.cluster.client().await.expect("it answers");
        client.create_keyspace("shop", &[]).await.expect("created");
        let (mut tokens, rights) = (Tokens::default(), Rights::default());
        let token = token(&mut tokens, "shop", rights.with("shop", Right::Admin));
        store(&client, &tokens).await;
        Self {
            setup,
            client: client.in_keyspace("shop"),
            bearer: format!("Bearer {token}"),
        }
    }

    /// Starts a response, which flow control holds back until it is read.
    async fn download(&self, method: &str, path: &str, body: String) -> Incoming {
        let mut http = connect_http2(self.setup.server.local_addr(), 1 << 14).await;
        let request = Request::builder()
            .method(method)
            .uri(format!("http://localhost/v1/kv/{path}"))
            .header("authorization", &self.bearer)
            .header("accept", "application/x-ndjson")
            .header("content-type", "application/json")
            .body(Full::from(body));
        let response = http.send_request(request.expect("valid")).await;
        let response = response.expect("it answers");
        assert_eq!(response.status(), 200);
        response.into_body()
    }

    /// Sends the head of a request, and waits until the interface asks for its body.
    fn upload(&self, line: &str, len: usize) -> Connection {
        let mut http = self.setup.connect();
        let head = format!(
            "{line} HTTP/1.1\r\nHost: localhost\r\nAuthorization: {}\r\nExpect: 100-continue\r\n\
             Content-Type: application/json\r\nContent-Length: {len}\r\n\r\n",
            self.bearer
        );
        http.write(head.as_bytes());
        http.read("PUT").expect(100);
        http
    }

    /// Makes the interface read the tokens and the topology again.
    fn refresh(&self) {
        let mut http = self.setup.connect();
        for bearer in ["Bearer dunlin.new.0", &self.bearer] {
            http.send("GET", "/v1/keyspaces", &[("Authorization", bearer)], b"");
        }
    }
}

/// Returns the rest of a body, and whether it was complete.
async fn rest(mut body: Incoming) -> (String, bool) {
    let mut text = String::new();
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else {
            return (text, false);
        };
        text += &String::from_utf8_lossy(&frame.into_data().unwrap_or_default());
    }
    (text, true)
}

/// Starts a request of each kind, and takes its right away. Each must fail with `status`.
async fn check(status: u16, more: &[(&str, &str)], withdraw: impl AsyncFnOnce(&Client) -> Client) {
    let tenant = Tenant::new().await;
    let client = &tenant.client;
    let keys = || (0..KEYS).map(|key| format!("k{key}"));
    let puts = keys().map(|key| client.put(key, "x".repeat(20_000)));
    assert!(client.write_many(puts).await.iter().all(Result::is_ok));
    let large = client.put("large", "x".repeat(LARGE_LEN)).await;
    large.expect("stored");

    let gets = keys().map(|key| json!({"op": "get", "key": key}));
    let items = Value::from_iter(gets.chain([json!({"op": "delete", "key": "k0"})]));
    let batch = json!({"items": items}).to_string();
    let batch = tenant.download("POST", "shop:batch", batch).await;
    let scan = tenant.download("GET", "shop", String::new()).await;
    let value = tenant.download("GET", "shop/large", String::new()).await;
    let writes = [
        ("PUT /v1/kv/shop/k0", "new"),
        ("POST /v1/kv/shop:delete", r#"{"key":"k0"}"#),
        ("POST /v1/kv/shop:batch", r#"{"items":[]}"#),
    ];
    let writes = writes.iter().chain(more);
    let writes = writes.map(|(line, body)| (tenant.upload(line, body.len()), *body));
    let mut writes = Vec::from_iter(writes);
    writes.push((tenant.upload("PUT /v1/kv/shop/k0", LARGE_LEN), "a part"));

    let client = withdraw(client).await;
    tenant.refresh();
    let (lines, is_complete) = rest(scan).await;
    assert!(!is_complete && lines.lines().count() < KEYS / 2);
    let parsed = |text: &str| serde_json::from_str::<Value>(text).expect("JSON");
    assert_eq!(parsed(lines.lines().last().expect("one"))["status"], status);
    let (bytes, is_complete) = rest(value).await;
    assert!(!is_complete && bytes.len() < LARGE_LEN);
    let results = &parsed(&rest(batch).await.0)["results"];
    assert!((KEYS / 2..=KEYS).all(|at| results[at]["status"] == status));
    for (mut http, body) in writes {
        http.write(body.as_bytes());
        let refused = http.read("PUT").expect(status);
        assert!(!refused.text().contains("secret"));
    }
    let kept = client.get("k0").await.expect("it answers");
    assert_eq!(kept.map(|it| it.value.len()), Some(20_000));
}

#[tokio::test]
async fn requests_in_flight_end_with_their_token() {
    let more = [
        ("DELETE /v1/kv/shop?prefix=k&confirm=true", "{}"),
        ("DELETE /v1/keyspaces/shop", "{}"),
        ("PATCH /v1/keyspaces/shop", r#"{"ttl":"1s"}"#),
    ];
    let revoke = async |client: &Client| {
        store(client, &Tokens::default()).await;
        client.clone()
    };
    Box::pin(check(401, &more, revoke)).await;
}

#[tokio::test]
async fn requests_in_flight_need_the_right_for_the_present_name() {
    let rename = async |client: &Client| {
        let renamed = client.rename_keyspace("shop", "secret").await;
        client.in_keyspace(&renamed.expect("renamed").name)
    };
    Box::pin(check(403, &[], rename)).await;
}

#[tokio::test]
async fn reports_name_only_readable_keyspaces() {
    let tenant = Tenant::new().await;
    let client = tenant.client.in_keyspace("secret");
    client.create_keyspace("secret", &[]).await.expect("made");
    client.put("a", "1").await.expect("stored");
    let mut http = tenant.setup.connect();
    let headers = [("Authorization", &*tenant.bearer)];
    for report in ["keyspaces", "cluster", "nodes", "hot", "backups"] {
        let shown = http.send("GET", &format!("/v1/{report}"), &headers, b"");
        assert!(!shown.expect(200).text().contains("secret"), "{report}");
    }
    let cluster = http.send("GET", "/v1/cluster", &headers, b"");
    assert_eq!(cluster.json()["keyspaces"], json!(["shop"]));
}

#[tokio::test]
async fn the_first_request_after_a_swap_needs_no_right_for_the_old_keyspace() {
    let tenant = Tenant::new().await;
    let client = &tenant.client;
    tenant.refresh();
    client
        .rename_keyspace("shop", "secret")
        .await
        .expect("renamed");
    client.create_keyspace("shop", &[]).await.expect("created");
    client.put("a", "1").await.expect("stored");
    let (mut http, headers) = (tenant.setup.connect(), [("Authorization", &*tenant.bearer)]);
    http.send("GET", "/v1/kv/shop/a", &headers, b"").expect(200);
}
