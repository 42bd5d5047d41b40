//! Transactions on several keys (docs/protocol.md 2.13).
//!
//! A transaction and its [`Step`]s travel as appends, which [`Task`](crate::Task) decodes.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::key::Key;
use crate::operation::condition::Condition;
use crate::operation::mutation::{Edit, Expiry, Mutation};
use crate::operation::{Action, Outcome};
use crate::random::SplitMix;
use crate::record::Content;
use crate::record::manifest::WHOLE_LEN;
use crate::status::Status;
use crate::time::{Millis, OpId, Stamp};

/// Maximum number of keys in a transaction.
pub const MAX_KEYS: usize = 100;
/// Maximum size of a transaction's request, and of its new values and results together.
pub const MAX_BYTES: usize = 1 << 20;
/// What each item counts besides its key and values, so that the decision fits into one value.
pub const ITEM_BYTES: usize = 160;

/// The attribute with the fencing token of a renewed lock. Until then, that is its version.
pub const LOCK_TOKEN: &str = "lock-token";

pub(crate) const MARKER: [Condition; 3] =
    [Condition::Absent, Condition::Present, Condition::Absent];
/// In the key of a decision, the id follows [`Key::BOOKKEEPING`] in octal digits from this byte up,
/// so that it has no partition key delimiter.
const ZERO: u8 = 0xf8;
const DIGITS: u32 = u128::BITS.div_ceil(3);

/// What a transaction does with one key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Item {
    /// The key.
    pub key: Key,
    /// What must hold for the transaction to commit.
    pub conditions: Vec<Condition>,
    /// The change, if there is one.
    pub mutation: Option<Mutation>,
    /// Whether the result has the value from before the transaction.
    pub reads: bool,
    /// What needs version 5.
    #[serde(default, skip_serializing_if = "ItemOptions::are_default")]
    pub options: ItemOptions,
}

/// What version 5 adds to an [`Item`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ItemOptions {
    /// The key must hold a lock with this fencing token.
    pub lock_token: Option<Stamp>,
    /// Whether a failed condition returns the value.
    pub wants_current: bool,
    /// Whether the key stays claimed for a later request with the same id (X11).
    pub stays_claimed: bool,
}

impl ItemOptions {
    /// Whether none is set.
    pub fn are_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Item {
    /// Whether it is a get, and nothing more.
    pub fn only_reads(&self) -> bool {
        self.mutation.is_none() && self.conditions.is_empty() && self.options.are_default()
    }

    /// Whether it stores a value.
    pub fn stores(&self) -> bool {
        !matches!(self.mutation, None | Some(Mutation::Delete))
    }
}

/// What became of an item.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ItemOutcome {
    /// `OK`, `NOT_FOUND` for an unchanged key without a value, or why the item fails.
    pub status: Status,
    /// The version that a commit makes, or else the current one.
    pub version: Stamp,
    /// When that version expires.
    pub expires_at: Millis,
    /// The value that was read.
    pub content: Option<Content>,
    /// The result of an increment or an append.
    pub number: Option<i64>,
}

impl ItemOutcome {
    /// Whether the item keeps its transaction from committing.
    pub fn fails(&self) -> bool {
        !matches!(self.status, Status::Ok | Status::NotFound)
    }
}

/// The new value of a claimed key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Update {
    /// The stamp of the claim that it was computed from. It becomes the version.
    pub claim: Stamp,
    /// The value or tombstone.
    pub content: Content,
    /// When it expires.
    pub expires_at: Millis,
}

/// How one try of a transaction has ended. It is the value of its [`decision_key`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Decision {
    /// All items were evaluated. The transaction has committed unless one of them fails.
    Evaluated {
        /// A hash of the request, which reveals a reused id.
        request: u64,
        /// The outcome of each item.
        outcomes: Vec<ItemOutcome>,
        /// The writes, until all are released.
        updates: Vec<(Key, Update)>,
    },
    /// This try has no effect. The transaction may continue with its [`next_try`].
    Aborted,
    /// An outcome query has ruled out this try and all later ones.
    Cancelled,
}

/// What a proposer does for a transaction. Each step can be repeated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Step {
    /// X1: claims the key for the operation's id.
    Claim {
        /// Whether the answer has the content.
        wants_value: bool,
        /// Whether the transaction only deletes, and may use a disk's reserve. Needs version 5.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        deletes: bool,
    },
    /// X4: stores a decision, unless the key was ever written.
    Decide {
        /// The try, if the decision has writes and so is claimed (X8).
        owner: Option<OpId>,
        /// The encoded [`Decision`].
        value: Bytes,
        /// When it expires.
        expires_at: Millis,
        /// As in a claim.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        deletes: bool,
    },
    /// X5: ends a claim of this try.
    Release(OpId, Option<Update>),
}

impl Step {
    /// Returns the action of an operation whose step is decoded. It has none of the step's bytes.
    pub fn action() -> Action {
        carrying(Bytes::new())
    }

    /// The size of the value that it carries.
    pub fn byte_len(&self) -> usize {
        match self {
            Self::Decide { value, .. } => value.len(),
            Self::Release(_, Some(update)) => update.content.byte_len(),
            Self::Claim { .. } | Self::Release(_, None) => 0,
        }
    }

