//! Requests as bytes, against a real listener.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use dunlin_client::{Millis, NodeId};
use dunlin_front::{Cluster, Listener, Settings};
use dunlin_protocol::{Right, Rights, S3Seed, Tokens};
use dunlin_sim::Local;
use ring::{digest, hmac};

struct Setup {
    listener: Listener,
    cluster: Local,
}

impl Setup {
    fn new(is_open: bool) -> Self {
        dunlin_tidy::deadline();
        let cluster = Local::start(1).expect("it starts");
        let credentials = cluster.options().credentials;
        let link = Cluster::new(vec![NodeId(1)], cluster.options(), move || {
            Ok(credentials.clone())
        });
        let settings = Settings {
            tls: false,
            is_open,
            ..Settings::new(([127, 0, 0, 1], 0).into())
        };
        let listener = dunlin_s3::start(settings, &Default::default(), link).expect("it starts");
        Self { listener, cluster }
    }

    /// Sends the method, path and headers, which `|` separates, and a body.
    fn open(&self, head: &str, body: &str) -> TcpStream {
        let (line, headers) = head.split_once('|').unwrap_or((head, "accept:*/*"));
        let mut headers = format!("{headers}|connection:close");
        for (name, value) in [
            ("host:", "localhost".to_owned()),
            ("content-length:", body.len().to_string()),
        ] {
            if !head.contains(&format!("|{name}")) {
                headers += &format!("|{name}{value}");
            }
        }
        let mut stream = TcpStream::connect(self.listener.local_addr()).expect("it listens");
        let request = format!(
            "{line} HTTP/1.1\r\n{}\r\n\r\n{body}",
            headers.replace('|', "\r\n")
        );
        stream.write_all(request.as_bytes()).expect("it is open");
        stream
    }

    #[track_caller]
    fn expect(&self, head: &str, body: &str, expected: &str) -> String {
        let response = response_of(self.open(head, body));
        assert!(
            response.contains(expected),
            "{head}: no {expected} in {response}"
        );
        response
    }
}

fn response_of(mut stream: TcpStream) -> String {
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("it is text");
    response
}

#[tokio::test]
async fn bad_and_unsupported_requests_change_nothing() {
    let s3 = Setup::new(true);
    s3.expect(
        "PUT /default/k|x-amz-meta-a:ü|content-type:a/b",
        "old",
        "200 OK",
    );
    let chunked = "x-amz-content-sha256:STREAMING-UNSIGNED-PAYLOAD-TRAILER|x-amz-trailer:x-amz-checksum-crc32|x-amz-decoded-content-length:3";
    let large = "n".repeat(1_200_000);
    for (headers, body, code) in [
        ("content-md5:AAAAAAAAAAAAAAAAAAAAAA==", &*large, "BadDigest"),
        ("content-md5:x", "", "InvalidDigest"),
        ("x-amz-checksum-crc32:AAAAAA==", "new", "BadDigest"),
        (
            &format!("x-amz-content-sha256:{:064}", 0),
            &large[..1 << 20],
            "XAmzContentSHA256Mismatch",
        ),
        (
            chunked,
            "3\r\nnew\r\n0\r\nx-amz-checksum-crc32:AAAAAA==\r\n\r\n",
            "BadDigest",
        ),
        (chunked, "3\r\nnew\r\n0\r\n\r\n", "MalformedTrailerError"),
        (chunked, "3\r\nnew\r\n", "IncompleteBody"),
        (
            "content-length:2147483649|expect:100-continue",
            "",
            "EntityTooLarge",
        ),
        (
            &format!("x-amz-meta-a:{}", &large[..2_048]),
            "",
            "MetadataTooLarge",
        ),
        ("if-none-match:*", "new", "PreconditionFailed"),
        ("if-match:*|if-match:x", "", "InvalidArgument"),
        ("x-dunlin-consistency:some", "", "InvalidArgument"),
        ("x-amz-acl:public-read", "", "NotImplemented"),
        ("x-amz-server-side-encryption:AES256", "", "NotImplemented"),
        ("x-amz-tagging:a=b", "", "NotImplemented"),
        ("x-amz-copy-source:system/tokens", "", "AccessDenied"),
        ("host:rebound.example", "", "AccessDenied"),
        ("authorization:AWS a:b", "", "InvalidRequest"),
    ] {
        s3.expect(
            &format!("PUT /default/k|{headers}"),
            body,
            &format!("<Code>{code}<"),
        );
    }
    let delete = "<Delete><Object><Key>k</Key></Object></Delete>";
    for (head, body, code) in [
        ("PUT /default/k?acl", "", "NotImplemented"),
        ("DELETE /default/k?tagging", "", "NotImplemented"),
        ("DELETE /default/k?versionId=7", "", "NoSuchVersion"),
        ("DELETE /default", "", "BucketNotEmpty"),
        ("POST /default?delete", &delete[..40], "MalformedXML"),
        (
            "POST /default?delete|origin:http://page.example",
            delete,
            "AccessDenied",
        ),
        (
            "POST /default?delete|content-length:9000000|expect:100-continue",
            "",
            "MaxMessageLengthExceeded",
        ),
        ("GET /default/%ff", "", "InvalidURI"),
        ("GET /missing/k", "", "NoSuchBucket"),
    ] {
        s3.expect(head, body, &format!("<Code>{code}<"));
    }
    let truncated = s3.open("PUT /default/k|content-length:2000000", &large);
    truncated.shutdown(Shutdown::Write).unwrap();
    assert!(response_of(truncated).contains("IncompleteBody"));

    let found = s3
        .cluster
        .client()
        .await
        .unwrap()
        .get("k")
        .await
        .unwrap()
        .unwrap();
    assert!(found.value == "old" && found.attributes.0.contains(&("a".into(), "ü".into())));
    assert!(
        s3.expect("GET /default/k|range:bytes=1-", "", "x-amz-meta-a: ü")
            .ends_with("\nld")
    );
    s3.expect("POST /default?delete", delete, "<Deleted><Key>k<");
    s3.expect("GET /default?list-type=2", "", "<KeyCount>0<");
}

