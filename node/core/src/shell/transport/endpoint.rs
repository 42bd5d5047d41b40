//! The QUIC endpoint of a node: its settings, and the secrets that outlive a restart.

use std::cell::OnceCell;
use std::future::Future;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_protocol::message::Life;
use quinn::crypto::{CryptoError, HmacKey};
use quinn::{
    AckFrequencyConfig, AsyncTimer, AsyncUdpSocket, ConnectionId, ConnectionIdGenerator, Endpoint,
    EndpointConfig, MtuDiscoveryConfig, Runtime, TokioRuntime, TransportConfig, VarInt,
};

use super::congestion::{CongestionFactory, PACKETS_PER_ACK};
use super::emulation::Emulation;
use super::socket::{Socket, bind};
use super::tls::NodeTls;
use super::udp::Udp;
use crate::config::{LARGEST_MTU, TransportSettings};

/// Receive window in bytes of one stream. The windows of the connection bound the memory.
const STREAM_WINDOW: u32 = 16 << 20;
/// Maximum of both windows of a connection whose round trip is long only while it is busy.
const NEAR_WINDOW: u32 = 4 << 20;
/// Both windows of a connection to a distant peer. Large frames cannot fill them, so small ones
/// need not wait while a lost packet is repeated.
const DISTANT_WINDOW: u32 = STREAM_WINDOW + (8 << 20);
/// Both windows of a connection before its handshake, and of an idle client.
pub(super) const NARROW_WINDOW: u32 = 32 << 10;
/// Both windows of an active client. It gets the first one for which enough memory is free.
pub(super) const CLIENT_WINDOWS: [u32; 4] = [STREAM_WINDOW, NEAR_WINDOW, 1 << 20, 256 << 10];
/// The windows of a connection without any delay.
const SMALLEST_WINDOW: u64 = 512 << 10;
/// The bytes that a connection may carry in a microsecond, whatever its delay.
pub(super) const BYTES_PER_MICRO: u64 = 256;
/// Maximum number of open streams of a connection.
pub(super) const MAX_STREAMS: u32 = 8;

pub(super) fn open(
    socket: Socket,
    tls: &NodeTls,
    life: Life,
    settings: &TransportSettings,
    emulation: Option<&Emulation>,
) -> io::Result<Endpoint> {
    let mut config = EndpointConfig::new(Arc::new(ResetKey(blake3::derive_key(
        "dunlin reset key",
        &tls.secret,
    ))));
    let ids = ConnectionIds {
        key: blake3::derive_key("dunlin connection ids", &tls.secret),
        life,
        generated: 0,
    };
    config.cid_generator(move || Box::new(ids.clone()));
    config.rng_seed(settings.rng_seed);
    set_payload_size(&mut config, settings)?;

    let server = server_config(tls, settings)?;
    create(config, Some(server), socket, emulation)
}

fn create(
    config: EndpointConfig,
    server: Option<quinn::ServerConfig>,
    socket: Socket,
    emulation: Option<&Emulation>,
) -> io::Result<Endpoint> {
    let mut socket = match socket {
        Socket::Std(socket) => LocalRuntime.wrap_udp_socket(socket)?,
        Socket::Abstract(socket) => socket,
    };
    if let Some(emulation) = emulation {
        socket = emulation.wrap(socket);
    }
    Endpoint::new_with_abstract_socket(config, server, socket, Arc::new(LocalRuntime))
}

fn set_payload_size(config: &mut EndpointConfig, settings: &TransportSettings) -> io::Result<()> {
    let set = config.max_udp_payload_size(settings.max_mtu.clamp(1_472, LARGEST_MTU));
    set.map(drop).map_err(io::Error::other)
}

/// The endpoint that dials peers with IPv6 if the node listens on IPv4, or the other way round. It
/// is opened when it is first needed, and accepts nothing.
#[derive(Default)]
pub(super) struct OtherFamily(OnceCell<Endpoint>);

impl OtherFamily {
    /// Returns the endpoint that can send to `target`: `own` or this one.
    pub(super) fn or<'a>(
        &'a self,
        own: &'a Endpoint,
        target: SocketAddr,
        settings: &TransportSettings,
        emulation: Option<&Emulation>,
    ) -> io::Result<&'a Endpoint> {
        let local = own.local_addr()?.ip();
        if local.is_ipv6() == target.is_ipv6() || local == Ipv6Addr::UNSPECIFIED {
            return Ok(own);
        }
        if let Some(endpoint) = self.get() {
            return Ok(endpoint);
        }
        let socket = bind(match target {
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        })?;
        let mut config = EndpointConfig::default();
        set_payload_size(&mut config, settings)?;
        let endpoint = create(config, None, Socket::Std(socket), emulation)?;
        Ok(self.0.get_or_init(|| endpoint))
    }

    /// Returns the endpoint if it was needed.
    pub(super) fn get(&self) -> Option<&Endpoint> {
        self.0.get()
    }
}

