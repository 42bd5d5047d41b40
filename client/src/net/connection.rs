//! `Connection`: a connection to a node, by QUIC or by a [direct link](super::direct).
//!
//! It has two long-lived streams, one for small requests and one for large ones. Replies are
//! matched with their requests by number.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dunlin_protocol::Terms;
use dunlin_protocol::codec::encode_operation;
use dunlin_protocol::frame::{FrameError, write_frame};
use dunlin_protocol::message::{Batch, ClientReply, ClientRequest, Hello, Opcode, Welcome};
use dunlin_protocol::{NodeId, Operation, Outgoing, Version};
use quinn::VarInt;
use rustls::pki_types::CertificateDer;
use tokio::sync::oneshot;

use super::direct::{self, DirectLink};
use super::lane::{FrameReader, Lane, ReadError};
use crate::error::ProtocolError;
use crate::trace::write_traced;

/// Values above this size use the second stream, so that small requests never wait behind them.
const SMALL_BYTES: usize = 64 << 10;

/// A connection after the handshake with the node. Closed when it is dropped.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) node: NodeId,
    /// The version that both sides have agreed on.
    pub(crate) version: Version,
    /// Maximum length in bytes of a value that the node takes.
    pub(crate) max_value_len: u64,
    /// Whether it was made after another one was lost, and the topologies may differ.
    pub(crate) is_unconfirmed: AtomicBool,
    /// The node's topology, once it has been fetched for that comparison.
    pub(crate) topology: Box<tokio::sync::OnceCell<Arc<dunlin_protocol::Topology>>>,
    next_id: AtomicU64,
    carrier: Carrier,
}

#[derive(Debug)]
enum Carrier {
    /// The connection, with its lanes for small and for large requests.
    Quic(quinn::Connection, [Arc<Lane>; 2]),
    Direct(DirectLink),
}

/// The connection was lost before the request was sent, or before its answer came.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Closed;

/// Why the handshake failed.
#[derive(Debug)]
pub(crate) enum GreetError {
    Lost(quinn::ConnectionError),
    Protocol(ProtocolError),
}

impl Connection {
    /// Opens the two streams of a new connection, and exchanges greetings on them.
    pub(crate) async fn greet(quic: quinn::Connection, hello: &Hello) -> Result<Self, GreetError> {
        let lost = |_| {
            GreetError::Lost(
                quic.close_reason()
                    .unwrap_or(quinn::ConnectionError::LocallyClosed),
            )
        };
        let mut streams = Vec::with_capacity(2);
        for _ in 0..2 {
            let (mut send, recv) = quic.open_bi().await.map_err(GreetError::Lost)?;
            let mut out = Outgoing::default();
            hello
                .write(&mut out, 0)
                .map_err(|e| GreetError::Protocol(e.into()))?;
            send.write_all(&out.to_vec())
                .await
                .map_err(|_| ())
                .map_err(lost)?;
            streams.push((send, FrameReader::new(recv)));
        }
        let mut welcome = None;
        for (_, reader) in &mut streams {
            let frame = match reader.next().await {
                Ok(Some(frame)) => frame,
                Ok(None) | Err(ReadError::Lost) => return Err(lost(())),
                Err(ReadError::Frame(error)) => return Err(GreetError::Protocol(error.into())),
            };
            welcome = Some(Welcome::read(&frame).map_err(|e| GreetError::Protocol(e.into()))?);
        }
        let welcome = welcome.expect("two streams were greeted");
        let mut lanes = streams
            .into_iter()
            .map(|(send, reader)| Lane::start(quic.clone(), send, reader));
        let (small, large) = (
            lanes.next().expect("the first of two"),
            lanes.next().expect("the second of two"),
        );
        Ok(Self::new(&welcome, Carrier::Quic(quic, [small, large])))
    }

    /// Returns the connection over a link that the node has accepted.
    pub(super) fn direct(welcome: &Welcome, link: DirectLink) -> Self {
        Self::new(welcome, Carrier::Direct(link))
    }

    fn new(welcome: &Welcome, carrier: Carrier) -> Self {
        Self {
            node: welcome.node,
            version: welcome.version,
            max_value_len: welcome.max_value_len,
            is_unconfirmed: AtomicBool::new(false),
            topology: Default::default(),
            next_id: AtomicU64::new(1),
            carrier,
        }
    }

    /// Returns the node's certificate, in DER.
    pub(crate) fn certificate(&self) -> Option<Vec<u8>> {
        let identity = match &self.carrier {
            Carrier::Quic(quic, _) => quic.peer_identity()?,
            Carrier::Direct(link) => return Some(link.certificate.clone()),
        };
        let chain = identity.downcast::<Vec<CertificateDer<'static>>>().ok()?;
        Some(chain.first()?.to_vec())
    }

    /// Returns a number that grows whenever the connection carries data.
    pub(crate) fn progress(&self) -> u64 {
        let stats = match &self.carrier {
            Carrier::Quic(quic, _) => quic.stats(),
            Carrier::Direct(link) => return link.progress(),
        };
        stats.frame_tx.stream + stats.frame_rx.stream
    }

