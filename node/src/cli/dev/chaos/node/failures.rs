//! [`Failures`]: the writes that `--fail-calls` ends in doubt, or refuses.
//!
//! They fail where a node coordinates them, so they reach every interface and client. No answer is
//! false: a write in doubt may or may not run, and a refused one does not.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_node::{ReplyTo, since_epoch};
use dunlin_protocol::message::ClientRequest;
use dunlin_protocol::{Key, KeyspaceId, Operation, Outcome, Status, Task};

use crate::cli::dev::chaos::rules::Rules;

/// The message of each failure.
pub(super) const MESSAGE: &str = "`dunlin chaos run --fail-calls` has failed this write";
/// One in so many requests ends in doubt, and one in so many of these does not run.
const IN_DOUBT: u64 = 20;
const UNAPPLIED: u64 = 4;
/// One in so many ids is refused. Some clients retry those until their timeout, so they are rare.
const REFUSED: u64 = 100;
/// The Rust client retries with new ids, so the ids of a key are chosen in slots of this length.
const SLOT_MILLIS: u64 = 100;
/// All nodes refuse such an id until it is this old, which outlasts the clients' default timeout.
const REFUSAL_TIME: Duration = Duration::from_secs(12);
/// No fault has this id.
const COUNTER: u64 = 0;

/// The outcomes that replace the replies to requests in flight.
#[derive(Default)]
pub(super) struct Failures(RefCell<BTreeMap<ReplyTo, Outcome>>);

impl Failures {
    /// Decides whether a request fails. Returns whether the node must not run it.
    pub(super) fn begin(&self, rules: &Rules, to: ReplyTo, request: &ClientRequest) -> bool {
        let (ClientRequest::Operate(write) | ClientRequest::OperateAt(write, _)) = request else {
            return false;
        };
        if !rules.fails_calls || !is_users_write(write) {
            return false;
        }
        let (status, is_dropped) = if is_refused(write) {
            (Status::Unavailable, true)
        } else {
            let random = rules.draw(COUNTER);
            if !random.is_multiple_of(IN_DOUBT) {
                return false;
            }
            let is_dropped = random.is_multiple_of(IN_DOUBT * UNAPPLIED);
            (Status::OutcomeUnknown, is_dropped)
        };
        let outcome = Outcome::because(status, MESSAGE);
        self.0.borrow_mut().insert(to, outcome);
        is_dropped
    }

    pub(super) fn end(&self, to: ReplyTo) -> Option<Outcome> {
        self.0.borrow_mut().remove(&to)
    }
}

fn is_users_write(it: &Operation) -> bool {
    it.action.is_write()
        && it.keyspace != KeyspaceId::SYSTEM
        && !it.keyspace.is_chunks()
        && !it.key.as_bytes().ends_with(Key::PROBE.as_bytes())
        && matches!(
            Task::of(&it.key, &it.action),
            Task::Key | Task::Command | Task::Transact(..)
        )
}

fn is_refused(write: &Operation) -> bool {
    let millis = write.op_id.wall().0;
    let age = since_epoch().saturating_sub(Duration::from_millis(millis));
    let slot = (millis / SLOT_MILLIS).to_le_bytes();
    let hash = blake3::hash(&[&slot, write.key.as_bytes()].concat());
    let random = u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("it has 32 bytes"));
    age < REFUSAL_TIME && random.is_multiple_of(REFUSED)
}
