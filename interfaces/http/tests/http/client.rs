//! A cluster with its HTTP interface, and a client that sends bytes as the tests write them.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use dunlin_client::{NodeId, Options};
use dunlin_http::{Cluster, Server, Settings};
use dunlin_sim::Local;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};

/// An interface with its cluster.
pub(crate) struct Setup {
    pub(crate) server: Server,
    pub(crate) cluster: Local,
}

/// A connection to the interface.
pub(crate) struct Connection {
    stream: BufReader<TcpStream>,
}

/// A response.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

/// Returns the settings of an interface without TLS that is open to everybody.
pub(crate) fn settings() -> Settings {
    Settings {
        tls: false,
        is_open: true,
        ..Settings::new((Ipv4Addr::LOCALHOST, 0).into())
    }
}

/// Starts an interface of a node of the cluster, and waits until it serves.
pub(crate) fn serve(cluster: &Local, node: u64, settings: Settings) -> Server {
    serve_with(cluster.options(), node, settings)
}

/// The same, with other options for its connection to the cluster.
pub(crate) fn serve_with(options: Options, node: u64, settings: Settings) -> Server {
    let credentials = options.credentials.clone();
    let cluster = Cluster::new(vec![NodeId(node)], options, move || Ok(credentials.clone()));
    let server = Server::start(settings, cluster).expect("it starts");
    while get(server.local_addr(), "/readyz").status != 200 {
        std::thread::yield_now();
    }
    server
}

impl Setup {
    pub(crate) fn new() -> Self {
        Self::with(settings())
    }

    pub(crate) fn with(settings: Settings) -> Self {
        dunlin_tidy::deadline();
        let cluster = Local::start(1).expect("it starts");
        let server = serve(&cluster, 1, settings);
        Self { server, cluster }
    }

    pub(crate) fn connect(&self) -> Connection {
        Connection::open(self.server.local_addr())
    }
}

/// Connects with HTTP/2. Of each response, at most `window` bytes arrive before they are read.
pub(crate) async fn connect_http2(address: SocketAddr, window: u32) -> SendRequest<Full<Bytes>> {
    let stream = tokio::net::TcpStream::connect(address).await;
    let stream = TokioIo::new(stream.expect("it listens"));
    let mut builder = http2::Builder::new(TokioExecutor::new());
    let connecting = builder.initial_stream_window_size(window).handshake(stream);
    let (sender, connection) = connecting.await.expect("it speaks HTTP/2");
    tokio::spawn(connection);
    sender
}

fn get(address: SocketAddr, path: &str) -> Response {
    Connection::open(address).send("GET", path, &[], b"")
}

impl Connection {
    pub(crate) fn open(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).expect("it listens");
        // A test that waits for an answer that never comes should fail.
        let timeout = Some(Duration::from_secs(60));
        stream.set_read_timeout(timeout).expect("it is not zero");
        Self {
            stream: BufReader::new(stream),
        }
    }

    /// Sends a request with a body, and reads the response.
    pub(crate) fn send(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Response {
        let mut head = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n");
        if !body.is_empty() {
            head += &format!("Content-Length: {}\r\n", body.len());
        }
        for (name, value) in headers {
            head += &format!("{name}: {value}\r\n");
        }
        self.write(&[head.as_bytes(), b"\r\n", body].concat());
        self.read(method)
    }

    /// Sends bytes as they are.
    pub(crate) fn write(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).expect("it is open");
    }

    /// Reads the response to a request with this method.
    pub(crate) fn read(&mut self, method: &str) -> Response {
        let first = self.line();
        let status = first.split(' ').nth(1).and_then(|code| code.parse().ok());
        let status = status.unwrap_or_else(|| panic!("not a response: {first:?}"));
        let mut headers = Vec::new();
        loop {
            let line = self.line();
            let Some((name, value)) = line.split_once(':') else {
                break;
            };
            headers.push((name.to_lowercase(), value.trim().to_owned()));
        }
        let mut response = Response {
            status,
            headers,
            body: Vec::new(),
        };
        let len = response.header("content-length").map(|len| len.parse());
        if response.header("transfer-encoding") == Some("chunked") {
            response.body = self.chunks();
        } else if method != "HEAD" && ![100, 204, 304].contains(&status) {
            let len: usize = len.expect("there is a length").expect("it is a number");
            response.body.resize(len, 0);
            let read = self.stream.read_exact(&mut response.body);
            read.expect("it is there");
        }
        response
    }

    fn chunks(&mut self) -> Vec<u8> {
        let mut body = Vec::new();
        loop {
            let len = usize::from_str_radix(&self.line(), 16).expect("it is a length");
            let (start, mut end) = (body.len(), [0; 2]);
            body.resize(start + len, 0);
            self.stream
                .read_exact(&mut body[start..])
                .expect("it is there");
            self.stream.read_exact(&mut end).expect("it is there");
            if len == 0 {
                return body;
            }
        }
    }

    /// Reads all that comes. Also returns whether the connection ended with a reset.
    pub(crate) fn rest(&mut self) -> (Vec<u8>, bool) {
        let mut rest = Vec::new();
        match self.stream.read_to_end(&mut rest) {
            Ok(_) => (rest, false),
            Err(error) if error.kind() == ErrorKind::ConnectionReset => (rest, true),
            Err(error) => panic!("{error}"),
        }
    }

    /// Waits until the server closes the connection.
    pub(crate) fn is_closed(&mut self) -> bool {
        match std::io::copy(&mut self.stream, &mut std::io::sink()) {
            Ok(_) => true,
            Err(error) => error.kind() == ErrorKind::ConnectionReset,
        }
    }

    /// Reads a line of the head of a response.
    pub(crate) fn line(&mut self) -> String {
        let mut line = Vec::new();
        let read = self.stream.read_until(b'\n', &mut line);
        read.expect("the server answers");
        String::from_utf8_lossy(&line).trim_end().to_owned()
    }
}

impl Response {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.headers.iter();
        headers
            .find(|(other, _)| other == name)
            .map(|(_, value)| &**value)
    }

    /// Returns the number of headers.
    pub(crate) fn header_count(&self) -> usize {
        self.headers.len()
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("it is text")
    }

    #[track_caller]
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).expect("it is JSON")
    }

    /// Checks the status, and returns the response for further checks.
    #[track_caller]
    pub(crate) fn expect(self, status: u16) -> Self {
        assert_eq!(
            self.status,
            status,
            "{}",
            String::from_utf8_lossy(&self.body)
        );
        self
    }

    /// The version in the ETag, with its quotes.
    #[track_caller]
    pub(crate) fn etag(&self) -> String {
        self.header("etag").expect("there is an ETag").to_owned()
    }
}