#[tokio::test]
async fn answers_have_what_sdks_need() {
    let s3 = Setup::new(true);
    s3.expect("PUT /default/a%20b", "space", "200 OK");
    s3.expect("PUT /default/a+b", "", "200 OK");
    s3.expect("PUT /default/c|x-amz-copy-source:default/a+b", "", "200 OK");
    for (head, expected) in [
        ("GET /default/c", "space"),
        ("GET /default/c?partNumber=1", "content-range: bytes 0-4/5"),
        ("GET /default/c?partNumber=2", "InvalidPartNumber"),
        ("GET /default/a+b?partNumber=1", "200 OK"),
        ("GET /default/a+b|range:bytes=0-9", "<ActualObjectSize>0<"),
        (
            "GET /default?prefix=a%253A/&encoding-type=url",
            "<Prefix>a%253A/<",
        ),
        ("GET /default?acl", "FULL_CONTROL"),
        ("GET /missing?acl", "NoSuchBucket"),
        ("GET /default/c?AWSAccessKeyId=k", "s3.presigned_sigv2"),
        ("PUT /new", "200 OK"),
        ("GET /?prefix=new", "<CreationDate>2"),
        ("DELETE /new", "204"),
    ] {
        s3.expect(head, "", expected);
    }
    let mut stream = TcpStream::connect(s3.listener.local_addr()).unwrap();
    let empty =
        "PUT /default/e HTTP/1.1\r\nhost:localhost\r\ncontent-length:0\r\nexpect:100-continue";
    write!(stream, "{empty}\r\n\r\n").unwrap();
    assert!(response_of(stream).contains("connection: close"));
}

