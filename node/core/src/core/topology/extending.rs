//! Carries the extension of a topology over to the next one (docs/protocol.md 2.4).

use bytes::Bytes;
use dunlin_membership::{ChangeError, MAX_TOPOLOGY_BYTES, Placement, check_size, encode_extended};
use dunlin_membership::{KeyspaceError, rename_keyspace};
use dunlin_protocol::phrase::STOP_NODE;
use dunlin_protocol::{Cell, Change, ExtendedSettings, Hold, KeyspaceId, Millis, OpId, Times};
use dunlin_protocol::{Epoch, Extended, Extension, Outcome, Status, Topology, Version};

/// Returns the extension of the node's own topology. A node that does not know it decides nothing.
pub(super) fn own_extension(placement: &Placement) -> Result<&Extension, Outcome> {
    let why = || {
        format!(
            "this new node has not got the topology from another member yet: try again, {STOP_NODE}. If all other members are lost, restore a backup"
        )
    };
    let extension = placement.extension();
    extension.ok_or_else(|| Outcome::because(Status::NotReady, why()))
}

/// Returns what follows `present`, or `None` if nothing changes. `next` is what a change has made
/// of the topology, and `raise` the version that the cluster shall have at least.
pub(super) fn extend(
    present: &Extended,
    next: Option<Topology>,
    raise: Option<Version>,
) -> Option<Extended> {
    let raise = raise.filter(|version| *version > present.extension.version);
    let mut next = present
        .extension
        .extend(next.or_else(|| raise.map(|_| in_next_epoch(&present.topology)))?);
    next.extension.version = raise.unwrap_or(next.extension.version);
    Some(next)
}

/// Returns what a rename makes of `present`, or `None` if nothing changes.
pub(super) fn rename(
    present: &Extended,
    keyspace: KeyspaceId,
    name: &str,
) -> Result<Option<Extended>, ChangeError> {
    let renamed = rename_keyspace(&present.topology, keyspace, name)?;
    let mut next = extend(present, renamed, None);
    if let Some(next) = &mut next {
        next.extension.renamed.insert(keyspace, next.topology.epoch);
    }
    Ok(next)
}

/// X10: begins a hold, or ends it if there are no keyspaces. Returns `None` if nothing changes.
pub(super) fn hold(
    present: &Extended,
    id: OpId,
    keyspaces: &[KeyspaceId],
    now: Millis,
) -> Result<Option<Extended>, Outcome> {
    let (held, begins) = (present.extension.hold.as_ref(), !keyspaces.is_empty());
    if begins == held.is_some_and(|it| it.id == id) {
        return Ok(None);
    }
    if begins && held.is_some_and(|it| it.is_active(now)) {
        let why = "another backup holds transactions: try again in 30 seconds";
        return Err(Outcome::because(Status::PreconditionFailed, why));
    }
    let mut next = present.extension.extend(in_next_epoch(&present.topology));
    let since = next.topology.epoch;
    let known = keyspaces
        .iter()
        .filter_map(|it| present.topology.keyspace(*it));
    for place in
        std::collections::BTreeSet::from_iter(known.clone().map(|it| usize::from(it.assignment)))
    {
        for replicas in &mut next.topology.assignments[place].partitions {
            replicas.number = since;
        }
    }
    let until = now + Hold::LASTS + Times::default().max_clock_skew;
    next.extension.hold = begins.then(|| Hold {
        id,
        keyspaces: known.map(|it| it.id).collect(),
        since,
        until,
    });
    Ok(Some(next))
}

/// Adds the settings that live in the extension to `next`, which is what `change` made of
/// `present`. Returns `None` if nothing changes.
pub(super) fn configure(
    present: &Extended,
    next: Option<Extended>,
    change: &Change,
    extended: &ExtendedSettings,
) -> Result<Option<Extended>, ChangeError> {
    let Extended {
        topology,
        extension,
    } = next.as_ref().unwrap_or(present);
    let (keyspace, settings) = match change {
        Change::CreateKeyspace { name, settings } => (topology.keyspace_named(name), settings),
        Change::AlterKeyspace { keyspace, settings } => (topology.keyspace(*keyspace), settings),
        _ => return Ok(next),
    };
    let keyspace = keyspace.expect("the change has succeeded");
    let id = keyspace.id;
    let before = extension.levels.get(&id).copied().unwrap_or_default();
    if let Change::CreateKeyspace { name, .. } = change
        && present.topology.keyspace(id).is_some()
        && (extended.levels != before || extended.is_merging != extension.merging.contains(&id))
    {
        return Err(KeyspaceError::Taken(name.clone()).into());
    }
    let mut extension = extension.clone();
    if extended.is_merging && extension.merging.insert(id) {
        if present.topology.keyspace(id).is_some() {
            return Err(KeyspaceError::MergingFixed(keyspace.name.clone()).into());
        }
        if !topology.is_serial_off(id) || keyspace.partition_by != Some(Cell::partition_by()) {
            return Err(KeyspaceError::MergingImplies.into());
        }
    }
    let levels = extended.levels_after(settings, before);
    if levels != before {
        extension.levels.insert(id, levels);
    }
    if let Some(millis) = extended.keep_deleted_millis {
        extension.keep_deleted.insert(id, millis);
        extension.keep_deleted.retain(|_, millis| *millis > 0);
    }
    let topology = match next {
        Some(next) => next.topology,
        None if extension == present.extension => return Ok(None),
        None => in_next_epoch(&present.topology),
    };
    Ok(Some(Extended {
        topology,
        extension,
    }))
}

/// Dates the keyspaces that have no creation time yet.
pub(super) fn note_creations(next: &mut Extended, now: Millis) {
    if next.extension.version >= Version::FRONT_ENDS {
        for keyspace in next.topology.live_keyspaces() {
            next.extension.created.entry(keyspace.id).or_insert(now);
        }
    }
}

pub(super) fn in_next_epoch(topology: &Topology) -> Topology {
    Topology {
        epoch: Epoch(topology.epoch.0 + 1),
        ..topology.clone()
    }
}

const _: () = assert!(MAX_TOPOLOGY_BYTES <= dunlin_storage::MAX_VALUE_LEN);

/// Encodes what follows `present`. Refuses what no node would store or decode.
pub(super) fn encode(present: &Topology, next: &Extended) -> Result<Bytes, Outcome> {
    if let Err(error) = next.validate() {
        return Err(Outcome::because(
            Status::PreconditionFailed,
            error.to_string(),
        ));
    }
    let encoded = encode_extended(&next.topology, &next.extension);
    check_size(present, next, encoded.len())
        .map_err(|error| Outcome::because(error.status(), error.to_string()))?;
    Ok(encoded)
}
