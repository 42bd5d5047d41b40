//! A node that other machines may reach: TLS, certificates with rights, and tokens.

use std::fs;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::process::{Child, Stdio};
use std::sync::Arc;

use dunlin_node::config::Config;
use rustix::process::{Signal, kill_process};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::{Home, pid};

/// A node with the settings that a real one has.
pub(super) struct Node {
    pub(super) process: Child,
    pub(super) http: SocketAddr,
}

impl Node {
    /// Creates the certificates, `node.toml`, and the contexts `client.toml` and `reader.toml`.
    pub(super) fn prepare(home: &Home) {
        for line in [
            "authority",
            "node 1",
            "client",
            "client reader --read default",
        ] {
            home.dunlin(&format!("certificate {line}")).expect(0);
        }
        let free = UdpSocket::bind(("127.0.0.1", 0)).and_then(|socket| socket.local_addr());
        let address = free.expect("there is a port");
        let config = format!(
            "id = 1\ndata = 'data'\n\
             [cluster]\nname = 'test'\nfounders = [{{ id = 1, address = '{address}' }}]\n\
             [tls]\nca = 'ca.pem'\ncert = 'node-1.pem'\nkey = 'node-1-key.pem'\n\
             [http]\nlisten = '127.0.0.1:0'\nstall_timeout_millis = 1000\n"
        );
        fs::write(home.path("node.toml"), config).expect("written");
        for name in ["client", "reader"] {
            let context = format!(
                "nodes = ['{address}']\nca = 'ca.pem'\ncert = '{name}.pem'\nkey = '{name}-key.pem'\n"
            );
            fs::write(home.path(&format!("{name}.toml")), context).expect("written");
        }
    }

    /// Prepares the node, and starts it.
    fn start(home: &Home) -> Self {
        Self::prepare(home);
        Self::serve(home)
    }

    /// Starts a node that is prepared.
    pub(super) fn serve(home: &Home) -> Self {
        let mut process = home
            .program()
            .args(["serve", "--config", "node.toml"])
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts");
        let mut log = BufReader::new(process.stderr.take().expect("piped")).lines();
        let http = log.by_ref().find_map(|line| {
            let line = line.expect("it is text");
            let (_, address) = line.split_once("serving HTTP address=")?;
            Some(address.parse().expect("an address"))
        });
        // The node keeps logging, and would fail if nobody read it.
        std::thread::spawn(move || log.for_each(drop));
        Self {
            process,
            http: http.expect("it says where it listens"),
        }
    }

