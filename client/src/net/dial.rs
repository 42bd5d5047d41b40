//! `Dialer`: makes connections to nodes.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dunlin_protocol::message::Hello;
use dunlin_protocol::{NodeId, Status};
use quinn::{
    ClientConfig, ConnectionError, Endpoint, EndpointConfig, MtuDiscoveryConfig, TokioRuntime,
    TransportConfig, VarInt,
};
use rustls::AlertDescription;
use socket2::SockRef;
use tokio::time::{Instant, timeout_at};

use super::connection::{Connection, GreetError};
use super::door::Doors;
use super::identity::Identity;
use super::race::race;
use super::tls::{ANY_NODE, Credentials, CredentialsError};
use crate::error::ConnectError;
use crate::time::ticks::end_of;

/// A connection is lost after this time without any packet.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// Maximum number of reply bytes on the way, for each connection.
const RECEIVE_WINDOW: u32 = 16 << 20;
const STREAM_WINDOW: u32 = 16 << 20;
const SEND_WINDOW: u64 = 16 << 20;
const SOCKET_BUFFER: usize = 4 << 20;
/// How many round trips a node has at least to answer the hello. A lost packet takes three.
const GREETING_TRIPS: u32 = 5;
/// How long [`Dialer::drain`] waits.
const DRAIN_TIME: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub(crate) struct Dialer {
    /// The nodes of this process.
    pub(crate) doors: Doors,
    pub(crate) identity: Identity,
    /// An endpoint that the caller supplied. It is used for all addresses.
    given: Option<Endpoint>,
    v4: OnceLock<Endpoint>,
    v6: OnceLock<Endpoint>,
}

impl Dialer {
    pub(crate) fn new(
        credentials: &Credentials,
        max_mtu: u16,
        given: Option<Endpoint>,
        doors: Doors,
    ) -> Result<Self, CredentialsError> {
        let mut mtu = MtuDiscoveryConfig::default();
        mtu.upper_bound(max_mtu);

        let mut transport = TransportConfig::default();
        transport
            .max_idle_timeout(Some(IDLE_TIMEOUT.try_into().expect("a few seconds")))
            .keep_alive_interval(Some(KEEP_ALIVE))
            .initial_rtt(Duration::from_millis(100))
            .mtu_discovery_config(Some(mtu))
            .max_concurrent_bidi_streams(VarInt::from_u32(0))
            .max_concurrent_uni_streams(VarInt::from_u32(0))
            .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
            .receive_window(VarInt::from_u32(RECEIVE_WINDOW))
            .send_window(SEND_WINDOW)
            .datagram_receive_buffer_size(None);
        Ok(Self {
            doors,
            identity: Identity::new(credentials, transport)?,
            given,
            v4: OnceLock::new(),
            v6: OnceLock::new(),
        })
    }

    /// Connects to any address of `address`. Fails if `node` is given and only others answer.
    pub(crate) async fn dial(
        self: &Arc<Self>,
        address: &str,
        node: Option<NodeId>,
        hello: &Hello,
        within: Duration,
    ) -> Result<Connection, ConnectError> {
        if let Some(node) = node.filter(|node| self.doors.has(*node))
            && let Some(link) = self.knock(address, node, hello, end_of(within)).await?
        {
            return Ok(link);
        }
        race(address, within, |target, end| {
            let (dialer, address, hello) = (self.clone(), address.to_owned(), hello.clone());
            async move { dialer.dial_at(&address, target, node, &hello, end).await }
        })
        .await
    }

    /// Connects to a node of this process. Returns `None` if it has to be dialled after all.
    async fn knock(
        &self,
        address: &str,
        node: NodeId,
        hello: &Hello,
        end: Instant,
    ) -> Result<Option<Connection>, ConnectError> {
        let answered = timeout_at(end, self.doors.knock(node, hello)).await;
        answered.map_err(|_| ConnectError::Unreachable {
            address: address.to_owned(),
            reason: "it runs in this process, and has not answered in time".to_owned(),
        })
    }

    /// Connects to `target`, which is one address of `address`. If either side rejects the other's
    /// certificate, tries again with renewed credentials.
    pub(crate) async fn dial_at(
        &self,
        address: &str,
        target: SocketAddr,
        node: Option<NodeId>,
        hello: &Hello,
        end: Instant,
    ) -> Result<Connection, ConnectError> {
        let within = end.saturating_duration_since(Instant::now());
        let dial = |config, end| self.handshake(config, address, target, node, hello, end);
        let used = self.identity.current();
        let mut error = match dial(used.config.clone(), end).await {
            Err(error) if error.status() == Status::Unauthenticated => error,
            dialed => return dialed,
        };
        match timeout_at(end_of(within), self.identity.renewed(&used)).await {
            Ok(Ok(renewed)) => {
                // They are kept only if they work: the files may belong to another cluster by now.
                let connection = dial(renewed.config.clone(), end_of(within)).await?;
                self.identity.adopt(renewed);
                return Ok(connection);
            }
            Ok(Err(Some(why))) => {
                if let ConnectError::Refused { message, .. } = &mut error {
                    *message = format!("{message}; {why}");
                }
            }
            Ok(Err(None)) | Err(_) => {}
        }
        Err(error)
    }

