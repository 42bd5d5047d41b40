//! Watches as Server-Sent Events.

use std::io::{BufRead, BufReader};
use std::time::Duration;

use dunlin_client::Setting;
use dunlin_http::Settings;
use dunlin_protocol::{Right, Rights, Tokens};
use serde_json::{Value, json};

use crate::access::{closed, store, token};
use crate::client::{Connection, Setup, settings};
use crate::nginx::Nginx;

/// The lines of a stream.
struct Stream(Box<dyn FnMut() -> String>);

#[derive(Debug, Default)]
struct Event {
    name: String,
    id: String,
    data: Value,
}

impl Stream {
    /// Begins a watch with HTTP/1.0, whose body has no chunks.
    fn open(setup: &Setup, path: &str, header: &str) -> Self {
        let mut http = setup.connect();
        http.write(format!("GET /v1/watch/{path} HTTP/1.0\r\n{header}\r\n").as_bytes());
        let head = std::iter::repeat_with(|| http.line()).take_while(|line| !line.is_empty());
        let head: Vec<_> = head.collect();
        let is_stream = head.contains(&"content-type: text/event-stream".to_owned());
        assert!(is_stream, "{head:?}");
        let mut stream = Self(Box::new(move || http.line()));
        stream.expect("ready");
        stream
    }

    /// Returns the next event. A heartbeat has the name `:`, and the end of the stream none.
    fn any(&mut self) -> Event {
        let mut event = Event::default();
        for line in std::iter::repeat_with(&mut self.0).take_while(|line| !line.is_empty()) {
            match line.split_once(": ") {
                Some(("event", name)) => event.name = name.to_owned(),
                Some(("id", id)) => event.id = id.to_owned(),
                Some(("data", data)) => event.data = serde_json::from_str(data).expect("JSON"),
                _ => event.name = line,
            }
        }
        event
    }

    /// Returns the next event that is none of these.
    fn after(&mut self, skipped: &[&str]) -> Event {
        let mut events = std::iter::repeat_with(|| self.any());
        let found = events.find(|event| !skipped.contains(&&*event.name));
        found.expect("there is no last one")
    }

    #[track_caller]
    fn expect(&mut self, name: &str) -> Event {
        let event = self.after(&[":", "progress"]);
        assert_eq!(event.name, name, "{event:?}");
        event
    }
}

fn put(http: &mut Connection, key: &str, value: &[u8]) {
    let path = format!("/v1/kv/default/{key}");
    http.send("PUT", &path, &[], value).expect(204);
}

#[test]
fn changes_arrive_and_a_stream_is_resumed() {
    let setup = Setup::new();
    let mut http = setup.connect();
    put(&mut http, "a/old", b"0");
    let mut prefix = Stream::open(&setup, "default?prefix=a/", "");
    let mut key = Stream::open(&setup, "default/a/1?keys_only&limit=1", "");
    put(&mut http, "b", b"elsewhere");
    let text = "1\r\n\nevent: delete\ndata: {}\n\n";
    put(&mut http, "a/1", text.as_bytes());
    assert_eq!(prefix.expect("put").data["value"], text);
    let data = key.expect("put").data;
    assert_eq!((&data["key"], data.get("value")), (&json!("a/1"), None));
    key.expect("");

    put(&mut http, "a/%FF", &vec![7; 300_000]);
    let last = prefix.expect("put");
    assert_eq!(last.data["key_base64"], "YS//");
    assert_eq!(last.data["value_omitted"], true);
    drop(prefix);
    http.send("DELETE", "/v1/kv/default/a/1", &[], b"")
        .expect(204);
    let header = format!("Last-Event-ID: {}\r\n", last.id);
    let mut resumed = Stream::open(&setup, "default?prefix=a/&initial", &header);
    let missed = resumed.after(&[":", "progress", "put"]);
    assert_eq!(
        (&*missed.name, &missed.data["key"]),
        ("delete", &json!("a/1"))
    );

    let mut all = Stream::open(&setup, "default?prefix=a/o&initial", "");
    all.expect("reset");
    assert_eq!(all.expect("put").data["key"], "a/old");
    assert_eq!(all.any().name, "progress");

    Stream::open(&setup, "default/idle?heartbeat=500ms", "").expect("heartbeat");

    for (path, id, status) in [
        ("default?prefix=b", &*last.id, 400),
        ("default", "nonsense", 400),
        ("default?heartbeat=499ms", "", 400),
        ("default/", "", 400),
        ("default/a?prefix=a", "", 400),
        ("default?limit=0", "", 400),
        ("none", "", 404),
        ("default?duration=1ms", "", 200),
    ] {
        let path = format!("/v1/watch/{path}");
        let answer = http.send("GET", &path, &[("Last-Event-ID", id)], b"");
        assert_eq!(answer.status, status, "{path}");
    }
    http.send("HEAD", "/v1/watch/default", &[], b"").expect(200);
}

