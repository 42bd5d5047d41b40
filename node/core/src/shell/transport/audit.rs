//! [`Audit`]: logs who has changed members, keyspaces and tokens.
//!
//! Only the transport knows the certificate and the address of a client. So it notes each request
//! for a change, and logs it twice: as an attempt before the node sees it, so that no crash hides
//! the change, and with the reply. No entry has the value of a record or an invitation.

use std::cell::RefCell;
use std::net::IpAddr;

use bytes::Bytes;
use dunlin_protocol::message::{ClientRequest, RegionChange, ReplyBody, Upgrade};
use dunlin_protocol::{
    Action, Change, Condition, Content, ExtendedSettings, KeyspaceEdit, KeyspaceId, Member,
    MemberChange, Mutation, NodeId, Operation, Outcome, Rights, Setting, Stamp, Status, Token,
    Tokens, system,
};

use super::carrier::Shared;

/// Maximum number of characters of a text in an entry.
const MAX_CHARS: usize = 1_000;

/// What a node remembers for its audit log.
#[derive(Default)]
pub(super) struct Audit {
    /// The newest record of the tokens that a client has read or written here. A write replaces all
    /// tokens, so only this tells which of them it changes.
    tokens: RefCell<Option<(Stamp, Bytes)>>,
}

/// A request that waits for its reply. If it is dropped without one, its outcome is logged as
/// unknown.
pub(super) struct Noted {
    by: String,
    address: IpAddr,
    /// Empty if the request only reads the tokens.
    entries: Vec<Entry>,
    record: Option<Record>,
}

/// The record of the keyspace `system` that a request is about.
enum Record {
    /// The tokens, with the value that the request writes.
    Tokens(Option<Bytes>),
    /// A record of which nothing may be logged.
    Secret,
}

/// One change, as the log names it.
#[derive(PartialEq, Eq, Debug)]
struct Entry {
    action: &'static str,
    subject: String,
    details: String,
}

impl Shared {
    /// Returns `None` if the request does not concern the log. `client` returns the name in the
    /// client's certificate, and its address.
    pub(super) fn note(
        &self,
        request: &ClientRequest,
        rights: &Rights,
        client: impl FnOnce() -> (String, IpAddr),
    ) -> Option<Box<Noted>> {
        self.audit.note(request, rights, client, |id| {
            let name = self.receiver().and_then(|node| node.keyspace_name(id));
            name.unwrap_or_else(|| format!("#{}", id.0))
        })
    }
}

impl Audit {
    /// `name` names a keyspace.
    fn note(
        &self,
        request: &ClientRequest,
        rights: &Rights,
        client: impl FnOnce() -> (String, IpAddr),
        name: impl Fn(KeyspaceId) -> String,
    ) -> Option<Box<Noted>> {
        let (entries, record) = match request {
            ClientRequest::Operate(operation) | ClientRequest::OperateAt(operation, _) => {
                if operation.keyspace != KeyspaceId::SYSTEM {
                    return None;
                }
                let (entries, record) = self.of_record(operation, rights)?;
                (entries, Some(record))
            }
            request => (vec![of_request(request, &name)?], None),
        };
        let (by, address) = client();
        let noted = Box::new(Noted {
            by: format!("certificate:{}", short(&by)),
            address: address.to_canonical(),
            entries,
            record,
        });
        noted.log_attempt(None);
        Some(noted)
    }

    /// Logs a request with its reply.
    #[expect(clippy::boxed_local, reason = "it waits for its reply in a box")]
    pub(super) fn answer(&self, mut noted: Box<Noted>, body: &ReplyBody) {
        let outcome = match body {
            ReplyBody::Outcome(outcome) | ReplyBody::Receipted(outcome, _) => outcome,
            ReplyBody::Admission(admission) => {
                return noted.log(Status::Ok, &format!("it is node {}", admission.node));
            }
            _ => return noted.log(Status::Ok, ""),
        };
        if let Some(Record::Tokens(written)) = &noted.record {
            self.remember(outcome, written.as_ref());
        }
        let is_record = noted.record.is_some();
        match outcome.status {
            // Nothing has changed, and the client tries again automatically.
            Status::StaleEpoch | Status::Redraw => noted.dismiss(outcome.status),
            Status::PreconditionFailed if is_record => noted.dismiss(outcome.status),
            status if is_record => noted.log(status, ""),
            status => noted.log(status, &outcome.message),
        }
    }

