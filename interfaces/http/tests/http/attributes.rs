//! What an answer tells about a value beside its bytes, and that ordinary clients can read it.

use serde_json::{Value, json};

use crate::client::Setup;
use crate::nginx::Nginx;

const KEY: &str = "/v1/kv/default/a";
const JSON: (&str, &str) = ("Content-Type", "application/json");
const EXPIRY: &str = "x-dunlin-expires-at-millis";
const OMITTED: &str = "x-dunlin-attrs-omitted";
const GET_IN_BATCH: &[u8] = br#"{"items": [{"op": "get", "key": "a"}]}"#;

#[test]
fn every_read_tells_when_a_value_expires() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let tag = http
        .send("PUT", &format!("{KEY}?ttl=1h"), &[], b"12")
        .expect(204)
        .etag();
    let listed = http.send("GET", "/v1/kv/default", &[], b"").json();
    let expiry = listed["entries"][0]["expires_at_millis"].as_u64();
    let expiry = expiry.expect("the list has it");
    for (method, headers, status) in [
        ("GET", vec![], 200),
        ("HEAD", vec![], 200),
        ("GET", vec![("Range", "bytes=0-0")], 206),
        ("GET", vec![("If-None-Match", &*tag)], 304),
    ] {
        let got = http.send(method, KEY, &headers, b"").expect(status);
        assert_eq!(got.header(EXPIRY), Some(&*expiry.to_string()), "{status}");
    }
    let read = http.send("POST", "/v1/kv/default:batch", &[JSON], GET_IN_BATCH);
    assert_eq!(read.json()["results"][0]["expires_at_millis"], expiry);
    http.send("PUT", KEY, &[], b"1").expect(204);
    assert_eq!(http.send("GET", KEY, &[], b"").header(EXPIRY), None);
}

#[test]
fn lists_and_batches_say_that_they_leave_a_large_value_out() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let tags = [("X-Dunlin-Attr-Tag", "x"), ("X-Dunlin-Attr-Tag", "y")];
    http.send("PUT", KEY, &tags, &vec![0; 1 << 20 | 1])
        .expect(204);
    let listed = http.send("GET", "/v1/kv/default", &[], b"").json();
    assert_eq!(listed["entries"][0]["value_omitted"], true);
    assert_eq!(listed["entries"][0]["attributes"], json!({"tag": "x, y"}));
    let keys = http.send("GET", "/v1/kv/default?keys_only=true", &[], b"");
    assert_eq!(keys.json()["entries"][0]["value_omitted"], Value::Null);
    let read = http.send("POST", "/v1/kv/default:batch", &[JSON], GET_IN_BATCH);
    let detail = read.json()["results"][0]["detail"].to_string();
    assert!(
        detail.contains("by itself") && !detail.contains('`'),
        "{detail}"
    );
    let unknown = http.send("GET", "/v1/kv/nowhere", &[], b"").expect(404);
    assert!(unknown.text().contains("GET /v1/keyspaces"));
}

#[tokio::test]
#[ignore = "needs outside programs"]
async fn attributes_of_any_interface_can_be_read_back() {
    let setup = Setup::new();
    let client = setup.cluster.client().await.expect("it answers");
    let mut http = setup.connect();
    let nginx = Nginx::start(setup.server.local_addr(), "");
    let numbered = |count, len| {
        (0..count)
            .map(|n| (format!("a{n}"), "v".repeat(len)))
            .collect()
    };
    let odd = [("a b", "1"), ("a", "1\n2"), ("", "")];
    let odd = odd.map(|(name, value)| (name.to_owned(), value.to_owned()));
    // The attributes, and how many of them a client without a proxy gets no header for.
    let table: [(Vec<(String, String)>, _); 5] = [
        (numbered(500, 1), Some("420")),
        (numbered(1, 4_094), None),
        (numbered(1, 3_279), None),
        (numbered(80, 45), None),
        (odd.into(), Some("2")),
    ];
    let (path, range) = (format!("{KEY}?receipt=true"), "bytes=0-0");
    for (attributes, omitted) in table {
        let put = client
            .put("a", "12")
            .ttl(std::time::Duration::from_secs(60));
        let put = (attributes.iter()).fold(put, |put, (name, value)| put.attribute(name, value));
        put.await.expect("it is stored");
        let got = http
            .send("GET", &path, &[("Range", range)], b"")
            .expect(206);
        assert!(
            got.header_count() < 98,
            "Python reads 99, and a proxy adds two"
        );
        assert_eq!(got.header(OMITTED), omitted);
        let all = http.send("GET", &format!("{KEY}?attributes=true"), &[], b"");
        let pair = |(name, value): &(String, String)| json!({"name": name, "value": value});
        let expected: Vec<Value> = attributes.iter().map(pair).collect();
        assert_eq!(all.expect(200).json()["attributes"], json!(expected));
        if let Some(nginx) = &nginx {
            let got = nginx.curl(&path, &["-H", &format!("Range: {range}")]);
            assert_eq!(String::from_utf8_lossy(&got.stdout), "1");
        }
    }
}

#[test]
fn a_put_has_no_more_attributes_than_come_back_as_headers() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let names: Vec<_> = (0..81).map(|n| format!("X-Dunlin-Attr-{n}")).collect();
    let headers: Vec<_> = names.iter().map(|name| (&**name, "1")).collect();
    http.send("PUT", KEY, &headers, b"1").expect(400);
    http.send("PUT", KEY, &headers[1..], b"1").expect(204);
    assert_eq!(http.send("GET", KEY, &[], b"").header(OMITTED), None);
}

#[test]
fn attributes_that_headers_would_alter_are_read_and_written_exactly() {
    const EXACT: &str = "x-dunlin-exact-attrs";
    let setup = Setup::new();
    let mut http = setup.connect();
    let long = format!("A={}", "%C3%A9".repeat(2_047));
    // The attributes, whether the answer lists them, and how many it omits.
    for (list, is_listed, omitted) in [
        ("", false, None),
        ("content-type=text/plain&b=%C3%A9&a=", false, None),
        ("a=%0A", false, Some("1")),
        (&long, false, Some("0")),
        ("Owner=%26%3D%2B", true, None),
        ("a=%201%09", true, None),
        ("content-type=application/octet-stream", true, None),
        ("a=1&b=2&a=3", true, None),
    ] {
        http.send("PUT", KEY, &[(EXACT, list), JSON], b"1")
            .expect(204);
        let got = http.send("GET", KEY, &[], b"");
        assert_eq!(got.header(EXACT), is_listed.then_some(list));
        assert_eq!(got.header(OMITTED), omitted, "{list}");
    }
    let stored = [("a", "1"), ("b", "2"), ("a", "3")];
    let stored = json!(stored.map(|(name, value)| json!({"name": name, "value": value})));
    let listed = http.send("GET", "/v1/kv/default", &[], b"").json();
    assert_eq!(listed["entries"][0]["exact_attributes"], stored);
    let read = http.send("POST", "/v1/kv/default:batch", &[JSON], GET_IN_BATCH);
    assert_eq!(read.json()["results"][0]["exact_attributes"], stored);
    for wrong in ["a", "a=%", "a=%FF", &format!("{long}12")] {
        http.send("PUT", KEY, &[(EXACT, wrong)], b"1").expect(400);
    }
    let both = [(EXACT, "a=1"), ("X-Dunlin-Attr-B", "2")];
    http.send("PUT", KEY, &both, b"1").expect(400);
}
