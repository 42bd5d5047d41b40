//! The steps of a [`Call`] under a name that another keyspace had before: retries and locks may
//! belong to that one (docs/protocol.md 2.4).

use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::phrase::BEFORE_RENAME;
use dunlin_protocol::{Action, Attributes, Condition, Content, FormerName, KeyspaceId, Level};
use dunlin_protocol::{Mutation, OpId, Outcome, Stamp, Status};

use super::{Call, Draft};
use crate::core::{Ended, Names};

/// Attribute of a lock that names the acquisition which wrote the key.
pub(crate) const HOLDER: &str = Attributes::LOCK_HOLDER;
/// Attribute with the fencing token. Only renewals have it: the first version is the token itself.
pub(crate) const TOKEN: &str = dunlin_protocol::transaction::LOCK_TOKEN;

/// Why a write is not acknowledged although a former keyspace has applied it. A node that was
/// unaware of the rename can store a write that began later.
pub(super) const MISPLACED: &str =
    "the keyspace was renamed, and the write took effect in the renamed keyspace";

impl Call<'_> {
    /// Looks for the application's id in the keyspaces that had the name. Returns `None` if the id
    /// never takes effect there, and the request goes to the keyspace that has the name.
    pub(super) async fn recall(self, names: &Names, is_bound: bool) -> Option<(KeyspaceId, Ended)> {
        let (name, time) = (self.draft.client.keyspace(), self.op_id.wall());
        let is_later =
            (self.draft.write_id.as_ref()).is_some_and(|it| it.follows_renames(names, name));
        if self.op_id.is_zero() || is_later {
            return None;
        }
        let mut spent = None;
        for former in names.former_holders(name) {
            let (keyspace, is_older) = (former.keyspace, time <= former.until);
            let exists = names.topology.keyspace(keyspace).is_some();
            // The write went with a dropped keyspace, unless a copy has been given the name.
            if !exists && !names.holder(name).is_some_and(|it| names.was_renamed(it)) {
                continue;
            }
            let can_tell = exists && !names.topology.is_serial_off(keyspace);
            if !(is_older || can_tell && former.may_cover(time)) {
                continue;
            }
            match self.settle_in(keyspace, is_older).await {
                Some(ended) => return Some((keyspace, ended)),
                None if is_older => spent = Some(keyspace),
                None => {}
            }
        }
        // An id from before the rename may have been answered "not applied", which stays true.
        let spent = spent.filter(|_| is_bound || !self.action.is_write())?;
        if let Some(holder) = names
            .holder(name)
            .filter(|it| !names.topology.is_serial_off(*it))
            && let Some(ended) = self.settle_in(holder, true).await
        {
            return Some((holder, ended));
        }
        Some((spent, self.end(Status::NotApplied, BEFORE_RENAME)))
    }

    /// Settles a write that was in doubt when its keyspace lost the name. Returns `None` if the
    /// request can start again.
    pub(super) async fn settle_displaced(
        self,
        keyspace: KeyspaceId,
        ended: Ended,
    ) -> Option<Ended> {
        let (names, name) = (self.draft.client.core.names(), self.draft.client.keyspace());
        let (op_id, former) = (ended.op_id, names.former(name, keyspace));
        let has_name = names.holder(name) == Some(keyspace);
        let is_in_time = has_name || former.is_some_and(|it| op_id.wall() <= it.until);
        let exists = names.topology.keyspace(keyspace).is_some();
        if !self.op_id.is_zero() && (has_name || former.is_some()) && (exists || !is_in_time) {
            // The id stays the same, and is recalled.
            return None;
        }
        if op_id.is_zero() || !exists {
            return Some(ended);
        }
        Call { op_id, ..self }.settle_in(keyspace, is_in_time).await
    }

    /// Asks one keyspace for the outcome of the id. Returns `None` if it is never applied there.
    async fn settle_in(self, keyspace: KeyspaceId, is_in_time: bool) -> Option<Ended> {
        let asked = self.ask(keyspace, Action::Outcome, self.op_id).await;
        let is_write = self.action.is_write();
        let status = match asked.outcome.status {
            Status::NotApplied => return None,
            Status::Ok if !is_in_time => return Some(self.end(Status::OutcomeUnknown, MISPLACED)),
            // Only the write itself learns its number, and whether the id was reused.
            Status::Ok if is_write => return Some(self.send_by_id(keyspace).await),
            Status::UnknownKeyspace | Status::InvalidLevel => Status::OutcomeUnknown,
            _ if !is_write => return Some(asked),
            Status::OutcomeUnknown | Status::OpExpired => Status::OutcomeUnknown,
            _ => Status::Timeout,
        };
        let why = format!(
            "the write may have been applied before its keyspace was renamed or dropped, and the \
             query of its outcome ended with {}",
            asked.outcome.status
        );
        Some(self.end(status, &why))
    }

    /// Fails an attempt to take a lock whose lease still runs in a keyspace that had the name.
    ///
    /// The waiter gets that claim as the current value. Once it has waited for the lease, it names
    /// the claim's version, and `instead` becomes the write that takes the free key.
    pub(super) async fn former_lock(
        self,
        names: &Names,
        instead: &mut Option<Action>,
    ) -> Option<(KeyspaceId, Ended)> {
        let Action::Write {
            conditions,
            mutation:
                mutation @ Mutation::Put {
                    attributes,
                    ttl_millis,
                    ..
                },
        } = self.action
        else {
            return None;
        };
        if conditions.is_empty() || !has(attributes, HOLDER) || has(attributes, TOKEN) {
            return None;
        }
        for former in names.former_holders(self.draft.client.keyspace()) {
            let keyspace = former.keyspace;
            if names.topology.keyspace(keyspace).is_none() {
                continue;
            }
            let mut read = self
                .ask(keyspace, Action::Read { value: true }, OpId::ZERO)
                .await;
            if read.outcome.status == Status::Forbidden {
                // The right to the former name reveals the version and the expiry of a lock.
                let head = Action::Read { value: false };
                read = self.ask(keyspace, head, OpId::ZERO).await;
                let expires = read.outcome.expires_at.is_some();
                read.outcome.content = expires.then(claim_without_lease);
            }
            match read.outcome.status {
                Status::Ok => {}
                Status::NotFound | Status::UnknownKeyspace | Status::InvalidLevel => continue,
                // Nodes before 0.1.2 reveal nothing.
                Status::Forbidden => {
                    read.outcome = presumed_claim(former, attributes, *ttl_millis);
                    if self.draft.client.confirm_time().await.ok() > Some(read.outcome.expires_at) {
                        continue;
                    }
                }
                status => {
                    let why = format!(
                        "the lock may be held in the keyspace that had this name before, and the \
                         read there ended with {status}"
                    );
                    let status = if self.op_id.is_zero() {
                        Status::Unavailable
                    } else {
                        Status::Timeout
                    };
                    return Some((keyspace, self.end(status, &why)));
                }
            }
            let version = read.outcome.version;
            let Some(Content::Value(value, claim)) = &mut read.outcome.content else {
                continue;
            };
            if !has(claim, HOLDER) || !former.may_cover(version.wall()) {
                continue;
            }
            if conditions.contains(&Condition::Version(version)) {
                let (conditions, mutation) = (vec![Condition::Absent], mutation.clone());
                *instead = Some(Action::Write {
                    conditions,
                    mutation,
                });
                continue;
            }
            // A caller of the HTTP interface may have no right to that keyspace.
            value.clear();
            read.outcome.content.take_if(|_| !self.wants_current);
            read.outcome.status = Status::PreconditionFailed;
            return Some((keyspace, read));
        }
        None
    }

    /// Sends a serial read or an outcome query for the key.
    async fn ask(self, keyspace: KeyspaceId, action: Action, op_id: OpId) -> Ended {
        let mut draft = Draft::new(&self.draft.client, self.key);
        draft.consistency = Level::Serial.into();
        let call = Call {
            draft: &draft,
            action: &action,
            op_id,
            wants_current: false,
            ..self
        };
        call.send_by_id(keyspace).await
    }

    pub(super) fn end(self, status: Status, why: &str) -> Ended {
        Ended::unsent(Outcome::because(status, why), self.op_id)
    }
}

fn has(attributes: &Attributes, wanted: &str) -> bool {
    attributes.0.iter().any(|(name, _)| name == wanted)
}

/// Returns another holder's claim, which lasts until its key expires.
fn claim_without_lease() -> Content {
    let attributes = Attributes(vec![(HOLDER.to_owned(), String::new())]);
    Content::Value(Bytes::new(), attributes)
}

/// Returns the claim that a client assumes in a keyspace which it may not read: one with its own
/// lease, renewed just before the rename.
fn presumed_claim(former: &FormerName, own: &Attributes, ttl_millis: u64) -> Outcome {
    let mut attributes = own.clone();
    let holders = attributes.0.iter_mut().filter(|(name, _)| name == HOLDER);
    holders.for_each(|(_, holder)| holder.clear());
    Outcome {
        version: Stamp::from_hlc(former.until.0 << 16, 0),
        expires_at: former.until + Duration::from_millis(ttl_millis),
        content: Some(Content::Value(Bytes::new(), attributes)),
        ..Outcome::of(Status::Ok)
    }
}