    fn remember(&self, outcome: &Outcome, written: Option<&Bytes>) {
        let value = match (&outcome.content, written) {
            (_, Some(written)) if outcome.status == Status::Ok => written,
            (Some(Content::Value(value, _)), _) => value,
            _ => return,
        };
        let mut known = self.tokens.borrow_mut();
        if known.as_ref().is_none_or(|it| it.0 < outcome.version) {
            // The value may share the memory of a whole frame.
            *known = Some((outcome.version, Bytes::copy_from_slice(value)));
        }
    }

    fn of_record(&self, operation: &Operation, rights: &Rights) -> Option<(Vec<Entry>, Record)> {
        let key = operation.key.as_bytes();
        let Action::Write {
            conditions,
            mutation,
        } = &operation.action
        else {
            return (key == system::TOKENS).then(|| (Vec::new(), Record::Tokens(None)));
        };
        let whole = |action| vec![Entry::new(action, "", "")];
        match (key, mutation) {
            // Other clients are refused, and get one line however many tokens they have made up.
            (system::TOKENS, Mutation::Put { value, .. }) if rights.are_all() => {
                let known = self.tokens.borrow();
                let old = conditions.iter().find_map(|it| match (it, &*known) {
                    (Condition::Absent, _) => Some(Tokens::default()),
                    (Condition::Version(version), Some((known, old))) if version == known => {
                        Tokens::from_bytes(old).ok()
                    }
                    _ => None,
                });
                let entries = match Tokens::from_bytes(value) {
                    Ok(new) => of_tokens(old.as_ref(), &new, operation),
                    Err(_) => whole("tokens.write"),
                };
                Some((entries, Record::Tokens(Some(value.clone()))))
            }
            (system::TOKENS, _) => Some((whole("tokens.write"), Record::Secret)),
            (system::S3_SEED, _) => Some((whole("s3-seed.write"), Record::Secret)),
            (system::Schedules::KEY, Mutation::Put { value, .. }) => {
                let all = system::Schedules::from_bytes(value);
                // Nodes write the record too, to take turns.
                let target = all.changed?;
                let action = all
                    .by_target
                    .get(&target)
                    .map_or("backup.unschedule", |_| "backup.schedule");
                Some((vec![Entry::new(action, target, "")], Record::Secret))
            }
            (system::ISSUER, _) => Some((whole("issuer.write"), Record::Secret)),
            (system::INVITATIONS, _) => Some((whole("invitations.write"), Record::Secret)),
            _ => None,
        }
    }
}

impl Noted {
    /// Logs that the request has arrived, or with a status that it had no effect.
    fn log_attempt(&self, status: Option<Status>) {
        let message = status.map_or("a change is requested", |_| "an attempt had no effect");
        for entry in &self.entries {
            tracing::info!(
                target: "dunlin::audit::attempt",
                action = entry.action,
                subject = shown(&entry.subject),
                details = shown(&entry.details),
                by = self.by,
                address = %self.address,
                interface = "quic",
                code = status.map(Status::code),
                "{message}"
            );
        }
    }

    fn dismiss(&mut self, status: Status) {
        self.log_attempt(Some(status));
        self.entries.clear();
    }

    fn log(&mut self, status: Status, answer: &str) {
        let message = match status {
            Status::Ok => "a change is done",
            status if status.is_indefinite() => "a change may have been made",
            _ => "a change was refused",
        };
        for entry in self.entries.drain(..) {
            tracing::info!(
                target: "dunlin::audit",
                action = entry.action,
                subject = shown(&entry.subject),
                details = shown(&entry.details),
                by = self.by,
                address = %self.address,
                interface = "quic",
                code = status.code(),
                answer = shown(answer),
                "{message}"
            );
        }
    }
}

impl Drop for Noted {
    fn drop(&mut self) {
        self.log(Status::OutcomeUnknown, "the client did not get the answer");
    }
}

impl Entry {
    fn new(action: &'static str, subject: impl ToString, details: impl ToString) -> Self {
        Self {
            action,
            subject: subject.to_string(),
            details: details.to_string(),
        }
    }
}