    /// Whether it belongs to a transaction that only deletes.
    pub fn deletes(&self) -> bool {
        matches!(
            self,
            Self::Claim { deletes: true, .. } | Self::Decide { deletes: true, .. }
        )
    }

    /// Whether others may be waiting for it, so that it bypasses the limits of queues.
    pub fn unblocks(&self) -> bool {
        !matches!(self, Self::Claim { .. })
    }
}

/// Encodes a part of a transaction.
pub fn encode(value: &impl Serialize) -> Bytes {
    // Most parts fit, and growing in steps would cost more than the encoding.
    let mut bytes = Vec::with_capacity(256);
    rmp_serde::encode::write(&mut bytes, value).expect("memory takes it");
    bytes.into()
}

/// Decodes a value that [`encode`] has made.
pub fn decode<T: DeserializeOwned>(content: Option<&Content>) -> Option<T> {
    rmp_serde::from_slice(content?.bytes()?).ok()
}

/// Returns a request with its mutations in another form, or `None` if that changes nothing.
pub fn in_form(request: &[u8], form: fn(&Mutation) -> Mutation) -> Option<Bytes> {
    let (mut items, mut differs) = (items_in(request)?, false);
    for mutation in items.iter_mut().filter_map(|it| it.mutation.as_mut()) {
        let other = form(mutation);
        differs |= other != *mutation;
        *mutation = other;
    }
    differs.then(|| encode(&items))
}

/// Returns the action that carries a transaction's items, or a step.
pub fn to_action(value: &impl Serialize) -> Action {
    carrying(encode(value))
}

fn carrying(bytes: Bytes) -> Action {
    let edit = Edit::Append {
        bytes,
        max_len: None,
    };
    Action::Write {
        conditions: MARKER.into(),
        mutation: Mutation::Edit {
            edit,
            expiry: Expiry::Keep,
        },
    }
}

/// Returns the bytes that [`to_action`] has put into an action.
#[inline]
pub fn payload(action: &Action) -> Option<&Bytes> {
    match action {
        Action::Write {
            conditions,
            mutation: Mutation::Edit { edit, .. },
        } if *conditions == MARKER => edit.appended(),
        _ => None,
    }
}

/// Decodes a step. The items of a transaction are an array, which is none.
pub(crate) fn step_in(payload: &[u8]) -> Option<Box<Step>> {
    let is_array = matches!(payload.first(), Some(0x90..=0x9f | 0xdc | 0xdd));
    (!is_array).then(|| rmp_serde::from_slice(payload).ok())?
}

/// Decodes the items of a transaction.
pub fn items_in(request: &[u8]) -> Option<Vec<Item>> {
    rmp_serde::from_slice(request).ok()
}

/// Returns the key that has the decision of a try.
pub fn decision_key(id: OpId) -> Key {
    let mut bytes = Key::BOOKKEEPING.to_vec();
    bytes.extend(
        (0..DIGITS)
            .rev()
            .map(|at| ZERO | (id.to_bits() >> (3 * at)) as u8),
    );
    Key::new(bytes).expect("it has a few bytes")
}

/// Undoes [`decision_key`].
#[inline]
pub fn decided_by(key: &[u8]) -> Option<OpId> {
    let id = key.strip_prefix(Key::BOOKKEEPING)?;
    let add =
        |sum: u128, digit: &u8| Some(sum.checked_mul(8)? | u128::from(digit.checked_sub(ZERO)?));
    id.iter()
        .try_fold(0, add)
        .filter(|_| id.len() == DIGITS as usize)
        .map(Stamp::from_bits)
}

/// Returns the id of the try that follows an aborted one. It keeps the time, and so the priority.
pub fn next_try(id: OpId) -> OpId {
    // A high first bit cannot be mistaken for the mark of a successor.
    Stamp::from_hlc(id.hlc(), SplitMix::new(id.origin()).draw() | 1 << 63)
}

/// Checks the limits of a transaction whose encoding has `len` bytes.
pub fn check(items: &[Item], len: usize) -> Result<(), Outcome> {
    let invalid = |why: String| Err(Outcome::because(Status::InvalidArgument, why));
    let too_large = |why: String| Err(Outcome::because(Status::ValueTooLarge, why));
    if !(1..=MAX_KEYS).contains(&items.len()) {
        return invalid(format!(
            "a transaction has 1 to {MAX_KEYS} keys, not {}",
            items.len()
        ));
    }
    let len = len + items.len() * ITEM_BYTES;
    if len > MAX_BYTES {
        return too_large(format!(
            "a transaction has at most {MAX_BYTES} bytes, not {len}"
        ));
    }
    for (at, item) in items.iter().enumerate() {
        if items[..at].iter().any(|it| it.key == item.key) {
            return invalid(format!(
                "the key `{}` appears twice: put its conditions and its change into one item",
                item.key
            ));
        }
        if Key::is_bookkeeping(item.key.as_bytes()) {
            return invalid(format!("the key of item {at} is reserved"));
        }
        match &item.mutation {
            Some(Mutation::Put { value, .. }) if value.len() <= WHOLE_LEN => {}
            Some(Mutation::Put { .. } | Mutation::PutChunked { .. }) => {
                return too_large(format!(
                    "a transaction writes values of up to {WHOLE_LEN} bytes: store the value of item {at} under another key first, and refer to it"
                ));
            }
            _ => {}
        }
    }
    Ok(())
}