    pub(crate) fn round_trip(&self) -> Duration {
        match &self.carrier {
            Carrier::Quic(quic, _) => quic.rtt(),
            Carrier::Direct(_) => Duration::ZERO,
        }
    }

    /// Returns the round trip without any queue.
    pub(crate) fn shortest_round_trip(&self) -> Duration {
        match &self.carrier {
            Carrier::Quic(quic, _) => quic.min_rtt(),
            Carrier::Direct(_) => Duration::ZERO,
        }
    }

    /// Returns whether the connection is lost or closed.
    pub(crate) fn is_closed(&self) -> bool {
        match &self.carrier {
            Carrier::Quic(quic, _) => quic.close_reason().is_some(),
            Carrier::Direct(link) => link.is_closed(),
        }
    }

    /// Queues an operation. Fails, too, if `capacity` bytes or more wait to be sent already.
    pub(crate) fn operate(
        &self,
        operation: &Operation,
        terms: Option<Terms>,
        capacity: usize,
    ) -> Result<PendingReply, Closed> {
        let id = self.new_id();
        let lane = usize::from(operation.byte_len() > SMALL_BYTES);
        let lane = match &self.carrier {
            Carrier::Quic(_, lanes) => &lanes[lane],
            Carrier::Direct(link) => return link.operate(id, lane, operation, terms, capacity),
        };
        let opcode = terms.map_or(Opcode::ClientOperate, |_| Opcode::ClientOperateAt);
        self.queue(lane, id, capacity, |out| {
            write_frame(out, opcode, id, |out| {
                encode_operation(out, operation, terms.as_ref())
            })
        })
    }

    /// Like [`operate`](Self::operate), for a batch. Single requests never wait behind one that
    /// `is_bulk`.
    pub(crate) fn batch(
        &self,
        batch: Batch,
        is_bulk: bool,
        capacity: usize,
    ) -> Result<PendingReply, Closed> {
        let (id, lane) = (self.new_id(), usize::from(is_bulk));
        match &self.carrier {
            Carrier::Quic(_, lanes) => self.queue(&lanes[lane], id, capacity, |out| {
                ClientRequest::Batch(batch).write(out, id)
            }),
            Carrier::Direct(link) => link.batch(id, lane, batch, capacity),
        }
    }

    /// Queues a request that is not an operation.
    pub(crate) fn ask(&self, request: &ClientRequest) -> Result<PendingReply, Closed> {
        // Small replies do not wait behind the pages of a backup.
        let lane = usize::from(request.feed().is_some_and(|asked| asked.wait_millis == 0));
        let id = self.new_id();
        match &self.carrier {
            Carrier::Quic(_, lanes) => {
                let lane = &lanes[lane];
                self.queue(lane, id, usize::MAX, |out| request.write(out, id))
            }
            Carrier::Direct(link) => link.ask(id, lane, request),
        }
    }

    pub(crate) fn close(&self) {
        match &self.carrier {
            Carrier::Quic(quic, _) => quic.close(VarInt::from_u32(0), b"done"),
            Carrier::Direct(link) => link.close(),
        }
    }

    fn new_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    fn queue(
        &self,
        lane: &Arc<Lane>,
        id: u64,
        capacity: usize,
        write: impl FnOnce(&mut Outgoing) -> Result<(), FrameError>,
    ) -> Result<PendingReply, Closed> {
        lane.queue(id, capacity, |out| {
            out.set_version(self.version);
            write_traced(out, self.version, write)
        })
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close();
    }
}

/// The future reply to a request. Fails if the connection is lost.
#[derive(Debug)]
pub(crate) struct PendingReply {
    id: u64,
    source: Source,
    receiver: oneshot::Receiver<ClientReply>,
}

/// Where a reply comes from.
#[derive(Debug)]
pub(super) enum Source {
    Quic(Arc<Lane>),
    Direct(Arc<direct::Shared>),
}

impl PendingReply {
    pub(super) fn new(id: u64, source: Source, receiver: oneshot::Receiver<ClientReply>) -> Self {
        Self {
            id,
            source,
            receiver,
        }
    }

    /// Returns whether dropping this keeps the request from being sent.
    pub(crate) fn is_unsent(&self) -> bool {
        matches!(&self.source, Source::Quic(lane) if lane.is_unsent(self.id))
    }

    /// Gives the request up. Returns whether it is certain that no byte of it is ever sent.
    pub(crate) fn withdraw(&self) -> bool {
        matches!(&self.source, Source::Quic(lane) if lane.abandon(self.id))
    }
}

impl Future for PendingReply {
    type Output = Result<ClientReply, Closed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let reply = ready!(Pin::new(&mut self.receiver).poll(context));
        Poll::Ready(reply.map_err(|_| Closed))
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        if !self.receiver.is_terminated() {
            match &self.source {
                Source::Quic(lane) => _ = lane.abandon(self.id),
                Source::Direct(link) => link.abandon(self.id),
            }
        }
    }
}