/// Compares the tokens before and after a write. Without the old ones, it lists the new ones.
fn of_tokens(old: Option<&Tokens>, new: &Tokens, operation: &Operation) -> Vec<Entry> {
    let Some(old) = old else {
        let names: Vec<_> = new.0.keys().map(String::as_str).collect();
        let details = format!("tokens={}", names.join(","));
        return vec![Entry::new("tokens.write", "", details)];
    };
    let create = |(name, token): (&String, &Token)| {
        let rights = token.rights.iter();
        let rights = rights.map(|(keyspace, right)| format!("{right}={keyspace}"));
        let end = token.ends_at.is_some();
        let end = end.then(|| format!("ends_at_millis={}", token.ends_at.0));
        Entry::new("token.create", name, words(rights.chain(end)))
    };
    let created = new.0.iter().filter(|it| old.0.get(it.0) != Some(it.1));
    let mut entries: Vec<_> = created.map(create).collect();
    for (name, token) in old.0.iter().filter(|it| !new.0.contains_key(it.0)) {
        // Creating a token also clears those that have ended.
        let action = if token.has_ended(operation.op_id.wall()) {
            "token.clear"
        } else {
            "token.revoke"
        };
        entries.push(Entry::new(action, name, ""));
    }
    entries
}

fn of_request(request: &ClientRequest, name: &dyn Fn(KeyspaceId) -> String) -> Option<Entry> {
    Some(match request {
        ClientRequest::Change { change, .. } => {
            of_change(change, &ExtendedSettings::default(), name)
        }
        ClientRequest::ChangeRegions {
            change, regions, ..
        } => of_change(change, &regions.clone().into(), name),
        ClientRequest::ConfigureKeyspace(change, extended, _) => of_change(change, extended, name),
        ClientRequest::EditKeyspace(id, edit, _) => match edit {
            KeyspaceEdit::Rename(to) => {
                Entry::new("keyspace.rename", name(*id), format!("to={to}"))
            }
            KeyspaceEdit::LeaveRegion(region) => Entry::new(
                "keyspace.alter",
                name(*id),
                format!("leave_region={region}"),
            ),
            KeyspaceEdit::Hold(_, keyspaces) => Entry::new(
                "transactions.hold",
                "",
                format!("keyspaces={}", keyspaces.len()),
            ),
            KeyspaceEdit::KeepDeleted(millis) => {
                let details = format!("keep_deleted_millis={millis}");
                Entry::new("keyspace.alter", name(*id), details)
            }
            _ => Entry::new("keyspace.alter", name(*id), ""),
        },
        ClientRequest::Join(joining) if joining.address.is_empty() => {
            Entry::new("invitation.use", "", "")
        }
        ClientRequest::Join(joining) => Entry::new("invitation.use", &joining.address, ""),
        ClientRequest::ChangeSetting(change, _) => match &change.value {
            Some(value) => {
                let detail = format!("force={} value={value}", change.is_forced);
                Entry::new("cluster.set", change.setting.name(), detail)
            }
            None => Entry::new("cluster.unset", change.setting.name(), ""),
        },
        ClientRequest::SetAutoRemove(millis, _) => {
            Entry::new("auto-remove.set", "", format!("after_millis={millis}"))
        }
        ClientRequest::ChangeRegion(RegionChange::FailOver { region, to, .. }, _) => {
            Entry::new("region.failover", region, format!("to={to}"))
        }
        ClientRequest::ChangeRegion(RegionChange::Restore { region, .. }, _) => {
            Entry::new("region.restore", region, "")
        }
        ClientRequest::AcceptClock => Entry::new("clock.accept", "", ""),
        ClientRequest::LearnTopology(_) => Entry::new("topology.learn", "", ""),
        ClientRequest::Drain(true) => Entry::new("member.drain", "", ""),
        ClientRequest::Drain(false) => Entry::new("member.undrain", "", ""),
        ClientRequest::Upgrade(Upgrade::Lock(version)) => Entry::new("upgrade.lock", version, ""),
        ClientRequest::Upgrade(Upgrade::Finish { version, .. }) => {
            Entry::new("upgrade.finish", version, "")
        }
        _ => return None,
    })
}