#[tokio::test]
#[ignore = "long"]
async fn only_pages_with_a_cors_rule_get_in() {
    let s3 = Setup::new(true);
    let asks = |origin: &str, method: &str, headers: &str| {
        format!(
            "OPTIONS /default/k|origin:{origin}|access-control-request-method:{method}\
             |access-control-request-headers:{headers}"
        )
    };
    let (page, rule) = (
        "https://app.example",
        "<CORSRule><AllowedOrigin>https://*.example</AllowedOrigin><AllowedMethod>PUT</AllowedMethod>\
         <AllowedHeader>content-*</AllowedHeader><ExposeHeader>ETag</ExposeHeader></CORSRule>",
    );
    let document = |rule: &str| format!("<CORSConfiguration>{rule}</CORSConfiguration>");
    s3.expect(&asks(page, "PUT", ""), "", "AccessForbidden");
    s3.expect(
        "PUT /default?cors",
        &document(&rule.replace("PUT", "PATCH")),
        "InvalidRequest",
    );
    for (origins, is_warned) in [
        (
            "https://a.example/ a.example https://a.example:443 *.example/app",
            true,
        ),
        (
            "* null *.example http*://a.example http://a.example:443",
            false,
        ),
    ] {
        for origin in origins.split(' ') {
            let rules = document(&rule.replace("https://*.example", origin));
            let response = s3.expect("PUT /default?cors", &rules, "200 OK");
            assert_eq!(response.contains("never matches"), is_warned, "{origin}");
        }
    }
    s3.expect("PUT /default?cors", &document(rule), "200 OK");
    s3.expect("GET /default?cors", "", rule);
    s3.expect(
        &asks(page, "PUT", "Content-Type"),
        "",
        "allow-origin: https://app.example",
    );
    s3.expect(
        &format!("PUT /default/k|origin:{page}"),
        "",
        "expose-headers: ETag",
    );
    for refused in [
        asks("https://app.example.evil", "PUT", ""),
        asks(page, "DELETE", ""),
        asks(page, "PUT", "content-type, x-amz-acl"),
        format!("DELETE /default/k|origin:{page}"),
    ] {
        assert!(!s3.expect(&refused, "", "403").contains("allow-origin"));
    }
    for beyond in ["/default/k|x-amz-copy-source:other/k", "/default?cors"] {
        s3.expect(&format!("PUT {beyond}|origin:{page}"), "", "AccessDenied");
    }
    s3.expect("DELETE /default?cors", "", "204");
    s3.expect(&format!("PUT /default/k|origin:{page}"), "", "AccessDenied");
}

/// Signs a request without a query. `header` is empty, or sorts between `host` and `x-amz-date`.
fn signed(line: &str, header: &str, access_key: &str, secret: &str) -> String {
    let hex = |bytes: &[u8]| String::from_iter(bytes.iter().map(|it| format!("{it:02x}")));
    let now = time::OffsetDateTime::now_utc();
    let day = now.date().to_string().replace('-', "");
    let time = format!("{day}T{:02}{:02}00Z", now.hour(), now.minute());
    let (scope, date) = (
        format!("{day}/any/s3/aws4_request"),
        format!("x-amz-date:{time}"),
    );
    let headers = Vec::from_iter(
        ["host:localhost", header, &date]
            .into_iter()
            .filter(|it| !it.is_empty()),
    );
    let names = Vec::from_iter(headers.iter().filter_map(|it| it.split(':').next())).join(";");
    let request = format!(
        "{}\n\n{}\n\n{names}\nUNSIGNED-PAYLOAD",
        line.replace(' ', "\n"),
        headers.join("\n")
    );
    let text = format!(
        "AWS4-HMAC-SHA256\n{time}\n{scope}\n{}",
        hex(digest::digest(&digest::SHA256, request.as_bytes()).as_ref())
    );
    let sign = |key: Vec<u8>, part: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes())
            .as_ref()
            .to_vec()
    };
    let signature = hex(&scope
        .split('/')
        .chain([&*text])
        .fold(format!("AWS4{secret}").into(), sign));
    format!(
        "{line}|{}|x-amz-content-sha256:UNSIGNED-PAYLOAD|authorization:AWS4-HMAC-SHA256 \
         Credential={access_key}/{scope}, SignedHeaders={names}, Signature={signature}",
        headers.join("|")
    )
}

