//! Connections to peers.
//!
//! Either side may dial ([`dialer`]). After the [`handshake`] both sides know each other, and a
//! [`PeerLink`] carries requests and replies both ways, on one stream for small frames and another
//! one for large frames.

mod dialer;
mod error;
mod handshake;

pub(super) use dialer::Dialer;
pub(super) use error::{HandshakeError, other_cluster};
pub(super) use handshake::{Connected, accept};

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::codec::DecodeError;
use dunlin_protocol::frame::{Frame, FrameError};
use dunlin_protocol::message::{KeyReply, Life, Opcode, PeerReply, PeerReplyBody, PeerRequest};
use dunlin_protocol::register::RegisterReply;
use dunlin_protocol::{NodeId, Outgoing, Stamp, Status, TraceParent, Version};
use quinn::Connection;
use tokio::time::timeout;

use super::carrier::Shared;
use super::ending::{CertificateEnd, refusal};
use super::endpoint::{peer_window, set_windows};
use super::frames::{FrameReader, ReadError, SendError, SendQueue, close};
use super::requests::give_way;
use crate::core::{Input, ReplyTo};
use crate::shell::thread::spawn_local;
use handshake::Lane;

/// Frames above this size in bytes use the second stream.
const SMALL_FRAME: usize = 64 << 10;

/// Maximum size in bytes of the frames that wait on a stream. Requests beyond it are refused.
const MAX_REQUEST_BYTES: usize = 16 << 20;

/// Maximum size in bytes of the frames that wait for a peer. Beyond it the peer gets refusals
/// instead of data. Its own frames are still read: two nodes that each stop reading until the other
/// one reads would wait for ever. A peer that reads nothing for a while loses the connection.
const MAX_WAITING_BYTES: usize = 64 << 20;

/// Shortest time in which a peer has to acknowledge a packet.
const MIN_ACK_TIMEOUT: Duration = Duration::from_millis(100);
/// The longest. After a pause of this process, the measured round trip can be minutes.
const MAX_ACK_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection to a peer, with the queues of its two streams.
pub(super) struct PeerLink {
    pub(super) number: u64,
    pub(super) node: NodeId,
    pub(super) life: Life,
    /// The version that both sides have agreed on.
    pub(super) version: Version,
    /// Whether this node dialled.
    pub(super) dialled: bool,
    pub(super) connection: Connection,
    small: Rc<SendQueue>,
    bulk: Rc<SendQueue>,
    /// Both windows of the connection.
    window: Cell<u32>,
    /// How many of the bytes that it has sent are counted.
    counted_bytes: Cell<u64>,
    /// Set when the connection is closed. Frames that still arrive are dropped.
    closed: Cell<bool>,
}

impl PeerLink {
    pub(super) fn close(&self, status: Status, reason: &str) {
        self.closed.set(true);
        close(&self.connection, status, reason);
    }

    /// Enlarges the connection's windows if its delay needs it.
    pub(super) fn widen(&self) {
        let window = peer_window(&self.connection);
        if window > self.window.get() {
            self.window.set(window);
            set_windows(&self.connection, window);
        }
    }

    /// Returns the bytes of the packets that were sent since the last call.
    pub(super) fn take_sent_bytes(&self) -> u64 {
        let sent = self.connection.stats().udp_tx.bytes;
        sent - self.counted_bytes.replace(sent)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.get()
    }

    /// Finds out whether the process at the other end still runs, that is, whether it acknowledges
    /// a packet. Needs two answers, because the first one may have been sent before the process
    /// ended.
    pub(super) async fn answers(&self) -> bool {
        let ack_timeout = (3 * self.connection.rtt()).clamp(MIN_ACK_TIMEOUT, MAX_ACK_TIMEOUT);
        for _ in 0..2 {
            let heard = self.connection.stats().udp_rx.datagrams;
            if self.connection.send_datagram(Bytes::new()).is_err() {
                return false;
            }
            if timeout(ack_timeout, self.connection.closed()).await.is_ok() {
                return false;
            }
            if self.connection.stats().udp_rx.datagrams == heard {
                return false;
            }
        }
        true
    }

    /// Queues a request. Returns `false` if it does not fit, or the peer's version lacks it.
    pub(super) fn request(
        &self,
        request_id: u64,
        request: &PeerRequest,
        parent: Option<TraceParent>,
    ) -> bool {
        if self.small.len() >= MAX_REQUEST_BYTES || request.opcode().since() > self.version {
            return false;
        }
        if let PeerRequest::Calls(calls) = request
            && self.small.is_long()
        {
            // Only a call with a frame of its own can be abandoned. One that does not fit is lost.
            for call in calls {
                let alone = PeerRequest::Register(call.message.clone());
                self.request(call.request_id, &alone, None);
            }
            return true;
        }
        let write = |out: &mut Outgoing| request.write(out, request_id);
        let pushed = self.small.push(|out| match parent {
            Some(parent) => parent.announce(out, self.version, write),
            None => write(out),
        });
        match pushed {
            Ok(len) if len > SMALL_FRAME => {
                let frame = self.small.split_last(len);
                let fits = self.bulk.len() < MAX_REQUEST_BYTES;
                if fits {
                    self.widen();
                    self.bulk.append(frame);
                }
                fits
            }
            Ok(len) => {
                self.small.note_request(request_id, len);
                true
            }
            Err(_) => false,
        }
    }

    /// Drops a small request if it still waits for a slow link.
    pub(super) fn abandon(&self, request_id: u64) {
        self.small.abandon(request_id);
    }