fn of_change(
    change: &Change,
    extended: &ExtendedSettings,
    name: &dyn Fn(KeyspaceId) -> String,
) -> Entry {
    let ids = |nodes: &[NodeId]| words(nodes.iter().map(NodeId::to_string));
    match change {
        Change::Join(member) => Entry::new("member.join", &member.address, place(member)),
        Change::Leave(node) => Entry::new("member.leave", node, ""),
        Change::Replace { gone, by } => Entry::new("member.replace", gone, place(by)),
        Change::Set { node, to } => Entry::new("member.set", node, member_change(to)),
        Change::Recover { gone, .. } => Entry::new("member.recover", ids(gone), ""),
        Change::Settle(nodes) => Entry::new("member.settle", ids(nodes), ""),
        Change::Copied { node, .. } | Change::Renew { node, .. } => {
            Entry::new("member.report", node, "")
        }
        Change::CreateKeyspace { name, settings } => {
            Entry::new("keyspace.create", name, keyspace(settings, extended))
        }
        Change::AlterKeyspace {
            keyspace: id,
            settings,
        } => Entry::new("keyspace.alter", name(*id), keyspace(settings, extended)),
        Change::DropKeyspace(id) => Entry::new("keyspace.drop", name(*id), ""),
    }
}

fn place(member: &Member) -> String {
    let named = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    member_change(&MemberChange {
        address: named(&member.address),
        region: named(&member.region),
        zone: named(&member.zone),
        host: named(&member.host),
        weight: Some(member.weight),
    })
}

fn member_change(to: &MemberChange) -> String {
    let weight = to.weight.map(|weight| weight.to_string());
    let fields = [
        ("address", &to.address),
        ("region", &to.region),
        ("zone", &to.zone),
        ("host", &to.host),
        ("weight", &weight),
    ];
    let field = |(name, value): &(&str, &Option<String>)| {
        value.as_ref().map(|value| format!("{name}={value}"))
    };
    words(fields.iter().filter_map(field))
}

/// Names the settings of a keyspace as `/v1/keyspaces` does.
fn keyspace(settings: &[Setting], extended: &ExtendedSettings) -> String {
    let ExtendedSettings {
        regions, levels, ..
    } = extended;
    let settings = settings.iter().map(|setting| match setting {
        Setting::Replicas(count) => format!("replicas={count}"),
        Setting::ReadLevel(level) => {
            format!("read_level={}", levels.read.unwrap_or((*level).into()))
        }
        Setting::WriteLevel(level) => {
            format!("write_level={}", levels.write.unwrap_or((*level).into()))
        }
        Setting::Ttl(millis) => format!("ttl_millis={millis}"),
        Setting::MaxValueLen(bytes) => format!("max_value_bytes={bytes}"),
        Setting::PartitionBy(prefix) => {
            let (delimiter, depth) = (prefix.delimiter(), prefix.depth());
            format!("partition_by={delimiter} partition_depth={depth}")
        }
        Setting::MaxRequests(count) => format!("max_requests={count}"),
        Setting::MaxKeys(count) => format!("max_keys={count}"),
        Setting::MaxBytes(bytes) => format!("max_bytes={bytes}"),
    });
    let placed = regions.regions.iter().flatten();
    let placed = placed.map(|(region, count)| format!("regions.{region}={count}"));
    let serial = regions.serial.iter().map(|it| format!("serial={it}"));
    let kept = extended
        .keep_deleted_millis
        .map(|it| format!("keep_deleted_millis={it}"));
    let survive = regions.survives_region.then(|| "survive=region".to_owned());
    words(
        settings
            .chain(placed)
            .chain(serial)
            .chain(survive)
            .chain(extended.is_merging.then(|| "merging=true".to_owned()))
            .chain(kept),
    )
}

/// Joins words by spaces. A client may send far more than an entry can show.
fn words(words: impl Iterator<Item = String>) -> String {
    words.take(MAX_CHARS).collect::<Vec<_>>().join(" ")
}

fn shown(text: &str) -> Option<String> {
    Some(short(text)).filter(|text| !text.is_empty())
}

/// Returns the beginning of a text that a client may have made long.
fn short(text: &str) -> String {
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
