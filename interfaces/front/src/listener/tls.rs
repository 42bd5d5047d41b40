//! `Tls`: the certificates of the interface, and the handshake with its clients.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dunlin_client::Credentials;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{Acceptor, NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig, version};
use tokio::io::{AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use super::Protocol;
use crate::access::{Certified, Verifier};
use crate::live::Live;
use crate::public_tls::{PublicTls, provider};
use crate::wire::{Tap, Wire};

/// How long a refused client has to read why.
const LINGER: Duration = Duration::from_secs(5);

/// The certificates for new connections. They may be replaced at any time.
#[derive(Clone, Debug)]
pub(crate) struct Tls {
    protocol: &'static Protocol,
    public: Option<PublicTls>,
    config: watch::Sender<Configs>,
    /// The verifier of `config`, for the connections that are already open.
    verifier: watch::Sender<Verifier>,
    revoked: Live<Vec<String>>,
}

/// Separate configurations keep TLS 1.2 away from the node's certificate.
#[derive(Clone, Debug)]
pub(crate) struct Configs {
    own: Arc<ServerConfig>,
    public: Option<Arc<ServerConfig>>,
}

impl Tls {
    /// # Errors
    /// Fails if the certificates cannot be used.
    pub(crate) fn new(
        protocol: &'static Protocol,
        credentials: &Credentials,
        public: Option<PublicTls>,
    ) -> io::Result<Self> {
        let (config, verifier) = config(protocol, credentials, public.as_ref())?;
        Ok(Self {
            protocol,
            public,
            config: watch::Sender::new(config),
            verifier: watch::Sender::new(verifier),
            revoked: Live::new(Vec::new()),
        })
    }

    /// Gives no rights to the certificates that these entries of `tls.revoked` name.
    pub(crate) fn refusing(self, revoked: Live<Vec<String>>) -> Self {
        Self { revoked, ..self }
    }

    /// Uses other certificates from now on. Keeps the present ones if those cannot be used.
    pub(crate) fn renew(&self, credentials: &Credentials) {
        match config(self.protocol, credentials, self.public.as_ref()) {
            Ok((config, verifier)) => {
                self.config.send_replace(config);
                self.verifier.send_replace(verifier);
            }
            // The node itself warns about certificates that it cannot use.
            Err(error) => tracing::debug!(%error, "the listener keeps using the old certificates"),
        }
    }

    /// Returns a receiver that learns when other certificates are used.
    pub(crate) fn renewed(&self) -> watch::Receiver<Configs> {
        self.config.subscribe()
    }

    /// Agrees with a client on TLS. Returns the rights of the client's certificate, if it has one.
    pub(crate) async fn accept(
        &self,
        mut stream: TcpStream,
        tap: Tap,
    ) -> io::Result<(TlsStream<Wire>, Option<Certified>)> {
        let mut first = [0];
        stream.peek(&mut first).await?;
        // All our protocols begin with text, and a TLS handshake with the byte 22.
        if first[0].is_ascii_graphic() {
            stream.write_all(&(self.protocol.needs_tls)()).await?;
            linger(Wire::new(stream, tap)).await;
            return Err(io::Error::other("the client does not speak TLS"));
        }
        // In this order, no renewal after the configuration was read goes unnoticed.
        let verifier = self.verifier.subscribe();
        let Configs { own, public } = self.config.borrow().clone();
        let mut hello = LazyConfigAcceptor::new(Acceptor::default(), Wire::new(stream, tap));
        let start = match (&mut hello).await {
            Ok(start) => start,
            Err(error) => {
                if let Some(wire) = hello.take_io() {
                    linger(wire).await;
                }
                return Err(error);
            }
        };
        let is_public = self
            .public
            .as_ref()
            .is_some_and(|it| it.serves(start.client_hello().server_name()));
        let handshake = start.into_stream(public.filter(|_| is_public).unwrap_or(own));
        let stream = match handshake.into_fallible().await {
            Ok(stream) => stream,
            Err((error, wire)) => {
                linger(wire).await;
                return Err(error);
            }
        };
        let shown = stream.get_ref().1.peer_certificates();
        let certified = shown.and_then(|chain| Certified::of(chain, verifier, &self.revoked));
        Ok((stream, certified))
    }
}

/// Discards a refused client's request. Closing with unread bytes would send a reset, which can
/// hide the reason for the refusal from the client.
async fn linger(mut wire: Wire) {
    if wire.shutdown().await.is_ok() {
        // The connection is closed in any case.
        let _ = tokio::time::timeout(LINGER, copy(&mut wire, &mut sink())).await;
    }
}

fn config(
    protocol: &Protocol,
    credentials: &Credentials,
    public: Option<&PublicTls>,
) -> io::Result<(Configs, Verifier)> {
    let certificates = |pem: &str| -> io::Result<Vec<CertificateDer<'static>>> {
        let read: Result<_, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        read.map_err(io::Error::other)
    };
    let mut roots = RootCertStore::empty();
    for root in certificates(&credentials.ca_pem)? {
        roots.add(root).map_err(io::Error::other)?;
    }
    let key = PrivateKeyDer::from_pem_slice(credentials.key_pem.as_bytes());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider())
        // Clients may show a token instead.
        .allow_unauthenticated()
        .build()
        .map_err(io::Error::other)?;
    let builder = |allows_tls12| {
        let versions: &[_] = if allows_tls12 {
            &[&version::TLS13, &version::TLS12]
        } else {
            &[&version::TLS13]
        };
        let builder =
            ServerConfig::builder_with_provider(provider()).with_protocol_versions(versions);
        builder
            .map(|it| it.with_client_cert_verifier(verifier.clone()))
            .map_err(io::Error::other)
    };
    let finish = |mut config: ServerConfig| {
        config.alpn_protocols = protocol
            .alpn
            .iter()
            .map(|it| it.as_bytes().to_vec())
            .collect();
        // A resumed connection would not check the client's certificate again.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Arc::new(config)
    };
    let chain = certificates(&credentials.cert_pem)?;
    let own = builder(false)?.with_single_cert(chain, key.map_err(io::Error::other)?);
    let own = finish(own.map_err(io::Error::other)?);
    let public = match public {
        Some(it) => Some(finish(
            builder(it.allows_tls12)?.with_cert_resolver(Arc::new(it.clone())),
        )),
        None => None,
    };
    Ok((Configs { own, public }, verifier))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listener::{Connection, connection_limits};
    use crate::settings::Settings;
    use crate::web;
    use axum::{http::StatusCode, response::IntoResponse};
    use tokio::io::AsyncReadExt;
    use tokio_rustls::TlsConnector;

    const HTTP: Protocol = Protocol::new("HTTP", web::FULL, Vec::new);

    async fn serve(stream: TcpStream, tls: &Tls, settings: &Settings) {
        let slot = connection_limits::tests::limits(settings).take([127, 0, 0, 1].into());
        let slot = slot.expect("it is the first");
        let (_running, stopping) = watch::channel(false);
        let opening = Connection::open(stream, Some(tls), settings.stall_timeout, slot, stopping);
        if let Some(connection) = opening.await {
            let respond: web::Respond =
                Arc::new(|_, _| Box::pin(async { StatusCode::NOT_FOUND.into_response() }));
            web::handler(settings.clone(), respond)(connection).await;
        }
    }

    /// Returns a certificate that is its own CA.
    fn credentials() -> Credentials {
        let names = vec!["localhost".to_owned()];
        let made = rcgen::generate_simple_self_signed(names).expect("it is made");
        Credentials {
            ca_pem: made.cert.pem(),
            cert_pem: made.cert.pem(),
            key_pem: made.signing_key.serialize_pem(),
        }
    }

    /// Returns a client that only trusts these certificates.
    fn client(expected: &Credentials) -> TlsConnector {
        let mut roots = RootCertStore::empty();
        let root = CertificateDer::from_pem_slice(expected.ca_pem.as_bytes());
        roots.add(root.expect("a certificate")).expect("usable");
        let config = rustls::ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&version::TLS13])
            .expect("TLS 1.3")
            .with_root_certificates(roots)
            .with_no_client_auth();
        TlsConnector::from(Arc::new(config))
    }

    /// Returns both ends of a connection.
    async fn connection() -> (TcpStream, TcpStream) {
        let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await;
        let listener = listener.expect("there is a port");
        let address = listener.local_addr().expect("it is bound");
        let (client, server) = tokio::join!(TcpStream::connect(address), listener.accept());
        (client.expect("it listens"), server.expect("it comes").0)
    }

    async fn is_shown(tls: &Tls, expected: &Credentials) -> bool {
        let (client_end, server_end) = connection().await;
        let name = "localhost".try_into().expect("a name");
        let connector = client(expected);
        let (client, server) = tokio::join!(
            connector.connect(name, client_end),
            tls.accept(server_end, Tap::default())
        );
        client.is_ok() && server.is_ok()
    }

    #[tokio::test]
    async fn renewed_certificates_serve_new_connections() {
        dunlin_tidy::deadline();
        let (first, second) = (credentials(), credentials());
        let tls = Tls::new(&HTTP, &first, None).expect("they are usable");
        assert!(is_shown(&tls, &first).await && !is_shown(&tls, &second).await);
        // While the files are replaced, they may not fit together.
        tls.renew(&Credentials {
            key_pem: first.key_pem.clone(),
            ..second.clone()
        });
        assert!(is_shown(&tls, &first).await);
        tls.renew(&second);
        assert!(is_shown(&tls, &second).await);
    }

    #[tokio::test]
    #[ignore = "long"]
    async fn a_connection_ends_with_the_certificate_of_its_client() {
        dunlin_tidy::deadline();
        let mut params = rcgen::CertificateParams::default();
        let end = rustls::pki_types::UnixTime::now().as_secs() + 2;
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(end);
        let key = rcgen::KeyPair::generate().expect("made");
        let own = params.self_signed(&key).expect("signed");
        let server = Credentials {
            ca_pem: own.pem(),
            ..credentials()
        };
        let mut roots = RootCertStore::empty();
        let root = CertificateDer::from_pem_slice(server.cert_pem.as_bytes());
        roots.add(root.expect("a certificate")).expect("usable");
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let config = rustls::ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&version::TLS13])
            .expect("TLS 1.3")
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![own.into()], key);
        let connector = TlsConnector::from(Arc::new(config.expect("usable")));

        let tls = Tls::new(&HTTP, &server, None).expect("they are usable");
        let settings = Settings {
            stall_timeout: Duration::from_secs(600),
            ..Settings::new(([127, 0, 0, 1], 0).into())
        };
        let ask = async || {
            let (client_end, server_end) = connection().await;
            let serving = serve(server_end, &tls, &settings);
            let asking = async {
                let name = "localhost".try_into().expect("a name");
                let mut stream = connector.connect(name, client_end).await?;
                // The server may refuse the certificate before the client has written everything.
                for line in ["GET / HTTP/1.1\r\n", "Host: localhost\r\n", "\r\n"] {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    stream.write_all(line.as_bytes()).await?;
                }
                let mut answer = String::new();
                stream.read_to_string(&mut answer).await.map(|_| answer)
            };
            let asking = tokio::time::timeout(Duration::from_secs(20), asking);
            tokio::join!(serving, asking).1.expect("the server ends it")
        };
        assert!(
            ask()
                .await
                .expect("it is valid")
                .starts_with("HTTP/1.1 404")
        );
        // The client would resume its session if it could.
        let error = ask().await.expect_err("it has ended");
        assert!(error.to_string().contains("CertificateExpired"), "{error}");
    }

    #[tokio::test]
    async fn renewed_certificates_end_old_connections() {
        dunlin_tidy::deadline();
        let old = credentials();
        let tls = Tls::new(&HTTP, &old, None).expect("they are usable");
        let settings = Settings::new(([127, 0, 0, 1], 0).into());
        let (client_end, server_end) = connection().await;
        let serving = serve(server_end, &tls, &settings);
        let asking = async {
            let name = "localhost".try_into().expect("a name");
            let connected = client(&old).connect(name, client_end).await;
            let mut stream = connected.expect("it trusts the server");
            let request = b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n";
            stream.write_all(request).await.expect("it is open");
            let mut answer = [0; 12];
            stream.read_exact(&mut answer).await.expect("it answers");
            assert_eq!(&answer, b"HTTP/1.1 404");
            tls.renew(&credentials());
            let mut rest = Vec::new();
            stream.read_to_end(&mut rest).await.expect("it ends");
        };
        tokio::join!(serving, asking);
    }
}
