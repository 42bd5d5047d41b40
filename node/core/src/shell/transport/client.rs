//! Connections of clients: any number of streams, each with requests in and replies out.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use dunlin_protocol::frame::FrameError;
use dunlin_protocol::message::{ClientReply, ClientRequest, Hello, Opcode, ReplyBody};
use dunlin_protocol::{Outcome, Rights, Status, TraceParent, Version};
use quinn::{RecvStream, SendStream};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::audit::Audit;
use super::budget::Held;
use super::carrier::{HANDSHAKE_TIME, Shared};
use super::connection_limits::Client;
use super::ending::CertificateEnd;
use super::frames::{FrameReader, ReadError, SendError, SendQueue, close};
use super::requests::give_way;
use super::table::{ClientStream, Stream};
use super::tls;
use super::unanswered::{Unanswered, is_dispensable, overloaded};
use crate::core::{Input, ReplyTo};
use crate::shell::thread::spawn_local;

/// Maximum size in bytes of the replies that wait for a client. The node reads no request beyond
/// it.
const WAITING_BYTES: usize = 1 << 20;
/// How long an invited machine, whose certificate has no rights, keeps its connection after the
/// invitation has expired. It may have joined at the last moment, and wait for the answer.
const INVITED_GRACE: Duration = Duration::from_secs(60);

/// A stream of a client's QUIC connection.
struct QuicStream {
    queue: Rc<SendQueue>,
    /// Notified when everything is written, or the stream is lost.
    ended: Notify,
    client: Rc<Client>,
    rights: Rights,
    /// When the rights end.
    end: CertificateEnd,
    unanswered: Unanswered,
}

impl ClientStream for QuicStream {
    fn reply(&self, number: u64, reply: &ClientReply, audit: &Audit) -> bool {
        let Some(request_id) = self.unanswered.remove(number, reply, audit) else {
            return false;
        };
        let mut size = self.push(request_id, reply);
        if is_dispensable(reply) && !self.client.budget.fits(0) {
            drop(self.queue.split_last(size));
            size = size.max(self.push(request_id, &overloaded(reply)));
        }
        self.unanswered.note_reply(size);
        true
    }

    fn round_trip(&self) -> Duration {
        self.client.connection.min_rtt()
    }

    fn finish(&self) {
        self.queue.finish();
    }

    fn close(&self) {
        // The endpoint closes its connections.
    }

    fn ended(&self) -> &Notify {
        &self.ended
    }
}

impl QuicStream {
    /// Encodes a reply into the queue and returns its size.
    fn push(&self, request_id: u64, reply: &ClientReply) -> usize {
        let pushed = self.queue.push(|out| match reply.write(out, request_id) {
            Err(FrameError::TooLarge { len }) => {
                let message = format!("the answer would take {len} bytes: ask for less at a time");
                let body = ReplyBody::Outcome(Outcome::because(Status::InvalidArgument, message));
                ClientReply { body, ..*reply }.write(out, request_id)
            }
            written => written,
        });
        pushed.expect("a reply without content fits a frame")
    }

    /// Takes memory for a request of `len` bytes and its reply. Waits while the client does not
    /// read its replies, or has too many requests in flight.
    async fn reserve(&self, len: usize) -> Held {
        self.queue.below(WAITING_BYTES).await;
        self.unanswered.reserve(len).await
    }
}

/// Serves a client's connection until it is lost.
pub(super) async fn serve(shared: Rc<Shared>, connection: quinn::Connection) {
    // A handshake ends with the CA with which it began. That may have been replaced.
    if !shared.keeps(&connection) {
        return;
    }
    let Some(client) = shared.limits.enter(&connection) else {
        return close(
            &connection,
            Status::Overloaded,
            "the node has too many clients, or too many from this address",
        );
    };
    let rights = tls::rights_of(&connection);
    let mut end = CertificateEnd::of(&connection);
    if rights.are_none() {
        end = end.later_by(INVITED_GRACE);
    }
    let mut ending = pin!(end.watch(&connection, &shared));
    loop {
        tokio::select! {
            biased;
            never = &mut ending => match never {},
            stream = connection.accept_bi() => match stream {
                Ok(lanes) => drop(spawn_local(serve_stream(shared.clone(), client.clone(), rights.clone(), end, lanes))),
                Err(_) => break,
            },
            // Datagrams that nobody reads would fill the buffer.
            Ok(_) = connection.read_datagram() => close(&connection, Status::BadFrame, "clients send no datagrams"),
        }
    }
    shared.limits.leave(&client);
}