#[tokio::test]
async fn a_key_has_the_rights_of_its_token_until_that_is_revoked() {
    let s3 = Setup::new(false);
    let system = s3.cluster.client().await.unwrap().in_keyspace("system");
    system.create_keyspace("hidden", &[]).await.unwrap();
    let (seed, mut tokens) = (S3Seed::new([1; 32]), Tokens::default());
    let rights = Rights::default()
        .with("default", Right::Write)
        .with("new", Right::Admin)
        .with("logs", Right::Read);
    tokens
        .create("app", [2; 32], rights, Millis(1), Millis::NONE)
        .unwrap();
    system.put(S3Seed::KEY, seed.to_bytes()).await.unwrap();
    system
        .put(Tokens::KEY, tokens.to_bytes().unwrap())
        .await
        .unwrap();
    let key = seed.key_of("app", &tokens.0["app"]);
    let id = key.access_key.to_string();
    let own = |line, header| signed(line, header, &id, &key.secret_key);

    s3.expect(&own("PUT /default/k", ""), "old", "200 OK");
    s3.expect(&own("PUT /default", ""), "", "BucketAlreadyOwnedByYou");
    assert!(
        !s3.expect(&own("GET /", ""), "", "default")
            .contains("hidden")
    );
    for line in [
        "GET /hidden/k",
        "GET /hidden",
        "PUT /logs/k",
        "DELETE /logs/k",
        "PUT /new",
        "DELETE /default",
    ] {
        s3.expect(&own(line, ""), "", "AccessDenied");
    }
    s3.expect(
        &own("PUT /default/c", "x-amz-copy-source:hidden/k"),
        "",
        "AccessDenied",
    );
    s3.expect("GET /default/k", "", "AccessDenied");
    s3.expect(
        &signed("GET /", "", &id, "wrong"),
        "",
        "SignatureDoesNotMatch",
    );

    let mut uploading = s3.open(
        &(own("PUT /default/k", "") + "|content-length:3|expect:100-continue"),
        "",
    );
    uploading
        .read_exact(&mut [0; "HTTP/1.1 100 Continue".len()])
        .unwrap();
    system
        .put(Tokens::KEY, Tokens::default().to_bytes().unwrap())
        .await
        .unwrap();
    // An unknown key makes the listener read the tokens.
    for (id, secret) in [
        ("DUNL0000000000000000", ""),
        (&id, &key.secret_key),
        (dunlin_s3::OPEN_ACCESS_KEY, dunlin_s3::OPEN_SECRET_KEY),
    ] {
        s3.expect(&signed("GET /", "", id, secret), "", "InvalidAccessKeyId");
    }
    uploading.write_all(b"new").unwrap();
    assert!(response_of(uploading).contains("AccessDenied"));
    assert_eq!(
        system
            .in_keyspace("default")
            .get("k")
            .text()
            .await
            .unwrap()
            .unwrap(),
        "old"
    );
}

#[tokio::test]
async fn a_merging_keyspace_is_no_bucket() -> dunlin_sim::Result {
    let s3 = Setup::new(true);
    let admin = s3.cluster.client().await?;
    s3.expect("PUT /shop", "", "200 OK");
    s3.expect("PUT /shop/k", "", "200 OK");
    let merging = dunlin_client::KeyspaceSettings::default().merging();
    admin.create_keyspace_with("maps", &merging).await?;
    admin.rename_keyspace("shop", "former").await?;
    admin.rename_keyspace("maps", "shop").await?;
    for head in [
        "DELETE /shop",
        "PUT /shop",
        "GET /shop?list-type=2",
        "GET /shop?location",
        "GET /shop/m/map/f",
        "PUT /shop/m/map/f",
        "DELETE /shop/m/map/f",
        "POST /shop/k?uploads",
        "PUT /default/k|x-amz-copy-source:shop/m/map/f",
    ] {
        s3.expect(head, "", "is a merging keyspace");
    }
    for name in ["shop", "missing"] {
        let head = format!("OPTIONS /{name}/k|origin:http://a|access-control-request-method:GET");
        s3.expect(&head, "", "403 Forbidden");
    }
    assert!(!s3.expect("GET /", "", "<Name>former<").contains("shop"));
    admin.rename_keyspace("shop", "maps").await?;
    admin.rename_keyspace("former", "shop").await?;
    s3.expect("GET /shop/k", "", "200 OK");
    Ok(())
}
