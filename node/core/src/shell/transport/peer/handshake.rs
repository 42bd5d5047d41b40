//! The handshake between two nodes, on each of the two streams of their connection.

use std::cell::Cell;
use std::rc::Rc;

use dunlin_protocol::message::{ClientRequest, Hello, Life, Welcome};
use dunlin_protocol::phrase::REMOVED;
use dunlin_protocol::{NodeId, Outgoing, Status, Version};
use quinn::{Connection, RecvStream, SendStream};
use tokio::time::timeout;

use super::{HandshakeError, PeerLink};
use crate::core::{Input, Membership};
use crate::shell::transport::carrier::{HANDSHAKE_TIME, Shared};
use crate::shell::transport::frames::{FrameReader, ReadError};
use crate::shell::transport::tls;

/// One of the two streams of a connection.
pub(super) type Lane = (SendStream, FrameReader);

/// A connection after the handshake.
pub(in super::super) struct Connected {
    connection: Connection,
    node: NodeId,
    life: Life,
    version: Version,
    dialled: bool,
    small: Lane,
    bulk: Lane,
}

impl Connected {
    /// Makes it usable for requests and replies. `number` names it in [`ReplyTo`](crate::ReplyTo).
    pub(in super::super) fn into_link(self, number: u64) -> (PeerLink, [Lane; 2]) {
        let link = PeerLink {
            number,
            node: self.node,
            life: self.life,
            version: self.version,
            dialled: self.dialled,
            connection: self.connection,
            small: Rc::default(),
            bulk: Rc::default(),
            window: Cell::new(0),
            counted_bytes: Cell::new(0),
            closed: Cell::new(false),
        };
        link.small.set_version(self.version);
        (link, [self.small, self.bulk])
    }
}

/// Takes the accepting side of a handshake.
pub(in super::super) async fn accept(
    shared: &Shared,
    connection: &Connection,
) -> Result<Connected, HandshakeError> {
    let (small, (node, life, version)) = accept_lane(shared, connection).await?;
    prefer(&small.0)?;
    let (bulk, again) = accept_lane(shared, connection).await?;
    if again != (node, life, version) {
        return Err(HandshakeError::Refuse(
            Status::BadFrame,
            "the two streams' hellos differ".to_owned(),
        ));
    }
    Ok(Connected {
        connection: connection.clone(),
        node,
        life,
        version,
        dialled: false,
        small,
        bulk,
    })
}

/// Lets the frames of this stream overtake those of the other one. Each side decides that for what
/// it sends.
fn prefer(stream: &SendStream) -> Result<(), ReadError> {
    stream.set_priority(1).map_err(|_| ReadError::Truncated)
}

/// Accepts one stream: checks the peer's hello and answers it.
async fn accept_lane(
    shared: &Shared,
    connection: &Connection,
) -> Result<(Lane, (NodeId, Life, Version)), HandshakeError> {
    let (mut send, mut recv) = accept_stream(shared, connection).await?;
    let Some(frame) = recv.next_hello().await? else {
        return Err(ReadError::Truncated.into());
    };
    let hello = Hello::read(&frame).map_err(ReadError::from)?;
    let Some(node) = hello.node.filter(|node| tls::proves(connection, *node)) else {
        let sentence = "the certificate does not name the node that the hello names";
        return Err(HandshakeError::Refuse(
            Status::Unauthenticated,
            sentence.to_owned(),
        ));
    };
    if node == shared.local.node {
        let sentence = format!("node {node} is this node itself: two nodes have one id");
        return Err(HandshakeError::Refuse(Status::IdentityMismatch, sentence));
    }
    let welcome = shared
        .welcome(&hello)
        .map_err(|(status, what)| HandshakeError::Refuse(status, what))?;
    let standing = shared.receiver().map(|receiver| receiver.membership(node));
    match standing.unwrap_or(Membership::Unknown) {
        Membership::Member => {}
        Membership::Left => {
            let sentence = format!("node {node} {REMOVED}");
            return Err(HandshakeError::Refuse(Status::LeftCluster, sentence));
        }
        Membership::Unknown => {
            shared.deliver(Input::Stranger { node });
            let sentence = format!("node {node} is not a member of this cluster");
            // Callers offer their topology only after `Unauthenticated`.
            let why = shared.receiver().and_then(|it| it.refuse_stranger(&hello));
            return Err(match why {
                Some(why) => {
                    HandshakeError::Refuse(Status::PreconditionFailed, format!("{sentence}: {why}"))
                }
                None => HandshakeError::Refuse(Status::Unauthenticated, sentence),
            });
        }
    }
    let mut out = Outgoing::default();
    welcome.write(&mut out, frame.request_id)?;
    send.write_all(&out.to_vec()).await?;
    Ok(((send, recv), (node, hello.life, welcome.version)))
}

