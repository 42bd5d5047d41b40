//! `Connection`: a blocking RESP2 client, with just what an import needs.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::ffi::OsStringExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use percent_encoding::percent_decode_str;
use reqwest::Url;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::cli::failure::Failure;

const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_LINE_LEN: u64 = 64 << 10;

/// What a URL says. It is printed without its credentials.
pub(crate) struct Server {
    url: Url,
    pub(super) database: u32,
}

impl Server {
    /// Returns `None` for the name of a file.
    pub(crate) fn parse(text: &str) -> Result<Option<Self>, Failure> {
        let scheme = text.split_once("://").map(|it| it.0.to_ascii_lowercase());
        let Some("redis" | "rediss" | "valkey" | "valkeys") = scheme.as_deref() else {
            return Ok(None);
        };
        let server = Url::parse(text).ok().and_then(|url| {
            let database = match url.path().trim_matches('/') {
                "" => 0,
                number => number.parse().ok()?,
            };
            let is_plain = url.has_host() && url.query().or(url.fragment()).is_none();
            is_plain.then_some(Self { url, database })
        });
        server.map(Some).ok_or(Failure::usage(
            "the URL must look like redis://USER:PASSWORD@HOST:6379/0, where only the host is \
             required. Percent-encode the password, or put it into REDISCLI_AUTH",
        ))
    }

    fn address(&self) -> (&str, u16) {
        (
            self.url.host_str().unwrap_or_default(),
            self.url.port().unwrap_or(6379),
        )
    }
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (host, port) = self.address();
        write!(f, "{}://{host}:{port}/{}", self.url.scheme(), self.database)
    }
}

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// The strings and numbers of a reply without their nesting, or why there are none.
pub(super) type Reply = Result<Vec<Bytes>, Refusal>;

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the server replied: {0}")]
    Error(String),
    #[error("the reply is too large")]
    TooLarge,
}

pub(super) struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    unsent: Vec<u8>,
}

impl Connection {
    /// The longest string that Redis has by default.
    pub(super) const MAX_LEN: u64 = 512 << 20;

    pub(super) fn open(server: &Server) -> io::Result<Self> {
        let ((host, port), url) = (server.address(), &server.url);
        let host = host.trim_matches(['[', ']']);
        let mut socket = Err(ErrorKind::AddrNotAvailable.into());
        for address in (host, port).to_socket_addrs()? {
            socket = socket.or_else(|_: io::Error| TcpStream::connect_timeout(&address, TIMEOUT));
        }
        let socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        let stream: Box<dyn Stream> = match url.scheme() {
            "rediss" | "valkeys" => Box::new(encrypt(socket, host)?),
            _ => Box::new(socket),
        };
        let mut connection = Self {
            stream: BufReader::new(stream),
            unsent: Vec::new(),
        };
        let decode = |text| Vec::from_iter(percent_decode_str(text));
        let variable = std::env::var_os("REDISCLI_AUTH").filter(|it| !it.is_empty());
        let password = url
            .password()
            .map(decode)
            .or(variable.map(|it| it.into_vec()));
        match (&*decode(url.username()), password.as_deref()) {
            ([], None) => connection.ask(&[b"PING"]),
            // To redis-cli too, a single word is the password.
            ([], Some(word)) | (word, None) => connection.ask(&[b"AUTH", word]),
            (user, Some(password)) => connection.ask(&[b"AUTH", user, password]),
        }
        .map_err(|error| {
            io::Error::other(format!(
                "{error}\nCheck the password in the URL or in REDISCLI_AUTH, and whether the \
                 server needs rediss://"
            ))
        })?;
        if server.database != 0 {
            connection.ask(&[b"SELECT", server.database.to_string().as_bytes()])?;
        }
        Ok(connection)
    }

    /// Queues a command, which is sent when a reply is read.
    pub(super) fn send(&mut self, words: &[&[u8]]) {
        self.unsent.extend(format!("*{}\r\n", words.len()).bytes());
        for word in words {
            let head = format!("${}\r\n", word.len());
            self.unsent
                .extend([head.as_bytes(), word, b"\r\n"].concat());
        }
    }

    /// Runs a command that has to succeed.
    pub(super) fn ask(&mut self, words: &[&[u8]]) -> io::Result<Vec<Bytes>> {
        self.send(words);
        self.reply(Self::MAX_LEN)?.map_err(io::Error::other)
    }

    /// Reads the next reply, and discards it if it has more than `max_len` bytes.
    pub(super) fn reply(&mut self, max_len: u64) -> io::Result<Reply> {
        self.read(max_len).map_err(explain)
    }

    fn read(&mut self, max_len: u64) -> io::Result<Reply> {
        let stream = &mut self.stream;
        stream
            .get_mut()
            .write_all(&std::mem::take(&mut self.unsent))?;
        stream.get_mut().flush()?;
        let (mut words, mut missing, mut total) = (Vec::new(), 1_u64, 0_u64);
        while missing > 0 {
            missing -= 1;
            let mut line = Vec::new();
            stream.take(MAX_LINE_LEN).read_until(b'\n', &mut line)?;
            let [marker, rest @ .., b'\r', b'\n'] = &line[..] else {
                return Err(if line.is_empty() {
                    ErrorKind::UnexpectedEof.into()
                } else {
                    garbled()
                });
            };
            let text = String::from_utf8_lossy(rest);
            match (marker, text.parse::<u32>().map(u64::from)) {
                (b'-', _) if missing == 0 => return Ok(Err(Refusal::Error(text.into()))),
                (b'+' | b':', _) if total <= max_len => {
                    total += line.len() as u64;
                    words.push(Bytes::copy_from_slice(rest));
                }
                (b'$' | b'*', _) if text == "-1" => {}
                (b'*', Ok(count)) => missing = missing.saturating_add(count),
                (b'$', Ok(len)) => {
                    total += len.max(1);
                    if total > max_len {
                        io::copy(&mut stream.take(len), &mut io::sink())?;
                    } else {
                        let mut word = vec![0; len as usize];
                        stream.read_exact(&mut word)?;
                        words.push(word.into());
                    }
                    stream.read_exact(&mut [0; 2])?;
                }
                _ => return Err(garbled()),
            }
        }
        Ok((total <= max_len).then_some(words).ok_or(Refusal::TooLarge))
    }
}

pub(super) fn garbled() -> io::Error {
    io::Error::other("the reply is not that of a Redis server")
}

fn explain(error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::WouldBlock => io::Error::other(format!("no reply within {TIMEOUT:?}")),
        ErrorKind::UnexpectedEof => io::Error::other("the server closed the connection"),
        _ => error,
    }
}

fn encrypt(mut socket: TcpStream, host: &str) -> io::Result<impl Stream + use<>> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
    let config =
        ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(roots)
            .with_no_client_auth();
    let name = host.to_owned().try_into().map_err(io::Error::other)?;
    let mut tls = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
    tls.complete_io(&mut socket).map_err(|error| {
        io::Error::other(format!(
            "TLS failed: {}\nSSL_CERT_FILE can name the server's CA. Without TLS, use redis://",
            explain(error)
        ))
    })?;
    Ok(StreamOwned::new(tls, socket))
}
