//! A body that does not match its checksum is refused.

use crate::client::Setup;

const KEY: &str = "/v1/kv/default/a";
/// The checksums of `new`.
const MD5: &str = "Iq9kXRhZy1ym2gxITx836g==";
const HEX: &str = "22af645d1859cb5ca6da0c484f1f37ea";
const SHA_256: &str = "EVB6Di9eadXfpApiob17buV+a82FxnybhDGzb/8hxDc=";
const SHA_512: &str =
    "qlTe+eC7EcHrv8l6nuY6+elcT98dAysd3MDyFmH3SGUdKyuPuU6a4EF4BVTbKYFdqhwP6ZHdrlTv8MTCjNnSDA==";

#[test]
fn each_kind_of_checksum_is_verified() {
    let setup = Setup::new();
    let mut http = setup.connect();
    for (name, value) in [
        ("Content-MD5", MD5.to_owned()),
        ("Content-MD5", HEX.to_owned()),
        ("Content-Digest", format!("sha-256=:{SHA_256}:")),
        ("Repr-Digest", format!("adler=:AAAA:, sha-512=:{SHA_512}:")),
        ("Digest", format!("SHA-256={SHA_256},MD5={MD5}")),
    ] {
        let headers = [(name, &*value)];
        http.send("PUT", KEY, &[], b"old").expect(204);
        for body in ["now", ""] {
            let refused = http.send("PUT", KEY, &headers, body.as_bytes()).expect(400);
            assert!(refused.text().contains(&name.to_lowercase()), "{name}");
        }
        assert_eq!(http.send("GET", KEY, &[], b"").text(), "old");
        http.send("PUT", KEY, &headers, b"new").expect(204);
    }
    http.send("PUT", KEY, &[("Content-MD5", "?")], b"x")
        .expect(400);
    let json = [("Content-Type", "application/json"), ("Content-MD5", MD5)];
    let put = br#"{"key": "a", "value": "x"}"#;
    http.send("POST", "/v1/kv/default:put", &json, put)
        .expect(400);
    assert_eq!(http.send("GET", KEY, &[], b"").text(), "new");
}

#[test]
fn streamed_bodies_and_trailers_are_verified() {
    let setup = Setup::new();
    let mut http = setup.connect();
    let zeros = vec![0; 2 << 20];
    let refused = http.send("PUT", KEY, &[("Content-MD5", MD5)], &zeros);
    assert!(refused.expect(400).text().contains("content-md5"));
    let chunked = |body: &str| {
        let head = "HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked";
        let end = format!("0\r\nContent-Digest: sha-256=:{SHA_256}:\r\n\r\n");
        format!("PUT {KEY} {head}\r\nTrailer: Content-Digest\r\n\r\n3\r\n{body}\r\n{end}")
    };
    http.write(chunked("now").as_bytes());
    http.read("PUT").expect(400);
    http.send("GET", KEY, &[], b"").expect(404);
    http.write(chunked("new").as_bytes());
    http.read("PUT").expect(204);
    let right = [("Content-MD5", "stEjbChqPAcEIk/kEF7KSQ==")];
    http.send("PUT", KEY, &right, &zeros).expect(204);
}