    /// Queues a reply. Replaces it by a refusal if too much waits for the peer.
    pub(super) fn reply(&self, request_id: u64, reply: &PeerReply) {
        let refuse = |status, message, out: &mut Outgoing| {
            let body = PeerReplyBody::Refused {
                status,
                message,
                seen: Stamp::ZERO,
            };
            PeerReply { body, ..*reply }.write(out, request_id)
        };
        let is_full = self.waiting() >= MAX_WAITING_BYTES && is_dispensable(&reply.body);
        let pushed = self.small.push(|out| {
            if is_full {
                return refuse(
                    Status::Overloaded,
                    "too many bytes of replies wait for this peer".to_owned(),
                    out,
                );
            }
            match reply.write(out, request_id) {
                Err(FrameError::TooLarge { len }) => refuse(
                    Status::ValueTooLarge,
                    format!("the reply would take {len} bytes"),
                    out,
                ),
                written => written,
            }
        });
        let len = pushed.expect("a refusal fits a frame");
        if len > SMALL_FRAME {
            self.bulk.append(self.small.split_last(len));
        }
    }

    /// Size of the frames that wait.
    fn waiting(&self) -> usize {
        self.small.len() + self.bulk.len()
    }
}

/// Returns whether a reply only carries data. The peer may then get a refusal, which says that
/// nothing was done.
fn is_dispensable(body: &PeerReplyBody) -> bool {
    if let PeerReplyBody::Batch(replies) = body {
        return replies
            .keys
            .iter()
            .any(|it| matches!(it, KeyReply::Held(..)));
    }
    matches!(
        body,
        PeerReplyBody::Register(RegisterReply::View(_) | RegisterReply::Promise(_))
            | PeerReplyBody::Page(_)
            | PeerReplyBody::Gathered(_)
    )
}

/// Writes and reads the streams of a connection until it is lost.
pub(super) async fn serve(shared: Rc<Shared>, link: Rc<PeerLink>, lanes: [Lane; 2]) {
    for ((send, frames), queue) in lanes.into_iter().zip([&link.small, &link.bulk]) {
        let connection = link.connection.clone();
        let paced = Rc::ptr_eq(queue, &link.small).then(|| connection.clone());
        let writing = (queue.clone()).write_to(send, shared.settings.patience, paced);
        spawn_local(async move {
            // Any other failure is a lost connection, which the loop below notices.
            if let Err(SendError::Stalled) = writing.await {
                close(&connection, Status::Overloaded, "the peer does not read");
            }
        });
        let (shared, link) = (shared.clone(), link.clone());
        spawn_local(async move {
            match read_frames(&shared, &link, frames).await {
                Err(error) if !matches!(error, ReadError::Lost(_)) => {
                    warn!(peer = %link.node, %error, "closing the connection");
                    error.close(&link.connection);
                }
                // If the peer closed the connection, its reason must stay.
                Ok(()) | Err(_) if link.connection.close_reason().is_none() => {
                    close(&link.connection, Status::Ok, "a stream ended");
                }
                Ok(()) | Err(_) => {}
            }
        });
    }
    // A peer that has a newer certificate connects again at once.
    let mut ending = pin!(CertificateEnd::of(&link.connection).watch(&link.connection, &shared));
    let reason = loop {
        let datagram = tokio::select! {
            biased;
            never = &mut ending => match never {},
            datagram = link.connection.read_datagram() => datagram,
        };
        match datagram {
            Ok(bytes) if !link.is_closed() => shared.deliver(Input::Datagram {
                from: link.node,
                bytes,
            }),
            Ok(_) => {}
            Err(reason) => break reason,
        }
    };
    debug!(peer = %link.node, boot = %link.life.boot, dialled = link.dialled, %reason, "connection ended");
    if let Some((status, why)) = refusal(&reason) {
        if status == Status::DataDirInUse {
            let (node, life) = (link.node, link.life);
            shared.deliver(Input::PeerWithdrawn { node, life });
        }
        shared.heard_refusal(link.node, status, &why);
    }
    link.closed.set(true);
    // Ends the writers.
    link.small.finish();
    link.bulk.finish();
    shared.forget(&link);
}

/// Gives the frames of one stream to the node.
async fn read_frames(
    shared: &Shared,
    link: &PeerLink,
    mut frames: FrameReader,
) -> Result<(), ReadError> {
    let mut announced = None;
    while let Some(frame) = frames.next(link.version).await? {
        let parent = announced.take();
        let frame = match frame {
            Ok(frame) if frame.opcode == Opcode::Trace => {
                announced = Some(TraceParent::read(&frame)?);
                tokio::task::coop::consume_budget().await;
                continue;
            }
            Ok(frame) => frame,
            Err(unknown) => {
                link.reply(unknown.request_id, &shared.refuse_peer(unknown));
                tokio::task::coop::consume_budget().await;
                continue;
            }
        };
        if link.is_closed() {
            return Ok(());
        }
        deliver(shared, link, &frame, parent)?;
        give_way(frame.opcode).await;
    }
    Ok(())
}

/// Decodes a frame and gives it to the node.
fn deliver(
    shared: &Shared,
    link: &PeerLink,
    frame: &Frame,
    parent: Option<TraceParent>,
) -> Result<(), DecodeError> {
    let (from, request_id) = (link.node, frame.request_id);
    if frame.body.len() > SMALL_FRAME {
        link.widen();
    }
    if frame.opcode == Opcode::PeerReply {
        return PeerReply::read(frame).map(|reply| {
            shared.deliver(Input::PeerReply {
                from,
                request_id,
                reply,
            })
        });
    }
    let reply_to = ReplyTo {
        stream: link.number,
        request_id,
    };
    shared.announce_trace(reply_to, parent);
    PeerRequest::read(frame).map(|request| {
        shared.deliver(Input::PeerRequest {
            from,
            reply_to,
            request,
        })
    })
}