/// The settings of accepted connections.
pub(super) fn server_config(
    tls: &NodeTls,
    settings: &TransportSettings,
) -> io::Result<quinn::ServerConfig> {
    let mut server = quinn::ServerConfig::with_crypto(tls.server.clone());
    server.transport_config(Arc::new(transport(settings)?));
    // Limits the packets of connections that are not accepted yet.
    server
        .max_incoming(1_024)
        .incoming_buffer_size(64 << 10)
        .incoming_buffer_size_total(16 << 20);
    Ok(server)
}

/// The settings of connections that this node dials.
pub(super) fn dial_config(
    tls: &NodeTls,
    settings: &TransportSettings,
) -> io::Result<quinn::ClientConfig> {
    let mut config = quinn::ClientConfig::new(tls.peer.clone());
    let mut transport = transport(settings)?;
    // Only the dialling side sends keep-alive packets. The answers keep the other side's timer
    // running, too. Connections of idle clients may time out.
    transport.keep_alive_interval(Some(settings.keep_alive));
    config.transport_config(Arc::new(transport));
    Ok(config)
}

/// Like [`dial_config`], for a connection on which the node is another node's client.
pub(super) fn client_config(
    tls: &NodeTls,
    settings: &TransportSettings,
) -> io::Result<quinn::ClientConfig> {
    let mut config = quinn::ClientConfig::new(tls.client.clone());
    config.transport_config(Arc::new(transport(settings)?));
    Ok(config)
}

/// Returns the window that a connection needs for its delay, at most `max`. More would only wait in
/// the socket at the other end, and small requests behind it.
pub(super) fn window(connection: &quinn::Connection, max: u32) -> u32 {
    let needed = |time: Duration| SMALLEST_WINDOW + time.as_micros() as u64 * BYTES_PER_MICRO;
    let for_queues = needed(connection.rtt()).min(NEAR_WINDOW.into());
    for_queues.max(needed(connection.min_rtt())).min(max.into()) as u32
}

/// Returns the window that a connection to a peer needs.
pub(super) fn peer_window(connection: &quinn::Connection) -> u32 {
    match window(connection, DISTANT_WINDOW) {
        near @ ..=NEAR_WINDOW => near,
        _ => DISTANT_WINDOW,
    }
}

/// Sets both windows of a connection.
pub(super) fn set_windows(connection: &quinn::Connection, window: u32) {
    connection.set_receive_window(VarInt::from_u32(window));
    connection.set_send_window(window.into());
}

fn transport(settings: &TransportSettings) -> io::Result<TransportConfig> {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(settings.max_mtu.clamp(1_200, LARGEST_MTU));
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold((PACKETS_PER_ACK - 1).into())
        .reordering_threshold(VarInt::from_u32(1));
    let mut config = TransportConfig::default();
    config
        .ack_frequency_config(Some(acks))
        .max_idle_timeout(Some(
            settings.idle_timeout.try_into().map_err(io::Error::other)?,
        ))
        .initial_rtt(Duration::from_millis(100))
        .congestion_controller_factory(Arc::new(CongestionFactory))
        .mtu_discovery_config(Some(mtu))
        .max_concurrent_bidi_streams(VarInt::from_u32(MAX_STREAMS))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(NARROW_WINDOW))
        .send_window(NARROW_WINDOW.into())
        .datagram_receive_buffer_size(Some(256 << 10))
        .datagram_send_buffer_size(256 << 10);
    Ok(config)
}

/// Runs quinn's tasks in the same queue as the node's. With two queues, tokio would poll for I/O
/// each time that one of them is empty. It also means that a simulated crash ends all tasks of a
/// node at once.
#[derive(Debug)]
struct LocalRuntime;

impl Runtime for LocalRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        tokio::task::spawn_local(future);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(Udp::new(socket)?))
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// Signs stateless resets. The key outlives the process, so peers notice a restart with their next
/// packet, not only after the idle timeout.
struct ResetKey([u8; 32]);

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        signature_out.copy_from_slice(blake3::keyed_hash(&self.0, data).as_bytes());
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        let expected = blake3::keyed_hash(&self.0, data);
        let given: [u8; blake3::OUT_LEN] = signature.try_into().map_err(|_| CryptoError)?;
        // blake3::Hash compares in constant time.
        if expected == given {
            Ok(())
        } else {
            Err(CryptoError)
        }
    }
}

/// Generates connection ids that are unique across all lives of the node. A packet with an id of an
/// earlier life is answered with a reset. The ids are not random, so that simulations repeat
/// exactly.
#[derive(Clone)]
struct ConnectionIds {
    key: [u8; 32],
    life: Life,
    generated: u64,
}

impl ConnectionIds {
    const LEN: usize = 8;
}

impl ConnectionIdGenerator for ConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let mut seed = [0; 24];
        seed[..8].copy_from_slice(&self.life.boot.0.to_le_bytes());
        // An empty directory counts its starts from the beginning.
        seed[8..16].copy_from_slice(&self.life.id.to_le_bytes());
        seed[16..].copy_from_slice(&self.generated.to_le_bytes());
        self.generated += 1;
        ConnectionId::new(&blake3::keyed_hash(&self.key, &seed).as_bytes()[..Self::LEN])
    }

    fn cid_len(&self) -> usize {
        Self::LEN
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}
