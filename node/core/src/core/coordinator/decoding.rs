//! [`Request`]: an operation with one consistency, whichever wire version carried it.

use dunlin_membership::Placement;
use dunlin_protocol::message::ScanRequest;
use dunlin_protocol::transaction::Step;
use dunlin_protocol::{
    Action, Condition, Consistency, KeyspaceId, Level, Mutation, Operation, RequestOptions, Stamp,
    Task, Terms, Tick, Version,
};

/// An operation as the coordinator runs it.
pub(crate) struct Request {
    /// Its `level` is only what the wire said. The coordinator uses `options`.
    pub(crate) operation: Operation,
    pub(crate) task: Task,
    pub(crate) options: RequestOptions,
    /// The watermark `fresh` of this node's replica when the request arrived.
    pub(crate) fresh: Option<Tick>,
    /// Whether it is a write that its client cannot retry, because it came without an id.
    pub(crate) lacks_id: bool,
    /// Whether it came with a UUID, whose time comes from the application's clock.
    pub(crate) has_uuid: bool,
    /// The version of a field that a delete removes. Later versions stay (docs/protocol.md 2.14).
    pub(crate) removes: Option<Stamp>,
}

impl Request {
    pub(crate) fn decode(
        mut operation: Operation,
        terms: Option<Terms>,
        placement: &Placement,
    ) -> Self {
        let removes = take_removed(&mut operation, placement);
        let task = Task::of(&operation.key, &operation.action);
        if let Task::Step(_) = task {
            operation.action = Step::action();
        }
        let Operation {
            keyspace, level, ..
        } = operation;
        let mut options = decode(keyspace, &operation.action, level, terms, placement);
        // The client may know of a default that this node has yet to learn.
        options.is_default |= level.is_none() && operation.epoch > placement.epoch();
        Self {
            lacks_id: operation.op_id.is_zero()
                && operation.action.is_write()
                && !keyspace.is_chunks(),
            has_uuid: operation.is_foreign && operation.op_id.is_uuid(),
            removes,
            options,
            operation,
            fresh: None,
            task,
        }
    }
}

/// Takes the version out of a delete in a merging keyspace. It travels as a condition that is
/// listed twice, which older nodes refuse.
fn take_removed(operation: &mut Operation, placement: &Placement) -> Option<Stamp> {
    if let Action::Write {
        conditions,
        mutation: Mutation::Delete,
    } = &mut operation.action
        && let [Condition::Version(version), Condition::Version(again)] = conditions[..]
        && version == again
        && let Some(extension) = placement.extension()
        && extension.version >= Version::PLAIN_WRITES
        && extension.merging.contains(&operation.keyspace)
    {
        conditions.clear();
        return Some(version);
    }
    None
}

pub(super) fn decode_scan(
    scan: &ScanRequest,
    consistency: Option<Consistency>,
    placement: &Placement,
) -> RequestOptions {
    let terms = consistency.map(|it| Terms::of(Some(it)));
    let read = Action::Read { value: true };
    decode(scan.keyspace, &read, scan.level, terms, placement)
}

fn decode(
    keyspace: KeyspaceId,
    action: &Action,
    level: Option<Level>,
    terms: Option<Terms>,
    placement: &Placement,
) -> RequestOptions {
    let named = terms.and_then(|it| it.consistency);
    let topology = placement.topology();
    let levels = placement
        .extension()
        .and_then(|it| it.levels.get(&keyspace));
    // A consistency without a level is the keyspace's default, as far as the client knows it.
    let chosen = named.filter(|_| level.is_some() || levels.is_none());
    let mut options = match chosen.or(level.map(Consistency::from)) {
        Some(consistency) => RequestOptions::at(consistency),
        None => {
            RequestOptions::by_default(match levels.and_then(|it| action.regional_default(*it)) {
                Some(default) if named == Some(default) => default,
                // A client that is unaware of the default sends no session, and may be anywhere.
                Some(Consistency::Session) if !action.is_write() => {
                    if topology.is_serial_off(keyspace) {
                        Consistency::EachQuorum
                    } else {
                        Level::Quorum.into()
                    }
                }
                Some(default) => default.in_any_region(),
                None => {
                    // Admission refuses an unknown keyspace.
                    let known = topology.keyspace(keyspace);
                    known
                        .map_or(Level::Quorum, |it| action.default_level(it))
                        .into()
                }
            })
        }
    };
    if let Some(terms) = terms {
        options.session_version = terms.version;
        options.acknowledged_by = terms.acknowledged_by;
        options.names_regions = true;
    }
    options
}
