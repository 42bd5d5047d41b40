//! Links of the clients that run in the node's own process, such as that of the HTTP interface.
//!
//! A link is limited like a QUIC connection with two streams. Its replies count as memory only
//! until the end of the node's turn, when the client gets them.

use std::cell::{Cell, RefCell};
use std::net::Ipv4Addr;
use std::rc::Rc;

use dunlin_client::{Door, Guest};
use dunlin_protocol::frame::FrameError;
use dunlin_protocol::message::{ClientReply, ReplyBody};
use dunlin_protocol::{Content, Outgoing, Rights, Version};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::audit::Audit;
use super::budget::{Budget, Gathered};
use super::carrier::{Shared, Transport};
use super::requests::give_way;
use super::table::{ClientStream, Stream};
use super::tls;
use super::unanswered::{Unanswered, is_dispensable, overloaded};
use crate::core::{Input, ReplyTo};
use crate::shell::thread::spawn_local;

/// What a reply counts for beside its value, in bytes.
const REPLY_BYTES: usize = 256;

/// A client of this process. Its link closes when both lanes have ended.
struct Link {
    shared: Rc<Shared>,
    guest: Guest,
    rights: Rights,
    version: Version,
    budget: Rc<Budget>,
}

/// One lane of a link.
struct Lane {
    budget: Rc<Budget>,
    unanswered: Unanswered,
    /// The replies of the present turn, with the client's ids of their requests.
    replies: RefCell<Vec<(u64, ClientReply)>>,
    reply_bytes: Cell<usize>,
    gathered: Gathered,
    /// Notified when there are replies, or the lane is to end.
    changed: Notify,
    is_finishing: Cell<bool>,
    ended: Notify,
}

impl Transport {
    /// Serves the clients that come through this door with these rights, until the node
    /// [drains](Self::drain). They take no slots from other clients. Needs a `LocalSet`.
    pub fn open_door(&self, mut door: Door, rights: Rights) {
        let shared = self.shared.clone();
        spawn_local(async move {
            while let Some(knock) = door.next().await {
                if shared.is_draining.get() {
                    return;
                }
                // A client that is refused dials the node, and then learns why.
                let Ok(welcome) = shared.welcome(knock.hello()) else {
                    continue;
                };
                let (version, certificate) = (welcome.version, shared.tls.borrow().own.to_vec());
                let Some(guest) = knock.admit(welcome, certificate) else {
                    continue;
                };
                let link = Rc::new(Link {
                    budget: shared.limits.enter_own(),
                    shared: shared.clone(),
                    guest,
                    rights: rights.clone(),
                    version,
                });
                (0..Guest::LANES).for_each(|index| link.start(index));
            }
        });
    }
}

impl Link {
    /// Serves a lane until the client closes the link, or the node has finished.
    fn start(self: &Rc<Self>, index: usize) {
        let lane = Rc::new(Lane {
            budget: self.budget.clone(),
            unanswered: Unanswered::within(&self.budget),
            replies: RefCell::default(),
            reply_bytes: Cell::new(0),
            gathered: Gathered::of(&self.budget),
            changed: Notify::new(),
            is_finishing: Cell::new(false),
            ended: Notify::new(),
        });
        let mut table = self.shared.table.borrow_mut();
        let number = table.next_number();
        table.streams.insert(number, Stream::Client(lane.clone()));
        let (link, replying) = (self.clone(), lane.clone());
        // A task of its own runs after the others that are ready, and finds all their replies.
        let mut writer = spawn_local(async move { link.hand_over(&replying).await });
        let link = self.clone();
        spawn_local(async move {
            tokio::select! {
                biased;
                _ = &mut writer => {}
                () = link.guest.closed() => writer.abort(),
                // A backlog of requests uses up the task's budget, and no timer fires after that.
                () = link.beat(), if index == 0 => {}
                () = link.read_requests(index, &lane, number) => {}
            }
            link.shared.table.borrow_mut().streams.remove(&number);
            link.shared.answered(lane.unanswered.clear());
            lane.ended.notify_one();
        });
    }

    /// Gives a lane's requests to the node, as memory allows. Never ends.
    async fn read_requests(&self, index: usize, lane: &Lane, stream: u64) {
        let mut calls = Vec::new();
        loop {
            self.guest.take(index, &mut calls).await;
            for call in calls.drain(..) {
                let held = lane.unanswered.reserve(call.len).await;
                let noted = self.shared.note(&call.request, &self.rights, || {
                    let name = tls::name_in(&self.shared.tls.borrow().own);
                    (name, Ipv4Addr::LOCALHOST.into())
                });
                self.shared.asked();
                let request_id =
                    (lane.unanswered).add(call.id, &call.request, call.len, held, noted);
                let reply_to = ReplyTo { stream, request_id };
                self.shared.announce_trace(reply_to, call.parent);
                let opcode = call.request.opcode();
                self.shared.deliver(Input::ClientRequest {
                    reply_to,
                    rights: self.rights.clone(),
                    version: self.version,
                    request: call.request,
                });
                give_way(opcode).await;
            }
        }
    }

    /// Gives the client the replies of each turn, until the lane is finished.
    async fn hand_over(&self, lane: &Lane) {
        while !lane.is_finishing.get() || !lane.replies.borrow().is_empty() {
            lane.changed.notified().await;
            self.guest.reply(&mut lane.replies.borrow_mut());
            lane.reply_bytes.set(0);
            lane.gathered.set(0);
        }
    }

    /// Shows the client that this thread runs. Never ends.
    async fn beat(&self) {
        loop {
            self.guest.beat();
            sleep(Guest::BEAT).await;
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.shared.limits.leave_own();
    }
}

impl ClientStream for Lane {
    fn reply(&self, number: u64, reply: &ClientReply, audit: &Audit) -> bool {
        let Some(id) = self.unanswered.remove(number, reply, audit) else {
            return false;
        };
        let size = size_of_reply(reply);
        let (reply, queued) = if is_dispensable(reply) && !self.budget.fits(size) {
            (overloaded(reply), REPLY_BYTES)
        } else {
            (reply.clone(), size)
        };
        self.replies.borrow_mut().push((id, reply));
        self.reply_bytes.update(|bytes| bytes + queued);
        self.gathered.set(self.reply_bytes.get());
        self.changed.notify_one();
        self.unanswered.note_reply(size);
        true
    }

    fn finish(&self) {
        self.is_finishing.set(true);
        self.changed.notify_one();
    }

    fn close(&self) {
        self.finish();
    }

    fn ended(&self) -> &Notify {
        &self.ended
    }
}

/// Returns the size of a reply in bytes. Only those to operations are too many to be encoded.
fn size_of_reply(reply: &ClientReply) -> usize {
    if let ReplyBody::Outcome(outcome) | ReplyBody::Receipted(outcome, _) = &reply.body {
        return REPLY_BYTES + outcome.content.as_ref().map_or(0, Content::byte_len);
    }
    if let ReplyBody::Batch(batch) = &reply.body {
        return REPLY_BYTES + size_of_val(&*batch.results) + batch.byte_len();
    }
    let mut frame = Outgoing::default();
    match reply.write(&mut frame, 0) {
        Err(FrameError::TooLarge { len }) => len,
        _ => frame.len(),
    }
}
