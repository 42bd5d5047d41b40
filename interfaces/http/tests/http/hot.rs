//! `/v1/hot`: the hottest keys, for those who may read them.

use dunlin_protocol::{Right, Rights, Tokens};
use serde_json::json;

use crate::access::{closed, store, token};
use crate::client::Setup;

#[tokio::test]
async fn hot_keys_are_shown_by_the_rights_of_the_token() {
    let setup = Setup::with(closed());
    let client = setup.cluster.client().await.expect("it answers");
    let mut tokens = Tokens::default();
    let root = token(&mut tokens, "root", Rights::all());
    let rights = Rights::default().with("other", Right::Read);
    let reader = token(&mut tokens, "reader", rights);
    let nobody = token(&mut tokens, "nobody", Rights::default());
    store(&client, &tokens).await;
    let mut http = setup.connect();
    let mut send = |token: &str, method, path: &str| {
        let token = format!("Bearer {token}");
        let headers = [
            ("Authorization", &*token),
            ("Content-Type", "application/json"),
        ];
        let body = if method == "PUT" { "{}" } else { "" };
        http.send(method, path, &headers, body.as_bytes())
    };
    let created = send(&root, "PUT", "/v1/keyspaces/other");
    assert!(created.status < 300, "{}", created.text());
    for key in ["default/a", "default/a", "other/%ff"] {
        let stored = send(&root, "PUT", &format!("/v1/kv/{key}"));
        assert!(stored.status < 300, "{}", stored.text());
    }

    let all = send(&root, "GET", "/v1/hot").expect(200).json();
    assert_eq!(
        (&all["nodes"], &all["silent_nodes"]),
        (&json!([1]), &json!([]))
    );
    assert_eq!(all["keyspaces"].as_array().map(Vec::len), Some(2), "{all}");
    assert_eq!(all["keys"][0]["key"], "a", "{all}");
    assert!(all["keys"][0]["writes_per_second"].as_f64() > Some(0.0));
    // The limit counts only what the client may see.
    let own = send(&reader, "GET", "/v1/hot?limit=1").expect(200);
    assert_eq!(own.json()["keys"][0]["key_base64"], "/w==");
    assert!(!own.text().contains("default"), "{}", own.text());
    let none = send(&nobody, "GET", "/v1/hot").expect(200).json();
    assert_eq!(
        (&none["keys"], &none["keyspaces"]),
        (&json!([]), &json!([]))
    );
    for (token, query, status) in [
        (&*reader, "keyspace=other", 200),
        (&reader, "keyspace=default", 403),
        (&root, "keyspace=system", 403),
        (&root, "keyspace=nothing", 404),
        (&root, "limit=0", 400),
        (&root, "limit=101", 400),
        (&root, "lmit=1", 400),
        ("unknown", "", 401),
    ] {
        send(token, "GET", &format!("/v1/hot?{query}")).expect(status);
    }
}