    /// Sends a request with TLS, and returns the whole answer.
    pub(super) fn send(
        &self,
        home: &Home,
        own: Option<&str>,
        request: &str,
        token: &str,
    ) -> String {
        let read = |name: &str| fs::read(home.path(name)).expect("it is there");
        let certificate =
            |name: &str| CertificateDer::from_pem_slice(&read(name)).expect("a certificate");
        let mut roots = RootCertStore::empty();
        roots.add(certificate("ca.pem")).expect("an authority");
        #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("TLS 1.3")
            .with_root_certificates(roots);
        let config = match own {
            Some(name) => {
                let key = PrivateKeyDer::from_pem_slice(&read(&format!("{name}-key.pem")));
                let chain = vec![certificate(&format!("{name}.pem"))];
                config.with_client_auth_cert(chain, key.expect("a key"))
            }
            None => Ok(config.with_no_client_auth()),
        };
        let name = "localhost".try_into().expect("a name");
        let session = ClientConnection::new(Arc::new(config.expect("usable")), name);
        let stream = TcpStream::connect(self.http).expect("it listens");
        let mut stream = StreamOwned::new(session.expect("usable"), stream);
        let authorization = match token {
            "" => String::new(),
            token => format!("Authorization: Bearer {token}\r\n"),
        };
        let head = "HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\nConnection: close";
        write!(stream, "{request} {head}\r\n{authorization}\r\n").expect("it is open");
        let mut answer = Vec::new();
        match stream.read_to_end(&mut answer) {
            Err(error) if error.kind() != ErrorKind::UnexpectedEof => panic!("{error}"),
            _ => String::from_utf8(answer).expect("text"),
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        kill_process(pid(self.process.id()), Signal::TERM).expect("it runs");
        self.process.wait().expect("it ends");
    }
}

#[test]
#[ignore = "long"]
fn http_asks_for_a_certificate_or_a_token() {
    let home = Home::new();
    let node = Node::start(&home);
    let status = |own, request: &str, token: &str| {
        let answer = node.send(&home, own, request, token);
        let status = answer.split(' ').nth(1).expect("a status").parse::<u16>();
        status.unwrap_or_else(|_| panic!("{answer}"))
    };
    while status(None, "GET /readyz", "") != 200 {}
    let (get, put) = ("GET /v1/kv/default/a", "PUT /v1/kv/default/a");
    assert_eq!(status(None, get, ""), 401);
    assert_eq!(status(Some("client"), put, ""), 204);
    assert_eq!(status(Some("reader"), get, ""), 200);
    assert_eq!(status(Some("reader"), put, ""), 403);

    let admin = |line: &str| home.dunlin(&format!("--context client.toml {line}"));
    let created = admin("token create app --read default --ttl 1h").expect(0);
    let token = created.text().trim_end();
    assert_eq!(status(None, get, token), 200);
    assert_eq!(status(None, put, token), 403);
    // A token counts more than a certificate.
    assert_eq!(status(Some("client"), put, token), 403);
    admin("token create app").expect(4);
    let second = admin("token create other --admin * --json")
        .expect(0)
        .json();
    assert_eq!(second["rights"]["*"], "admin");
    assert_eq!(
        status(None, put, second["token"].as_str().expect("text")),
        204
    );
    let listed = admin("token list").expect(0);
    assert!(listed.text().contains("read default"), "{}", listed.text());
    admin("token revoke app").expect(0);
    admin("token revoke app").expect(3);
    // An unknown token makes the node read the tokens again.
    assert_eq!(status(None, get, "dunlin.none.0"), 401);
    assert_eq!(status(None, get, token), 401);
    let listed = admin("token list --json").expect(0).json();
    assert_eq!(listed["tokens"].as_array().map(Vec::len), Some(1));

    // The same certificate has the same rights without HTTP.
    let reader = |line: &str| home.dunlin(&format!("--context reader.toml {line}"));
    reader("get a").expect(0);
    reader("status").expect(0);
    let refused = reader("put a 1").expect(7);
    assert!(refused.err.contains("FORBIDDEN"), "{}", refused.err);
    assert!(refused.err.contains("`write`"), "{}", refused.err);
    reader("token list").expect(7);
}

#[test]
#[ignore = "long"]
fn clients_that_do_not_speak_tls_learn_it_or_lose_their_connection() {
    let home = Home::new();
    let node = Node::start(&home);
    let mut plain = TcpStream::connect(node.http).expect("it listens");
    plain
        .write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .expect("it is open");
    let mut answer = String::new();
    let mut read = (&mut plain).take(4_096);
    read.read_to_string(&mut answer).expect("an answer");
    assert!(answer.contains("https://"), "{answer}");
    for start in [&b""[..], b"\x16", b"\x16\x03\x01\x02\x00\x01", b"\0\0\0"] {
        let mut stalled = TcpStream::connect(node.http).expect("it listens");
        stalled.write_all(start).expect("it is open");
        // It returns once the node has closed the connection.
        let _ = stalled.read_to_end(&mut Vec::new());
    }
}

#[test]
fn a_limited_certificate_lists_only_its_keyspaces() {
    let home = Home::new();
    let dev = home.dev(1);
    home.dunlin("keyspace create secret").expect(0);
    home.dunlin("certificate client reader --read default --authority d --out d")
        .expect(0);
    let context = fs::read_to_string(home.path("d/context.toml")).expect("it is there");
    fs::write(
        home.path("d/reader.toml"),
        context.replace("client", "reader"),
    )
    .expect("written");
    for report in ["status", "keyspace list"] {
        let ran = home
            .dunlin(&format!("{report} --json --context d/reader.toml"))
            .expect(0);
        assert_eq!(ran.json()["keyspaces"][0]["keyspace"], "default");
        assert!(!ran.text().contains("secret"), "{}", ran.text());
    }
    let limited = |line: &str| home.dunlin(&format!("{line} --json --context d/reader.toml"));
    for report in ["region list", "repair"] {
        let ran = limited(report).expect(0);
        let text = ran.text();
        assert!(
            text.contains("default") && !text.contains("secret"),
            "{text}"
        );
    }
    assert_eq!(limited("keyspace show secret").json()["code"], "FORBIDDEN");
    dev.stop();
}

#[test]
#[ignore = "long"]
fn dev_exposes_only_front_ends_and_only_for_one_run() {
    let home = Home::new();
    let dev = home.dev_with("d", 1, &["--open-to-everybody"]);
    let config = Config::load(&home.path("d/n1/config.toml"), None);
    let config = config.expect("usable").remove(0);
    assert!(config.listen.ip().is_loopback());
    assert_eq!(config.listeners().len(), 3);
    for (_, listener) in config.listeners() {
        // A socket that is bound to 127.0.0.1 does not answer there.
        TcpStream::connect(("127.0.0.2", listener.listen.port())).expect("it is exposed");
        assert!(
            listener.listen.ip().is_loopback(),
            "`serve` would expose it"
        );
    }
    let page = super::metrics::get(&config.listeners()[0].1.listen.to_string(), "/v1/keyspaces");
    assert!(page.contains("default"), "{page}");
    dev.stop();
}
