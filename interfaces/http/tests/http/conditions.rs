//! Conditional requests after RFC 9110, section 13.

use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;

use crate::client::{Connection, Setup, connect_http2};

const UNKNOWN: &str = "\"01M82BZ6HJ000B2V705TV9ADCX\"";

/// Headers, and the statuses that they give.
type Row<'a> = (&'a [(&'a str, &'a str)], [u16; 3], [u16; 3]);

/// Gives a key a value or none, and returns the ETag that it has then.
fn prepare(http: &mut Connection, path: &str, value: Option<&str>) -> String {
    if let Some(value) = value {
        http.send("PUT", path, &[], value.as_bytes())
            .expect(204)
            .etag()
    } else {
        http.send("DELETE", path, &[], b"").expect(204);
        UNKNOWN.to_owned()
    }
}

#[test]
fn every_condition_has_the_answer_of_the_standard() {
    check_conditions("old", "new");
}

#[test]
fn conditions_are_the_same_for_streamed_values() {
    check_conditions(&"old".repeat(100_000), &"new".repeat(100_000));
}

fn check_conditions(old: &str, new: &str) {
    let setup = Setup::new();
    let mut http = setup.connect();
    let past = "Sat, 29 Oct 1994 19:43:31 GMT";
    // `$` stands for the present ETag. The statuses are those of GET, PUT and DELETE, if there is a
    // value and if there is none.
    let table: &[Row<'_>] = &[
        (&[], [200, 204, 204], [404, 204, 204]),
        (&[("If-Match", "*")], [200, 204, 204], [404, 412, 412]),
        (&[("If-Match", "$")], [200, 204, 204], [404, 412, 412]),
        (&[("If-Match", "W/$")], [412, 412, 412], [404, 412, 412]),
        (&[("If-Match", UNKNOWN)], [412, 412, 412], [404, 412, 412]),
        (
            &[("If-Match", "\"x\", $ ,\"y\"")],
            [200, 204, 204],
            [404, 412, 412],
        ),
        (&[("If-None-Match", "*")], [304, 412, 412], [404, 201, 204]),
        (&[("If-None-Match", "$")], [304, 412, 412], [404, 201, 204]),
        (
            &[("If-None-Match", "W/$")],
            [304, 412, 412],
            [404, 201, 204],
        ),
        (
            &[("If-None-Match", UNKNOWN)],
            [200, 204, 204],
            [404, 201, 204],
        ),
        (
            &[("If-None-Match", "\"x\"")],
            [200, 204, 204],
            [404, 204, 204],
        ),
        // `If-Match` comes first.
        (
            &[("If-Match", "$"), ("If-None-Match", "$")],
            [304, 412, 412],
            [404, 412, 412],
        ),
        (
            &[("If-Match", "\"x\""), ("If-None-Match", "$")],
            [412, 412, 412],
            [404, 412, 412],
        ),
        // Values have no dates, so conditions on dates are ignored.
        (
            &[("If-Unmodified-Since", past)],
            [200, 204, 204],
            [404, 204, 204],
        ),
        (
            &[("If-Modified-Since", "Fri, 01 Jan 2100 00:00:00 GMT")],
            [200, 204, 204],
            [404, 204, 204],
        ),
    ];
    for (number, (headers, there, absent)) in table.iter().enumerate() {
        for (is_there, expected) in [(true, there), (false, absent)] {
            for (method, status) in ["GET", "PUT", "DELETE"].into_iter().zip(expected) {
                let path = format!("/v1/kv/default/{number}-{method}");
                let tag = prepare(&mut http, &path, is_there.then_some(old));
                let headers: Vec<_> = headers
                    .iter()
                    .map(|(name, value)| (*name, value.replace('$', &tag)))
                    .collect();
                let headers: Vec<_> = headers.iter().map(|(n, v)| (*n, v.as_str())).collect();
                let body = if method == "PUT" { new } else { "" };
                let got = http.send(method, &path, &headers, body.as_bytes());
                assert_eq!(
                    got.status, *status,
                    "{method} {headers:?}, there: {is_there}"
                );
                if is_there && [304, 412].contains(status) {
                    assert_eq!(got.etag(), tag, "the answer names the present version");
                }
                let after = http.send("GET", &path, &[], b"");
                let expected = match (method, status) {
                    ("PUT", 201 | 204) => Some(new),
                    ("DELETE", 204) => None,
                    _ => is_there.then_some(old),
                };
                assert!((after.status == 200).then(|| after.text()) == expected);
            }
        }
    }
}

#[test]
fn a_refused_upload_costs_no_bytes() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let tag = http
        .send("PUT", "/v1/kv/default/a", &[], b"1")
        .expect(204)
        .etag();
    let ask = |http: &mut Connection, headers: &str| {
        let head = "PUT /v1/kv/default/a HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\n";
        http.write(format!("{head}{headers}\r\n\r\n").as_bytes());
        http.read("PUT").status
    };
    assert_eq!(ask(&mut http, "Content-Length: 1099511627776"), 413);
    let mut http = setup.connect();
    assert_eq!(ask(&mut http, "Content-Length: 1\r\nIf-None-Match: *"), 412);
    let mut http = setup.connect();
    let long = "a".repeat(5_000);
    let long = format!("Content-Length: 1000000\r\nX-Dunlin-Attr-A: {long}");
    assert_eq!(ask(&mut http, &long), 400);
    let mut http = setup.connect();
    http.write(b"PUT /v1/kv/default/b?consistency=one HTTP/1.1\r\nHost: localhost\r\n");
    http.write(b"Expect: 100-continue\r\nContent-Length: 1000000\r\nIf-None-Match: *\r\n\r\n");
    http.read("PUT").expect(400);
    let mut http = setup.connect();
    assert_eq!(
        ask(&mut http, &format!("Content-Length: 1\r\nIf-Match: {tag}")),
        100
    );
    http.write(b"2");
    http.read("PUT").expect(204);
    // A client that does not wait gets its answer, too, and can continue.
    let refused = http.send("PUT", "/v1/kv/default/a?tll=1s", &[], &vec![0; 10 << 20]);
    refused.expect(400);
    assert_eq!(http.send("GET", "/v1/kv/default/a", &[], b"").text(), "2");
}

/// A cache that keeps the value would take the length for that of the value.
#[tokio::test]
async fn an_unchanged_value_has_no_length_of_0() {
    let setup = Setup::new();
    let mut http = setup.connect();
    http.send("PUT", "/v1/kv/default/a", &[], b"1").expect(204);
    let address = setup.server.local_addr();
    let mut http = connect_http2(address, 1 << 16).await;
    let request = Request::get(format!("http://{address}/v1/kv/default/a"));
    let request = request
        .header("If-None-Match", "*")
        .body(Full::<Bytes>::default());
    let answer = http.send_request(request.expect("it is valid")).await;
    let answer = answer.expect("it answers");
    assert_eq!(answer.status(), 304);
    assert_eq!(answer.headers()["cache-control"], "no-cache");
    assert_eq!(answer.headers().get("content-length"), None);
}
