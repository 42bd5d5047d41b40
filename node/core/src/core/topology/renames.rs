//! Frees the former name of a keyspace once no quorum can be unaware of the rename
//! (docs/protocol.md 2.4).

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{Canary, Change, Epoch, Extended, Extension, FormerName, KeyspaceId};
use dunlin_protocol::{Millis, NodeId, NodeList, Outcome, Status, Times, Topology, Version};

use super::Task;
use crate::core::context::Context;

/// How long a former name is remembered at least. The longest lease of a lock is a day.
const REMEMBERED: Duration = Duration::from_secs(25 * 3_600);

/// A keyspace, and an epoch in which it was renamed.
pub(super) type Rename = (KeyspaceId, Epoch);

/// Returns the renames that reserve a name.
pub(super) fn reserving(extension: &Extension) -> impl Iterator<Item = (&str, Rename)> {
    let names = extension.former_names.iter();
    names.filter_map(|it| Some((&*it.name, (it.keyspace, it.reserved_since?))))
}

/// Returns the nodes that a rename waits for, by the epochs that this node has heard.
pub(super) fn awaited(topology: &Topology, rename: Rename, cx: &Context<'_>) -> BTreeSet<NodeId> {
    unaware(topology, rename.0, |node| {
        cx.peers.has_epoch(node, rename.1)
    })
}

/// Returns the nodes that it still waits for once all working ones have heard of it.
fn missed(topology: &Topology, rename: Rename, cx: &Context<'_>) -> BTreeSet<NodeId> {
    let knows = |node| cx.peers.is_working(node) || cx.peers.has_epoch(node, rename.1);
    unaware(topology, rename.0, knows)
}

fn unaware(
    topology: &Topology,
    id: KeyspaceId,
    knows: impl Fn(NodeId) -> bool,
) -> BTreeSet<NodeId> {
    let keyspace = topology.keyspaces.iter().find(|it| it.id == id);
    let nodes = keyspace.map(|it| topology.unaware_quorums(it, |node, _| knows(node)));
    nodes
        .filter(|_| !Canary::RenameHasNoFence.is_planted())
        .unwrap_or_default()
}

fn explain(topology: &Topology, id: KeyspaceId, nodes: &BTreeSet<NodeId>) -> String {
    let keyspace = topology.keyspaces.iter().find(|it| it.id == id);
    let name = keyspace.map_or("", |it| &it.name);
    let state = format!("a keyspace was renamed to `{name}`, and its former name is not free yet");
    if nodes.is_empty() {
        state
    } else {
        format!(
            "{state}, because {} could still answer under it. The rename ends automatically: start \
             or reconnect what is down, or remove permanently lost nodes with `dunlin recover`",
            NodeList(nodes)
        )
    }
}

/// Returns the answer to a rename that is decided, or `None` if it is worth waiting longer.
pub(super) fn outcome_for(rename: Rename, is_late: bool, cx: &Context<'_>) -> Option<Outcome> {
    let topology = cx.placement.topology();
    let Some(extension) = cx
        .placement
        .extension()
        .filter(|_| topology.epoch >= rename.1)
    else {
        let message = "the keyspace is being renamed, and its former name is not free yet";
        return is_late.then(|| Outcome::because(Status::Timeout, message));
    };
    let mut nodes = awaited(topology, rename, cx);
    let is_free = if extension.version >= Version::FORMER_NAMES {
        reserving(extension).all(|(_, (id, _))| id != rename.0)
    } else {
        nodes.is_empty()
    };
    if is_free {
        return Some(Outcome::because(Status::Ok, "the keyspace is renamed"));
    }
    if !is_late {
        nodes = missed(topology, rename, cx);
    }
    (is_late || !nodes.is_empty())
        .then(|| Outcome::because(Status::Timeout, explain(topology, rename.0, &nodes)))
}

/// Returns the refusal of a task that gives a keyspace a name which is not free yet.
pub(super) fn refuse_name(task: &Task, whole: &Extended, cx: &mut Context<'_>) -> Option<Outcome> {
    let (name, own) = match task {
        Task::Change(Change::CreateKeyspace { name, .. }, _) => (name, None),
        Task::Rename(id, name) => (name, Some(*id)),
        _ => return None,
    };
    let (topology, extension) = (&whole.topology, &whole.extension);
    if topology.keyspaces.iter().any(|it| it.name == *name) {
        return None;
    }
    let is_other = |rename: &Rename| Some(rename.0) != own;
    let rename = if extension.version >= Version::FORMER_NAMES {
        reserving(extension)
            .find(|it| it.0 == name && is_other(&it.1))?
            .1
    } else {
        // Version 2 records no former names, so any renamed keyspace may have had this one.
        let renamed = extension.renamed.iter().map(|(id, epoch)| (*id, *epoch));
        let mut others = renamed.filter(is_other);
        others.find(|rename| !awaited(topology, *rename, cx).is_empty())?
    };
    for node in awaited(topology, rename, cx) {
        cx.tell(node, &PeerRequest::Ping);
    }
    let nodes = missed(topology, rename, cx);
    // Clients retry after `NOT_READY`.
    let status = if nodes.is_empty() {
        Status::NotReady
    } else {
        Status::PreconditionFailed
    };
    let why = explain(topology, rename.0, &nodes);
    Some(Outcome::because(
        status,
        format!("`{name}` cannot be given to a keyspace now: {why}"),
    ))
}

/// Records the names that keyspaces lose in `next`, and forgets those that no longer matter.
pub(super) fn record(present: &Topology, mut next: Extended, now: Millis) -> Extended {
    if next.extension.version < Version::FORMER_NAMES || Canary::RenameHasNoFence.is_planted() {
        return next;
    }
    let (topology, names) = (&next.topology, &mut next.extension.former_names);
    let later = |id| {
        let at = topology.keyspaces.binary_search_by_key(&id, |it| it.id);
        Some(&topology.keyspaces[at.ok()?])
    };
    let oldest_id = now.minus(Times::default().op_lifetime);
    names.retain(|it| match later(it.keyspace) {
        Some(keyspace) => keyspace.name != it.name && it.may_cover(now.minus(REMEMBERED)),
        None => it.may_cover(oldest_id),
    });
    for keyspace in &present.keyspaces {
        match later(keyspace.id) {
            Some(later) if later.name == keyspace.name => {}
            // A keyspace is left out only when its drop has had the same fence.
            later => names.push(FormerName::of(keyspace, later.map(|_| topology.epoch), now)),
        }
    }
    next
}

/// Returns the topology in which these renames reserve no name, or `None` if nothing changes.
pub(super) fn free_names(present: &Extended, fenced: &[Rename], now: Millis) -> Option<Extended> {
    let mut next = present.clone();
    next.topology.epoch.0 += 1;
    for name in &mut next.extension.former_names {
        if let Some(epoch) = name.reserved_since
            && fenced.contains(&(name.keyspace, epoch))
        {
            (name.reserved_since, name.until) = (None, name.until.max(now));
        }
    }
    (next.extension != present.extension).then_some(next)
}
