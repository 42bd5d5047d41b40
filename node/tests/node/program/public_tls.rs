//! `[public_tls]`: which clients get the public certificate, and which may use TLS 1.2.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::Arc;

use rustix::process::{Signal, kill_process};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion,
};

use super::access::Node;
use super::settings::until;
use super::{Home, pid};

/// Writes a new public certificate, and returns it.
fn issue(home: &Home) -> String {
    let names = ["*.db.test", "127.0.0.1"].map(str::to_owned);
    let made = rcgen::generate_simple_self_signed(names).expect("made");
    fs::write(home.path("public.pem"), made.cert.pem()).expect("written");
    fs::write(home.path("public.key"), made.signing_key.serialize_pem()).expect("written");
    made.cert.pem()
}

/// Returns a home with a node's files, and the cluster's CA.
fn prepare(settings: &str) -> (Home, String) {
    let home = Home::new();
    Node::prepare(&home);
    let [text, ca] =
        ["node.toml", "ca.pem"].map(|it| fs::read_to_string(home.path(it)).expect("there"));
    let text = format!("{text}[public_tls]\ncert = 'public.pem'\nkey = 'public.key'\n{settings}");
    fs::write(
        home.path("node.toml"),
        text.replace("stall_timeout_millis = 1000", ""),
    )
    .expect("written");
    (home, ca)
}

/// Returns whether a client gets an answer. It sends no SNI for an IP address.
fn answers(
    node: &Node,
    name: &'static str,
    trusted: &str,
    version: &'static SupportedProtocolVersion,
) -> bool {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(trusted.as_bytes()).expect("PEM"))
        .expect("usable");
    #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .expect("known");
    let config = config.with_root_certificates(roots).with_no_client_auth();
    let session = ClientConnection::new(config.into(), name.try_into().expect("a name"));
    let mut stream = StreamOwned::new(
        session.expect("usable"),
        TcpStream::connect(node.http).expect("it listens"),
    );
    write!(stream, "GET /healthz HTTP/1.1\r\nHost: {name}\r\n\r\n").is_ok()
        && matches!(BufReader::new(stream).lines().next(), Some(Ok(line)) if line.starts_with("HTTP"))
}

#[test]
fn the_name_selects_the_certificate_and_the_versions() {
    let (home, ca) = prepare("min_version = '1.2'");
    let old = issue(&home);
    let node = Node::serve(&home);
    assert!(answers(&node, "a.db.test", &old, &TLS13) && answers(&node, "a.db.test", &old, &TLS12));
    for name in ["localhost", "127.0.0.1"] {
        assert!(answers(&node, name, &ca, &TLS13) && !answers(&node, name, &ca, &TLS12));
    }
    let new = issue(&home);
    kill_process(pid(node.process.id()), Signal::HUP).expect("it runs");
    until(|| answers(&node, "a.db.test", &new, &TLS12));
}

#[test]
fn the_only_certificate_needs_no_name_but_tls_1_3() {
    let (home, ca) = prepare("only = true");
    let public = issue(&home);
    let node = Node::serve(&home);
    assert!(answers(&node, "127.0.0.1", &public, &TLS13));
    assert!(!answers(&node, "127.0.0.1", &public, &TLS12));
    assert!(!answers(&node, "localhost", &ca, &TLS13));
}

#[test]
fn unusable_files_stop_the_start() {
    let (home, _) = prepare("");
    let said = home.serve_until_it_ends("node.toml").expect(2).err;
    assert!(
        said.contains("cannot read public.pem") && !home.path("data").exists(),
        "{said}"
    );
    issue(&home);
    fs::copy(home.path("client-key.pem"), home.path("public.key")).expect("copied");
    let checked = home.dunlin("serve --check --config node.toml").expect(2);
    assert!(checked.text().contains("do not belong together"));
}