async fn serve_stream(
    shared: Rc<Shared>,
    client: Rc<Client>,
    rights: Rights,
    end: CertificateEnd,
    (send, recv): (SendStream, RecvStream),
) {
    let (connection, stall_timeout) = (client.connection.clone(), shared.settings.patience);
    let mut frames = FrameReader::new(recv, stall_timeout);
    let stream = Rc::new(QuicStream {
        unanswered: Unanswered::within(&client.budget),
        queue: Rc::new(SendQueue::within(&client.budget)),
        ended: Notify::new(),
        client,
        rights,
        end,
    });
    let version = match timeout(
        HANDSHAKE_TIME,
        greet(&shared, &connection, &stream, &mut frames),
    )
    .await
    {
        Ok(Ok(Some(version))) => version,
        Ok(Ok(None)) => return,
        Ok(Err(error)) => return error.close(&connection),
        Err(_) => return close(&connection, Status::Timeout, "no hello in time"),
    };

    let number = {
        let mut table = shared.table.borrow_mut();
        let number = table.next_number();
        table.streams.insert(number, Stream::Client(stream.clone()));
        number
    };
    let mut writer = spawn_local(stream.queue.clone().write_to(send, stall_timeout, None));
    let reading = async {
        let read = read_requests(&shared, &stream, number, version, &mut frames).await;
        if read.is_ok() {
            stream.unanswered.quiet().await;
        }
        // Ends the writer.
        stream.queue.finish();
        read
    };
    let writer_ended = tokio::select! {
        biased;
        // No reply can be sent any more, so reading requests is pointless.
        written = &mut writer => {
            if let Ok(Err(SendError::Stalled)) = written {
                close(&connection, Status::Overloaded, "the client does not read its replies");
            }
            true
        }
        read = reading => {
            if let Err(error) = read {
                debug!(remote = %connection.remote_address(), %error, "client's stream lost");
                error.close(&connection);
            }
            false
        }
    };
    if !writer_ended && let Err(error) = writer.await {
        error!(%error, "a client's writer failed");
    }
    shared.table.borrow_mut().streams.remove(&number);
    shared.answered(stream.unanswered.clear());
    stream.ended.notify_one();
}

/// Answers a client's hello. Returns the version of the stream, or `None` if it was refused.
async fn greet(
    shared: &Shared,
    connection: &quinn::Connection,
    stream: &QuicStream,
    frames: &mut FrameReader,
) -> Result<Option<Version>, ReadError> {
    let Some(frame) = frames.next_hello().await? else {
        return Ok(None);
    };
    // A client has proven no node id.
    let hello = Hello {
        node: None,
        ..Hello::read(&frame)?
    };
    match shared.welcome(&hello) {
        Ok(welcome) => {
            stream
                .queue
                .push(|out| welcome.write(out, frame.request_id))?;
            stream.queue.set_version(welcome.version);
            Ok(Some(welcome.version))
        }
        Err((status, sentence)) => {
            info!(remote = %connection.remote_address(), %status, sentence, "client refused");
            close(connection, status, &sentence);
            Ok(None)
        }
    }
}

/// Gives a stream's requests to the node, as memory allows.
async fn read_requests(
    shared: &Shared,
    stream: &QuicStream,
    number: u64,
    version: Version,
    frames: &mut FrameReader,
) -> Result<(), ReadError> {
    let mut announced = None;
    loop {
        let parent = announced.take();
        let Some(len) = frames.next_len().await? else {
            return Ok(());
        };
        shared.limits.note_request(&stream.client);
        let waiting = stream.client.wait();
        let held = stream.reserve(len).await;
        drop(waiting);
        let frame = match frames.next(version).await? {
            Some(Ok(frame)) if frame.opcode == Opcode::Trace => {
                announced = Some(TraceParent::read(&frame)?);
                tokio::task::coop::consume_budget().await;
                continue;
            }
            Some(Ok(frame)) => frame,
            Some(Err(unknown)) => {
                stream.push(unknown.request_id, &shared.refuse_client(unknown));
                tokio::task::coop::consume_budget().await;
                continue;
            }
            None => return Ok(()),
        };
        // The timer is late if the wall clock has jumped.
        if frames.take_has_read() && stream.end.closes(&stream.client.connection, shared) {
            return Ok(());
        }
        let request = ClientRequest::read(&frame)?;
        let noted = shared.note(&request, &stream.rights, || {
            let connection = &stream.client.connection;
            (tls::name_of(connection), connection.remote_address().ip())
        });
        shared.asked();
        let reply_to = ReplyTo {
            stream: number,
            request_id: (stream.unanswered).add(frame.request_id, &request, len, held, noted),
        };
        shared.announce_trace(reply_to, parent);
        shared.deliver(Input::ClientRequest {
            reply_to,
            rights: stream.rights.clone(),
            version,
            request,
        });
        give_way(frame.opcode).await;
    }
}
