//! [`Dialer`]: keeps a connection to one peer.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use dunlin_protocol::{Canary, NodeId, Status};
use quinn::{ClientConfig, Connection};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::HandshakeError;
use super::handshake::{introduce, offer};
use crate::shell::reminder::Reminder;
use crate::shell::thread::spawn_local;
use crate::shell::transport::carrier::Shared;
use crate::shell::transport::endpoint::client_config;
use crate::shell::transport::frames::close;
use crate::shell::transport::tls;

/// Time for a topology of several megabytes to cross a slow link.
const OFFER_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum time from a refused dial to the next. `recover` finds running members by their calls.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Dials a peer whenever there is no connection to it. Stops when dropped.
pub(in super::super) struct Dialer {
    pub(in super::super) addresses: Vec<String>,
    task: AbortHandle,
}

impl Drop for Dialer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Dialer {
    /// Starts to dial. `changed` is notified whenever the peer's connections change.
    pub(in super::super) fn spawn(
        shared: Rc<Shared>,
        node: NodeId,
        addresses: Vec<String>,
        changed: Rc<Notify>,
    ) -> Self {
        let task =
            spawn_local(keep_dialling(shared, node, addresses.clone(), changed)).abort_handle();
        Self { addresses, task }
    }
}

async fn keep_dialling(
    shared: Rc<Shared>,
    node: NodeId,
    addresses: Vec<String>,
    changed: Rc<Notify>,
) {
    let mut failures: usize = 0;
    let mut reminder = Reminder::new(Reminder::USUAL);
    // The dials continue during an offer, because they tell the peer that this node runs.
    let mut offering = JoinSet::new();
    loop {
        let connected = shared
            .table
            .borrow()
            .peers
            .get(&node)
            .is_some_and(|slot| !slot.links.is_empty());
        if connected {
            failures = 0;
            reminder.clear();
            changed.notified().await;
            continue;
        }
        // Several short attempts find a healed network sooner than a long one, which repeats its
        // packets more and more rarely. Across a WAN, a short one has no time for a lost packet.
        let is_short = failures < 4 && !shared.regions.borrow().is_remote(node);
        let attempt = shared.settings.connect_attempt * if is_short { 1 } else { 2 };
        let next = Instant::now() + attempt.min(LONGEST_PAUSE);
        let Some(address) = addresses.get(failures % addresses.len().max(1)) else {
            return;
        };
        let connected = tokio::select! {
            biased;
            // If the peer has dialled this node meanwhile, the attempt is not needed. But once the
            // connection stands it is always used, as the peer may have given up its own for it.
            () = changed.notified() => continue,
            connected = connect(&shared, node, address, attempt) => connected,
        };
        let introduced = match connected {
            Ok(connection) => {
                let introduced = introduce(&shared, node, &connection).await;
                offering.try_join_next();
                if let Err(HandshakeError::Refused(Status::Unauthenticated, _)) = introduced
                    && offering.is_empty()
                {
                    let target = connection.remote_address();
                    offering.spawn_local(offer_topology(shared.clone(), node, target, attempt));
                }
                introduced
            }
            Err(error) => Err(error),
        };
        let error = match introduced {
            Ok(connected) => {
                shared.adopt(connected).await;
                continue;
            }
            Err(error) => {
                if let HandshakeError::Refused(status, why) = &error {
                    shared.heard_refusal(node, *status, why);
                }
                error.to_string()
            }
        };
        failures += 1;
        if reminder.is_due(&error) {
            warn!(peer = %node, address, error, "cannot connect; trying again");
        } else {
            debug!(peer = %node, address, error, "cannot connect");
        }
        tokio::select! {
            biased;
            () = changed.notified() => {}
            () = sleep_until(next) => {}
        }
    }
}

/// Connects as a client to a member that refuses this node as a peer, and offers the topology.
async fn offer_topology(shared: Rc<Shared>, node: NodeId, target: SocketAddr, time: Duration) {
    let has_none = shared.receiver().is_none_or(|it| it.offer(node).is_empty());
    let canaries = [Canary::NoTopologyIsOffered, Canary::RecoverEvictsStrangers];
    if has_none || canaries.into_iter().any(Canary::is_planted) {
        return;
    }
    let offered = async {
        let config = client_config(&shared.tls.borrow(), &shared.settings);
        let config = config.map_err(HandshakeError::Socket)?;
        let connection = connect_at(&shared, config, node, target, time).await?;
        let offered = timeout(OFFER_TIMEOUT, offer(&shared, node, &connection)).await;
        close(&connection, Status::Ok, "the topology was offered");
        offered.unwrap_or(Err(HandshakeError::Timeout))
    };
    if let Err(error) = Box::pin(offered).await {
        debug!(peer = %node, %error, "cannot offer the topology");
    }
}

/// Connects to a peer, before the handshake. Tries all addresses of a name, each a little later
/// than the one before (RFC 8305).
async fn connect(
    shared: &Rc<Shared>,
    node: NodeId,
    address: &str,
    time: Duration,
) -> Result<Connection, HandshakeError> {
    let config = shared.dial_config.borrow().clone();
    if let Ok(target) = address.parse() {
        return connect_at(shared, config, node, target, time).await;
    }
    let found = tokio::net::lookup_host(address).await;
    let targets: Vec<_> = found.map_err(HandshakeError::Resolve)?.collect();
    let stagger = time / 2 / u32::try_from(targets.len()).unwrap_or(u32::MAX).max(1);
    let mut attempts = JoinSet::new();
    for (turn, target) in (0..).zip(targets) {
        let (shared, config) = (shared.clone(), config.clone());
        attempts.spawn_local(async move {
            sleep(stagger * turn).await;
            (turn, connect_at(&shared, config, node, target, time).await)
        });
    }
    let mut errors = Vec::new();
    while let Some(joined) = attempts.join_next().await {
        match joined {
            Ok((_, Ok(connection))) => return Ok(connection),
            Ok((turn, Err(error))) => errors.push((turn, error)),
            Err(join) if join.is_panic() => std::panic::resume_unwind(join.into_panic()),
            // The runtime ends.
            Err(_) => {}
        }
    }
    // An answer explains more than silence, and silence more than an address that this machine
    // cannot dial.
    let vagueness = |(turn, error): &(u32, HandshakeError)| match error {
        HandshakeError::Socket(_) | HandshakeError::Dial(_) => (2, *turn),
        HandshakeError::Silent => (1, *turn),
        _ => (0, *turn),
    };
    let clearest = errors.into_iter().min_by_key(vagueness);
    Err(clearest.map_or(HandshakeError::NoAddress, |(_, error)| error))
}

async fn connect_at(
    shared: &Shared,
    config: ClientConfig,
    node: NodeId,
    target: SocketAddr,
    time: Duration,
) -> Result<Connection, HandshakeError> {
    let emulation = shared.emulation.as_ref();
    if let Some(emulation) = emulation {
        emulation.note(node, target);
    }
    let endpoint = shared
        .other_family
        .or(&shared.endpoint, target, &shared.settings, emulation);
    let connecting = endpoint.map_err(HandshakeError::Socket)?.connect_with(
        config,
        target,
        &tls::node_name(node),
    )?;
    Ok(timeout(time, connecting)
        .await
        .map_err(|_| HandshakeError::Silent)??)
}
