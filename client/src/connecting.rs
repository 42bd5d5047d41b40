//! The first connection of a client, and the topology from there.

use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::message::{ClientReply, ClientRequest, Hello, ReplyBody};
use dunlin_protocol::{Epoch, Topology};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::core::{Core, Names, decode_topology};
use crate::error::{ConnectError, ProtocolError};
use crate::net::connection::Connection;
use crate::net::dial::Dialer;
use crate::net::door::Doors;
use crate::net::race::race;
use crate::net::tls::provider;
use crate::options::Options;
use crate::session::Session;
use crate::task::boxed;
use crate::time::ticks::{Ticks, end_of};

/// Time between the starts of two dials to contact points.
const STAGGER: Duration = Duration::from_millis(150);
const BACKOFF: Duration = Duration::from_millis(100);
/// How long a client waits for contact points that the first topology does not explain.
const SECOND_OPINION: Duration = Duration::from_millis(750);

pub(crate) async fn connect(
    options: Options,
    endpoint: Option<quinn::Endpoint>,
    doors: Doors,
) -> Result<Core, ConnectError> {
    if options.contact_points.is_empty() {
        return Err(ConnectError::NoContactPoints);
    }
    let dialer = Arc::new(Dialer::new(
        &options.credentials,
        options.max_mtu,
        endpoint,
        doors,
    )?);
    let seed = match options.seed {
        Some(seed) => seed,
        None => random_seed()?,
    };
    let ticks = Ticks::start();
    let mut session = Session::new(seed);
    let deadline = end_of(options.timeout);
    let mut first = None;
    let (connection, topology) = loop {
        let error = match greet_any(&dialer, &options, deadline, ticks, &mut session).await {
            Ok(found) => break found,
            Err(error) => error,
        };
        if error.is_final() {
            return Err(error);
        }
        // The first round had the most time, so its error explains the most.
        let error = first.take().unwrap_or(error);
        if Instant::now() + BACKOFF >= deadline {
            return Err(error);
        }
        first = Some(error);
        // A cluster that is starting or healing may answer soon.
        tokio::time::sleep(BACKOFF).await;
    };
    let core = Core::new(options, dialer, session, ticks, seed, connection, topology);
    core.find_region().await;
    Ok(core)
}

/// Generates the seed of a client. It must be unique, because it makes the operation ids unique.
fn random_seed() -> Result<u64, ConnectError> {
    let mut seed = [0; 8];
    let filled = provider().secure_random.fill(&mut seed);
    filled.map_err(|_| ConnectError::Socket(std::io::Error::other("no random numbers")))?;
    Ok(u64::from_le_bytes(seed))
}

/// Dials all contact points, each a little later than the one before, until one answers with a
/// topology.
async fn greet_any(
    dialer: &Arc<Dialer>,
    options: &Options,
    deadline: Instant,
    ticks: Ticks,
    session: &mut Session,
) -> Result<(Arc<Connection>, Names), ConnectError> {
    let mut dials = JoinSet::new();
    let left = deadline.saturating_duration_since(Instant::now());
    for (i, address) in options.contact_points.iter().cloned().enumerate() {
        let (dialer, cluster) = (dialer.clone(), options.cluster);
        let within = left.min(options.connect_timeout.max(Duration::from_secs(2)));
        let wait = STAGGER * u32::try_from(i).unwrap_or(u32::MAX);
        dials.spawn(boxed(async move {
            tokio::time::sleep(wait.min(left)).await;
            // A name may stand for several nodes, of which some connect but cannot answer yet.
            let greeted = race(&address, within, |target, end| {
                let (dialer, address) = (dialer.clone(), address.clone());
                async move {
                    let hello = Hello::new(cluster, None);
                    let connection = dialer.dial_at(&address, target, None, &hello, end).await?;
                    let sent = ticks.now();
                    let reply = first_reply(&connection, &address, within).await?;
                    let received = ticks.now();
                    let topology = first_topology(&reply, &address)?;
                    Ok((Arc::new(connection), topology, reply, sent, received))
                }
            });
            (i, greeted.await)
        }));
    }
    let mut errors: Vec<(usize, ConnectError)> = Vec::new();
    while let Some(joined) = dials.join_next().await {
        match joined {
            Ok((i, Ok(mut best))) => {
                let mut open = strangers(&best.1.topology, &options.contact_points, i);
                open.retain(|at| errors.iter().all(|(failed, _)| failed != at));
                let until = deadline.min(Instant::now() + SECOND_OPINION);
                while !open.is_empty()
                    && let Ok(Some(Ok((at, greeted)))) = timeout_at(until, dials.join_next()).await
                {
                    open.retain(|it| *it != at);
                    if let Ok(other) = greeted
                        && other.1.topology.cluster == best.1.topology.cluster
                        && other.1.topology.next_node > best.1.topology.next_node
                    {
                        best = other;
                        break;
                    }
                }
                let (connection, topology, reply, sent, received) = best;
                session.replied(connection.node, sent, received, &reply);
                return Ok((connection, topology));
            }
            Ok((i, Err(error))) => errors.push((i, error)),
            Err(join) => std::panic::resume_unwind(join.into_panic()),
        }
    }
    // Prefer an error that a retry cannot change over a timeout.
    errors.sort_by_key(|(i, error)| (error.vagueness(), *i));
    Err(errors
        .into_iter()
        .map(|(_, error)| error)
        .next()
        .unwrap_or(ConnectError::NoContactPoints))
}

/// Returns the indices of the contact points that were never members, according to the topology
/// from the one at `answered`. They may have joined the original, while that is a second bootstrap.
fn strangers(topology: &Topology, points: &[String], answered: usize) -> Vec<usize> {
    let members = &topology.members;
    let is_member = |at: usize| members.iter().any(|it| it.address == points[at]);
    // Otherwise, the context may only have other names for the same nodes.
    let is_comparable = is_member(answered) || points.len() > members.len();
    let has_all_ids = topology.next_node.0 == members.len() as u64 + 1;
    let others = (0..points.len()).filter(|at| *at != answered && !is_member(*at));
    others.filter(|_| is_comparable && has_all_ids).collect()
}

async fn first_reply(
    connection: &Connection,
    address: &str,
    within: Duration,
) -> Result<ClientReply, ConnectError> {
    let unreachable = |reason: &str| ConnectError::Unreachable {
        address: address.to_owned(),
        reason: reason.to_owned(),
    };
    let pending = connection
        .ask(&ClientRequest::Topology { epoch: Epoch(0) })
        .map_err(|_| unreachable("the connection was lost"))?;
    let reply = tokio::time::timeout(within, pending)
        .await
        .map_err(|_| unreachable("no topology in time"))?;
    reply.map_err(|_| unreachable("the connection was lost"))
}

fn first_topology(reply: &ClientReply, address: &str) -> Result<Names, ConnectError> {
    let protocol = |source| ConnectError::Protocol {
        address: address.to_owned(),
        source,
    };
    match &reply.body {
        ReplyBody::Topology(bytes) => decode_topology(bytes).map_err(protocol),
        ReplyBody::Outcome(outcome) => Err(ConnectError::Refused {
            address: address.to_owned(),
            status: outcome.status,
            message: outcome.message.clone(),
        }),
        _ => Err(protocol(ProtocolError::Unexpected)),
    }
}
