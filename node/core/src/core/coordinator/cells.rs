//! Admits only fields and members to a merging keyspace (docs/protocol.md 2.14).

use dunlin_protocol::{
    Action, Cell, CollectionKind, Key, Keyspace, KeyspaceId, Mutation, Operation, Outcome, Status,
    WHOLE_LEN,
};

use super::Context;

#[inline]
pub(super) fn is_merging(keyspace: KeyspaceId, cx: &Context<'_>) -> bool {
    cx.placement
        .extension()
        .is_some_and(|it| it.merging.contains(&keyspace))
}

/// Checks a plain operation in a merging keyspace.
pub(super) fn check_operation(keyspace: &Keyspace, operation: &Operation) -> Result<(), Outcome> {
    let len = match &operation.action {
        _ if operation.keyspace.is_chunks() => usize::MAX,
        Action::Write { mutation, .. } => match mutation {
            Mutation::Put { value, .. } => value.len(),
            Mutation::PutChunked { .. } => usize::MAX,
            Mutation::Delete | Mutation::Edit { .. } => 0,
        },
        Action::Read { value: true }
            if !operation.key.as_bytes().ends_with(Key::PROBE.as_bytes()) =>
        {
            0
        }
        // Clients read such keys to learn the time, or the health of a node.
        _ => return Ok(()),
    };
    check(keyspace, &operation.key, len)
}

/// Checks a key, and the length of its new value.
pub(super) fn check(keyspace: &Keyspace, key: &Key, len: usize) -> Result<(), Outcome> {
    let (status, why) = match Cell::parse(key.as_bytes()) {
        _ if len > WHOLE_LEN => (
            Status::ValueTooLarge,
            "a field has at most 256 KiB, whatever the settings: store larger values in another keyspace, and refer to them",
        ),
        None => (
            Status::InvalidArgument,
            "it holds only maps and sets, with non-empty names and fields: use those, or keys of the form `NAME/map/FIELD` or `NAME/set/MEMBER`",
        ),
        Some(cell) if cell.kind == CollectionKind::Set && len > 0 => (
            Status::InvalidArgument,
            "the members of a set have no value: use a map",
        ),
        Some(_) => return Ok(()),
    };
    Err(Outcome::because(
        status,
        format!(
            "`{}` {} {why}",
            keyspace.name,
            dunlin_protocol::phrase::IS_MERGING
        ),
    ))
}
