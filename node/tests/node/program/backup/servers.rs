//! The habits of various S3 servers, played by one that stores nothing.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::proxy::{read_message, with_body};
use super::{Home, Operator};

/// Returns the status and the code with which a request with this head is refused, if it is.
type Habit = Box<dyn FnMut(&str) -> Option<(u16, &'static str)> + Send>;

/// Starts a server, and returns an operator who uses it.
fn serve(home: &Home, tls: Option<ServerConfig>, mut habit: Habit) -> Operator<'_> {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let scheme = if tls.is_some() { "https" } else { "http" };
    let endpoint = Some(format!(
        "{scheme}://{}",
        listener.local_addr().expect("it is bound")
    ));
    let tls = tls.map(Arc::new);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // The client may have given up.
            let _ = match tls.clone().map(ServerConnection::new) {
                Some(tls) => answer(
                    StreamOwned::new(tls.expect("it is valid"), stream),
                    &mut habit,
                ),
                None => answer(stream, &mut habit),
            };
        }
    });
    Operator { home, endpoint }
}

fn answer(mut stream: impl Read + Write, habit: &mut Habit) -> io::Result<()> {
    let (request, _) = read_message(&mut stream, true)?;
    let (status, body) = match habit(&request) {
        Some((status, code)) => (status, format!("<Error><Code>{code}</Code></Error>")),
        None if request.starts_with("GET") => {
            let rest = "<Size>1</Size><LastModified>2020-01-01T00:00:00Z</LastModified>";
            let strangers = ["", "x", "/x", "../x", "a&#x9;b"]
                .map(|it| format!("<Contents><Key>p/runs/{it}</Key>{rest}</Contents>"));
            (
                200,
                format!(
                    "<ListBucketResult>{}</ListBucketResult>",
                    strangers.concat()
                ),
            )
        }
        None => (
            200,
            "<DeleteResult><Deleted><Key>x</Key></Deleted></DeleteResult>".to_owned(),
        ),
    };
    let (head, body) = with_body(&format!("{status} Status"), body);
    stream.write_all(&[head.as_bytes(), b"etag: \"1\"\r\n\r\n", &body].concat())?;
    stream.flush()
}

#[test]
#[ignore = "long"]
fn transient_errors_object_lock_and_missing_features_end_no_run() {
    let home = &Home::new();
    let dev = home.dev(1);
    let create = |habit: Habit| {
        serve(home, None, habit)
            .run("dunlin backup create s3://b/p", 0)
            .err
    };
    let mut faults = BTreeMap::new();
    let amazon = create(Box::new(move |head| {
        if head.starts_with("PUT") && !head.contains("x-amz-checksum-") {
            return Some((400, "InvalidRequest"));
        }
        let of_method = faults.entry(head[..3].to_owned());
        of_method
            .or_insert(vec![(400, "RequestTimeout"), (409, "OperationAborted")])
            .pop()
    }));
    let basic = create(Box::new(|head| {
        head.contains("x-amz-checksum-")
            .then_some((501, "NotImplemented"))
    }));
    assert!(!(amazon + &basic).contains("lease"));
    let kept = create(Box::new(|head| {
        head.starts_with("POST").then_some((403, "AccessDenied"))
    }));
    assert!(kept.contains("its lease stays"), "{kept}");
    dev.stop();
}

#[test]
fn denials_are_told_from_other_errors() {
    let home = &Home::new();
    for (refusal, is_denied) in [
        ((403, "AccessDenied"), true),
        ((400, "ExpiredToken"), true),
        ((404, "NoSuchBucket"), true),
        ((400, "InvalidRequest"), false),
    ] {
        let operator = serve(home, None, Box::new(move |_| Some(refusal)));
        let ran = operator.run("dunlin backup list s3://b/p --json", 1);
        let shown = format!("{}{}", ran.text(), ran.err);
        assert!(shown.contains(refusal.1), "{shown}");
        assert_eq!(shown.contains(r#""denied":true"#), is_denied, "{shown}");
    }
}

#[test]
fn certificates_are_verified_as_the_variables_say() {
    let home = &Home::new();
    let certificate = |file: &str, host: &str, until, issuer: Option<&Issuer<'_, KeyPair>>| {
        let key = KeyPair::generate().expect("made");
        let mut params = CertificateParams::new([host.to_owned()]).expect("it is valid");
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        let signed = match issuer {
            Some(issuer) => params.signed_by(&key, issuer),
            None => {
                params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
                params.self_signed(&key)
            }
        };
        let signed = signed.expect("signed");
        fs::write(home.path(file), signed.pem()).expect("written");
        #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
        let tls =
            ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
        let tls = tls.with_safe_default_protocol_versions();
        let tls = tls.expect("supported").with_no_client_auth();
        let tls = tls.with_single_cert(
            vec![signed.into()],
            PrivateKeyDer::Pkcs8(key.serialize_der().into()),
        );
        (
            serve(home, Some(tls.expect("it is valid")), Box::new(|_| None)),
            Issuer::new(params, key),
        )
    };
    let (self_signed, issuer) = certificate("ca", "127.0.0.1", 3000, None);
    let (signed, _) = certificate("leaf", "127.0.0.1", 3000, Some(&issuer));
    let (expired, _) = certificate("expired", "127.0.0.1", 2001, None);
    let (misnamed, _) = certificate("other", "other.example", 3000, None);
    let plain = serve(home, None, Box::new(|_| None));
    for (server, variables, code, said) in [
        (&plain, "", 0, ""),
        (&plain, "AWS_CA_BUNDLE=absent", 0, ""),
        (&plain, "AWS_TIMEOUT=0s", 1, "AWS_TIMEOUT"),
        (&signed, "AWS_CA_BUNDLE=ca", 0, ""),
        (&self_signed, "AWS_CA_BUNDLE=ca", 0, ""),
        (&signed, "", 1, "ca-certificates"),
        (&signed, "AWS_CA_BUNDLE=absent", 2, "`absent`"),
        (&signed, "AWS_CA_BUNDLE=other", 1, "AWS_CA_BUNDLE"),
        (&self_signed, "AWS_CA_BUNDLE=other", 1, "AWS_CA_BUNDLE"),
        (&expired, "AWS_CA_BUNDLE=expired", 1, "expired"),
        (&misnamed, "AWS_CA_BUNDLE=other", 1, "not valid for name"),
        (
            &expired,
            "AWS_ALLOW_INVALID_CERTIFICATES=True",
            0,
            "warning",
        ),
    ] {
        // The system has no CAs.
        let script = format!("SSL_CERT_FILE=/dev/null {variables} dunlin backup list s3://b/p");
        let ran = server.run(&script, code);
        assert!(ran.err.contains(said), "{variables}: {}", ran.err);
    }
    // A denial also ends `--follow`.
    let script = "AWS_CA_BUNDLE=other dunlin backup list s3://b/p --json >&2";
    assert!(signed.run(script, 1).err.contains("\"denied\""));
}