async fn accept_stream(shared: &Shared, connection: &Connection) -> Result<Lane, HandshakeError> {
    let (send, recv) = connection.accept_bi().await?;
    Ok((send, FrameReader::new(recv, shared.settings.patience)))
}

/// Takes the dialling side of a handshake. Closes the connection if it fails.
pub(super) async fn introduce(
    shared: &Shared,
    node: NodeId,
    connection: &Connection,
) -> Result<Connected, HandshakeError> {
    let greeted = timeout(HANDSHAKE_TIME, greet(shared, node, connection)).await;
    greeted
        .unwrap_or(Err(HandshakeError::Timeout))
        .map_err(|error| {
            // If the peer closed the connection, its reason says more than the error here.
            if let Some(told @ (HandshakeError::Refused(..) | HandshakeError::Certificate(_))) =
                connection.close_reason().map(HandshakeError::from)
            {
                return told;
            }
            error.close(connection);
            error
        })
}

async fn greet(
    shared: &Shared,
    node: NodeId,
    connection: &Connection,
) -> Result<Connected, HandshakeError> {
    let small = open_lane(shared, node, connection).await?;
    let bulk = open_lane(shared, node, connection).await?;
    prefer(&small.0)?;
    let (small, Welcome { life, version, .. }) = hear_welcome(shared, node, small).await?;
    let (bulk, _) = hear_welcome(shared, node, bulk).await?;
    Ok(Connected {
        connection: connection.clone(),
        node,
        life,
        version,
        dialled: true,
        small,
        bulk,
    })
}

/// Offers this node's topology to a member that does not know this node, over a client's
/// connection. That member may have been away while all the peers that it knows were replaced.
pub(super) async fn offer(
    shared: &Shared,
    node: NodeId,
    connection: &Connection,
) -> Result<(), HandshakeError> {
    let lane = open_lane(shared, node, connection).await?;
    let ((mut send, mut frames), welcome) = hear_welcome(shared, node, lane).await?;
    let newer = shared.receiver().filter(|it| it.epoch() > welcome.epoch);
    if let Some(receiver) = newer.filter(|_| welcome.version >= Version::LEARN_TOPOLOGY) {
        let mut out = Outgoing::default();
        ClientRequest::LearnTopology(receiver.offer(node)).write(&mut out, 1)?;
        send.write_all(&out.to_vec()).await?;
        // The next dial shows whether the member has adopted it.
        frames.next(welcome.version).await?;
    }
    Ok(())
}

/// Opens one stream and says hello on it.
async fn open_lane(
    shared: &Shared,
    node: NodeId,
    connection: &Connection,
) -> Result<(SendStream, RecvStream), HandshakeError> {
    let (mut send, recv) = connection.open_bi().await?;
    let mut out = Outgoing::default();
    shared.hello(node).write(&mut out, 0)?;
    send.write_all(&out.to_vec()).await?;
    Ok((send, recv))
}

/// Checks the peer's answer to the hello.
async fn hear_welcome(
    shared: &Shared,
    node: NodeId,
    (send, recv): (SendStream, RecvStream),
) -> Result<(Lane, Welcome), HandshakeError> {
    let mut frames = FrameReader::new(recv, shared.settings.patience);
    let Some(frame) = frames.next_hello().await? else {
        return Err(ReadError::Truncated.into());
    };
    let welcome = Welcome::read(&frame).map_err(ReadError::from)?;
    if welcome.cluster != shared.local.cluster {
        return Err(HandshakeError::Cluster {
            theirs: welcome.cluster,
            ours: shared.local.cluster,
        });
    }
    if welcome.node != node {
        let sentence = format!("node {} answers where {node} is expected", welcome.node);
        return Err(HandshakeError::Refuse(Status::IdentityMismatch, sentence));
    }
    if Version::negotiate(shared.peer_versions(), (welcome.version, welcome.version)).is_none() {
        let sentence = format!("version {} was not offered", welcome.version);
        return Err(HandshakeError::Refuse(Status::VersionMismatch, sentence));
    }
    Ok(((send, frames), welcome))
}