#[tokio::test]
async fn a_stream_ends_with_its_token_or_keyspace_and_has_a_quota() {
    let setup = Setup::with(closed());
    let client = setup.cluster.client().await.expect("it answers");
    let (mut tokens, read) = (Tokens::default(), Rights::default().with("*", Right::Read));
    let kept = format!("Bearer {}", token(&mut tokens, "kept", read.clone()));
    let without = tokens.clone();
    let revoked = token(&mut tokens, "revoked", read);
    store(&client, &tokens).await;
    let mut stream = Stream::open(
        &setup,
        "default",
        &format!("Authorization: Bearer {revoked}\r\n"),
    );
    store(&client, &without).await;
    // An unknown token makes the interface read the tokens again.
    let (mut http, unknown) = (setup.connect(), [("Authorization", "Bearer dunlin.new.0")]);
    http.send("GET", "/v1/cluster", &unknown, b"").expect(401);
    client.put("secret", "1").await.expect("stored");
    assert_eq!(stream.expect("failure").data["code"], "UNAUTHENTICATED");
    stream.expect("");

    let settings = [Setting::MaxRequests(1)];
    client
        .create_keyspace("few", &settings)
        .await
        .expect("created");
    let mut stream = Stream::open(&setup, "few", &format!("Authorization: {kept}\r\n"));
    let headers = [("Authorization", &*kept)];
    let mut begin = || {
        http.send("HEAD", "/v1/watch/few?timeout=100ms", &headers, b"")
            .status
    };
    assert!((0..50).any(|_| [429, 504].contains(&begin())));
    client.drop_keyspace("few").await.expect("dropped");
    assert_eq!(stream.expect("failure").data["code"], "UNKNOWN_KEYSPACE");
}

#[tokio::test]
async fn a_stream_needs_the_right_for_the_present_name_of_its_keyspace() {
    let setup = Setup::with(closed());
    let client = setup.cluster.client().await.expect("it answers");
    client.create_keyspace("open", &[]).await.expect("created");
    let mut tokens = Tokens::default();
    let secrets = [("narrow", "open"), ("wide", "*")].map(|(name, keyspace)| {
        token(
            &mut tokens,
            name,
            Rights::default().with(keyspace, Right::Read),
        )
    });
    store(&client, &tokens).await;
    let [mut narrow, mut wide] =
        secrets.map(|it| Stream::open(&setup, "open", &format!("Authorization: Bearer {it}\r\n")));
    client
        .rename_keyspace("open", "closed")
        .await
        .expect("renamed");
    client
        .in_keyspace("closed")
        .put("k", 1)
        .await
        .expect("stored");
    assert_eq!(narrow.expect("failure").data["code"], "FORBIDDEN");
    wide.expect("put");
}

#[test]
fn idle_streams_live_on_beside_other_requests_and_are_limited() {
    let stall_timeout = Duration::from_millis(400);
    let setup = Setup::with(Settings {
        max_connections: 2,
        max_connections_per_address: 2,
        max_watches: 3,
        stall_timeout,
        longest_timeout: Duration::ZERO,
        ..settings()
    });
    let mut streams = [(); 3].map(|()| Stream::open(&setup, "default/a", ""));
    // These take longer than a request may stall.
    for _ in 0..4 {
        assert_eq!(streams[0].after(&["progress"]).name, ":");
    }
    let mut http = setup.connect();
    let refused = http.send("GET", "/v1/watch/default", &[], b"").expect(503);
    assert!(refused.text().contains("max_watches"), "{}", refused.text());
    let metrics = http.send("GET", "/metrics", &[], b"");
    assert!(metrics.text().contains("\ndunlin_http_watches 3\n"));
    put(&mut http, "a", b"1");
    for mut stream in streams {
        stream.expect("put");
    }
    // The places come back when the interface notices that the clients have gone.
    while http.send("HEAD", "/v1/watch/default", &[], b"").status != 200 {}
}

#[tokio::test]
async fn readers_that_stall_take_bounded_memory_and_delay_no_shutdown() {
    // One slow reader leaves the budget no longer ample.
    let setup = Setup::with(Settings {
        memory: 2 << 20,
        ..settings()
    });
    let mut http = setup.connect();
    // In JSON, these are more than a socket takes.
    for key in 0..12 {
        put(&mut http, &key.to_string(), &[0; 200_000]);
    }
    let _stalled = [(); 2].map(|()| Stream::open(&setup, "default?initial", ""));
    let mut idle = Stream::open(&setup, "default/a", "");
    let mut memory = || {
        let metrics = http.send("GET", "/metrics", &[], b"");
        let mut lines = metrics.text().lines();
        let line = lines.find_map(|line| line.strip_prefix("dunlin_http_memory_bytes "));
        line.expect("it is there")
            .parse::<usize>()
            .expect("a number")
    };
    while memory() == 0 {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    put(&mut setup.connect(), "a", b"1");
    idle.expect("put");
    assert_eq!(memory(), 384 << 10);

    let drained = setup.server.drain(Duration::from_secs(3_600));
    let drained = tokio::time::timeout(Duration::from_secs(30), drained).await;
    drained.expect("no stream holds it up");
    idle.expect("");
}

#[test]
#[ignore = "needs outside programs"]
fn events_pass_nginx_at_once() {
    let setup = Setup::new();
    for directives in ["", "proxy_http_version 1.1;"] {
        let directives = format!("proxy_set_header Host localhost; {directives}");
        let Some(nginx) = Nginx::start(setup.server.local_addr(), &directives) else {
            return;
        };
        let mut curl = nginx.begin("/v1/watch/default/a?limit=1", &["--no-buffer"]);
        let mut lines = BufReader::new(curl.stdout.take().expect("piped")).lines();
        let line = move || lines.next().and_then(Result::ok).unwrap_or_default();
        let mut stream = Stream(Box::new(line));
        stream.expect("ready");
        put(&mut setup.connect(), "a", b"1");
        stream.expect("put");
        assert!(curl.wait().expect("it ends").success());
    }
}
