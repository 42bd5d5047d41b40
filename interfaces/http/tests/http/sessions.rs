//! Sessions, which travel as a token.

use crate::client::{Response, Setup};

const SESSION: &str = "x-dunlin-session";

fn token(response: &Response) -> String {
    response.header(SESSION).expect("a token").to_owned()
}

#[test]
fn a_request_has_the_session_of_its_header_and_no_other() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let (a, b) = ("/v1/kv/default/a?consistency=session", "/v1/kv/default/b");
    let empty = token(&http.send("GET", a, &[], b"").expect(404));
    let first = token(&http.send("PUT", a, &[], b"1").expect(204));
    let second = token(&http.send("PUT", b, &[(SESSION, &first)], b"1").expect(204));
    assert!(empty.len() < first.len() && first.len() < second.len());
    let read = http.send("GET", a, &[(SESSION, &second)], b"").expect(200);
    assert_eq!(token(&read), second);

    // Not even the same connection inherits anything.
    assert_eq!(
        http.send("PUT", b, &[], b"2").expect(204).header(SESSION),
        None
    );
    let other = http
        .send(
            "GET",
            &format!("{b}?consistency=one"),
            &[(SESSION, "new")],
            b"",
        )
        .expect(200);
    assert_eq!(token(&other), empty);

    for damaged in [&second[..second.len() - 1], "x", "\u{e9}"] {
        http.send("PUT", b, &[(SESSION, damaged)], b"3").expect(400);
    }
    let both = [(SESSION, first.as_str()), (SESSION, &second)];
    http.send("PUT", b, &both, b"3").expect(400);
    let bounded = format!("{b}?consistency=bounded(10s)");
    assert_eq!(http.send("GET", &bounded, &[], b"").expect(200).body, b"2");

    // The headers of a batch leave before its writes are done.
    let headers = [("Content-Type", "application/json"), (SESSION, &second)];
    let items = br#"{"items": [{"op": "put", "key": "c", "value": "1"}]}"#;
    let batch = http
        .send("POST", "/v1/kv/default:batch", &headers, items)
        .expect(200);
    assert_eq!(batch.header(SESSION), None);
    let body: serde_json::Value = serde_json::from_slice(&batch.body).expect("JSON");
    let third = body["session"].as_str().expect("a token");
    assert!(third.len() > second.len());
    http.send("GET", a, &[(SESSION, third)], b"").expect(200);
}