    async fn handshake(
        &self,
        config: ClientConfig,
        address: &str,
        target: SocketAddr,
        node: Option<NodeId>,
        hello: &Hello,
        end: Instant,
    ) -> Result<Connection, ConnectError> {
        let within = end.saturating_duration_since(Instant::now());
        let silent = |_| ConnectError::Unreachable {
            address: address.to_owned(),
            reason: format!(
                "it did not respond over UDP for {} ms",
                within.as_micros().div_ceil(1_000)
            ),
        };
        let endpoint = self.endpoint(target).map_err(ConnectError::Socket)?;
        let connecting = endpoint
            .connect_with(config, target, ANY_NODE)
            .map_err(|error| ConnectError::Address {
                address: address.to_owned(),
                source: io::Error::new(io::ErrorKind::InvalidInput, error),
            })?;
        let quic = timeout_at(end, connecting).await.map_err(silent)?;
        let quic = quic.map_err(|e| lost(address, &e))?;
        // The node is there, and has shown how far away it is.
        let end = end.max(Instant::now() + quic.min_rtt().min(within) * GREETING_TRIPS);
        let greeted = timeout_at(end, Connection::greet(quic, hello)).await;
        let connection = greeted.map_err(silent)?.map_err(|error| match error {
            GreetError::Lost(error) => lost(address, &error),
            GreetError::Protocol(source) => ConnectError::Protocol {
                address: address.to_owned(),
                source,
            },
        })?;
        match node {
            Some(node) if connection.node != node => Err(ConnectError::OtherNode {
                address: address.to_owned(),
            }),
            Some(_) => Ok(connection),
            None => {
                // The contact point may turn out to be a node of this process.
                let link = self.knock(address, connection.node, hello, end).await?;
                Ok(link.unwrap_or(connection))
            }
        }
    }

    /// Gives the last packets, such as those that close connections, time to leave this machine.
    /// Does not wait for their delivery.
    pub(crate) async fn drain(&self) {
        for endpoint in [self.v4.get(), self.v6.get()].into_iter().flatten() {
            // On a timeout there is nothing more to do.
            let _ = tokio::time::timeout(DRAIN_TIME, endpoint.wait_idle()).await;
        }
    }

    fn endpoint(&self, target: SocketAddr) -> io::Result<Endpoint> {
        if let Some(given) = &self.given {
            return Ok(given.clone());
        }
        let (slot, local): (_, SocketAddr) = match target {
            SocketAddr::V4(_) => (&self.v4, (Ipv4Addr::UNSPECIFIED, 0).into()),
            SocketAddr::V6(_) => (&self.v6, (Ipv6Addr::UNSPECIFIED, 0).into()),
        };
        if let Some(endpoint) = slot.get() {
            return Ok(endpoint.clone());
        }
        let socket = UdpSocket::bind(local)?;
        let options = SockRef::from(&socket);
        options.set_recv_buffer_size(SOCKET_BUFFER)?;
        options.set_send_buffer_size(SOCKET_BUFFER)?;
        let mut config = EndpointConfig::default();
        config
            .max_udp_payload_size(6_500)
            .map_err(io::Error::other)?;
        let endpoint = Endpoint::new(config, None, socket, Arc::new(TokioRuntime))?;
        // Two dials may both create an endpoint at the same time. The first one is kept.
        Ok(slot.get_or_init(|| endpoint).clone())
    }
}

fn lost(address: &str, error: &ConnectionError) -> ConnectError {
    let address = address.to_owned();
    match error {
        ConnectionError::ApplicationClosed(closed) => {
            let number = u16::try_from(closed.error_code.into_inner()).ok();
            let message = String::from_utf8_lossy(&closed.reason).into_owned();
            match number.and_then(|number| Status::try_from(number).ok()) {
                // The node gave up waiting for this client. It is not reported as `Timeout`, whose
                // sentence is about writes.
                None | Some(Status::Timeout) => ConnectError::Unreachable {
                    address,
                    reason: message,
                },
                Some(status) => ConnectError::Refused {
                    address,
                    status,
                    message,
                },
            }
        }
        // TLS alerts: ours about the node's certificate, or the node's about ours.
        ConnectionError::TransportError(error)
            if is_alert(error.code, AlertDescription::CertificateExpired) =>
        {
            // rustls uses one alert for both cases. Its text tells them apart.
            let reason = if error.reason.contains("not valid yet") {
                "is not valid yet, or a clock is wrong (all hosts need NTP)"
            } else {
                "has expired"
            };
            ConnectError::Expired { address, reason }
        }
        ConnectionError::TransportError(error) if is_crypto(error.code) => {
            ConnectError::Untrusted {
                address,
                reason: error.reason.clone(),
            }
        }
        ConnectionError::ConnectionClosed(closed) if is_crypto(closed.error_code) => {
            let message = refused_certificate(u64::from(closed.error_code) as u8);
            ConnectError::Refused {
                address,
                status: Status::Unauthenticated,
                message,
            }
        }
        ConnectionError::VersionMismatch => {
            let message = "no QUIC version in common".to_owned();
            ConnectError::Refused {
                address,
                status: Status::VersionMismatch,
                message,
            }
        }
        other => ConnectError::Unreachable {
            address,
            reason: other.to_string(),
        },
    }
}

/// Says what a node's TLS alert means for the client's certificate.
fn refused_certificate(alert: u8) -> String {
    match AlertDescription::from(alert) {
        AlertDescription::CertificateExpired => "the client's certificate has expired".to_owned(),
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "the client's certificate was issued by another CA".to_owned()
        }
        AlertDescription::CertificateRequired => "the client has no certificate".to_owned(),
        other => format!("TLS alert {other:?}"),
    }
}

fn is_alert(code: quinn::TransportErrorCode, alert: AlertDescription) -> bool {
    code == quinn::TransportErrorCode::crypto(alert.into())
}

fn is_crypto(code: quinn::TransportErrorCode) -> bool {
    (0x100..0x200).contains(&u64::from(code))
}
