//! [`Unanswered`]: the requests of one stream that the node works on, and their memory.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use dunlin_protocol::message::{ClientReply, ClientRequest, ReplyBody};
use dunlin_protocol::{Outcome, Status};
use slab::Slab;
use tokio::sync::Notify;

use super::audit::{Audit, Noted};
use super::budget::{Budget, Held};

/// Maximum number of unanswered requests on one stream.
const MAX_IN_FLIGHT: usize = 1_024;
/// What a request that waits for changes counts for beside its bytes.
const POLL_BYTES: usize = 512;
/// Expected size in bytes of a stream's first replies.
const FIRST_EXPECTED_BYTES: usize = 1 << 20;

/// The unanswered requests of a client's stream.
pub(super) struct Unanswered {
    budget: Rc<Budget>,
    /// By the number that the node gets as request id.
    asked: RefCell<Slab<InFlight>>,
    /// How many of them wait for changes. Only their memory limits these.
    polls: Cell<usize>,
    /// The size of the largest recent reply, decaying.
    reply_bytes: Cell<usize>,
    /// Notified with every reply.
    answered: Notify,
}

/// A request that is not answered yet.
struct InFlight {
    /// The client's id of the request.
    request_id: u64,
    /// Memory for the request and its expected reply.
    _held: Held,
    is_poll: bool,
    /// What the log has to say of it.
    noted: Option<Box<Noted>>,
}

impl Unanswered {
    pub(super) fn within(budget: &Rc<Budget>) -> Self {
        Self {
            budget: budget.clone(),
            asked: RefCell::default(),
            polls: Cell::new(0),
            reply_bytes: Cell::new(FIRST_EXPECTED_BYTES),
            answered: Notify::new(),
        }
    }

    /// Takes memory for a request of `len` bytes and its reply. Waits while too many requests are
    /// in flight.
    pub(super) async fn reserve(&self, len: usize) -> Held {
        while self.asked.borrow().len() - self.polls.get() >= MAX_IN_FLIGHT {
            self.answered.notified().await;
        }
        self.budget.take(len + self.reply_bytes.get()).await
    }

    /// Notes a request of `len` bytes with the memory that was reserved for it. Returns its number.
    pub(super) fn add(
        &self,
        request_id: u64,
        request: &ClientRequest,
        len: usize,
        mut held: Held,
        noted: Option<Box<Noted>>,
    ) -> u64 {
        let is_poll = request.feed().is_some_and(|asked| asked.wait_millis > 0);
        if is_poll {
            // Capacity for its reply would keep other requests waiting for as long as it waits.
            held.resize(len + POLL_BYTES);
            self.polls.update(|it| it + 1);
        }
        let asked = InFlight {
            request_id,
            _held: held,
            is_poll,
            noted,
        };
        self.asked.borrow_mut().insert(asked) as u64
    }

    /// Frees the memory of a request, and logs its reply if it is a change. Returns the client's id
    /// of it, or `None` if it is not known any more.
    pub(super) fn remove(&self, number: u64, reply: &ClientReply, audit: &Audit) -> Option<u64> {
        let number = usize::try_from(number).ok()?;
        let asked = self.asked.borrow_mut().try_remove(number)?;
        if let Some(noted) = asked.noted {
            audit.answer(noted, &reply.body);
        }
        self.polls.update(|it| it - usize::from(asked.is_poll));
        Some(asked.request_id)
    }

    /// Notes that a reply of `size` bytes was queued.
    pub(super) fn note_reply(&self, size: usize) {
        let decayed = self.reply_bytes.get() - self.reply_bytes.get() / 8;
        self.reply_bytes.set(decayed.max(size));
        self.answered.notify_one();
    }

    /// Waits until every request is answered.
    pub(super) async fn quiet(&self) {
        while !self.asked.borrow().is_empty() {
            self.answered.notified().await;
        }
    }

    /// Forgets all requests, and returns their number.
    pub(super) fn clear(&self) -> usize {
        self.asked.take().len()
    }
}

/// Returns whether a reply only carries data. The client may then hear that nothing was done.
pub(super) fn is_dispensable(reply: &ClientReply) -> bool {
    match &reply.body {
        ReplyBody::Outcome(outcome) | ReplyBody::Receipted(outcome, _) => outcome.content.is_some(),
        ReplyBody::Batch(batch) => batch.byte_len() > 0,
        ReplyBody::Page(_)
        | ReplyBody::Activity(_)
        | ReplyBody::ReplicaPage(_)
        | ReplyBody::Counted(_)
        | ReplyBody::Feed(_)
        | ReplyBody::Topology(_)
        | ReplyBody::Hot(_)
        | ReplyBody::Recovery(_)
        | ReplyBody::Settings(_)
        | ReplyBody::Status { .. } => true,
        ReplyBody::Admission(_)
        | ReplyBody::Versions(_)
        | ReplyBody::Repair(_)
        | ReplyBody::AutoRemove(_)
        | ReplyBody::DiskSpace(_) => false,
    }
}

/// Returns what takes the place of a reply that is larger than expected, and exceeds the client's
/// memory. The client can ask again once it has read the other replies.
pub(super) fn overloaded(reply: &ClientReply) -> ClientReply {
    let why = "too many bytes of replies wait for this client";
    let body = ReplyBody::Outcome(Outcome::because(Status::Overloaded, why));
    ClientReply { body, ..*reply }
}
