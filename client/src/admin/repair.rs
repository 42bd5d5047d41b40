//! Shows how far catch-up is, and waits for it (docs/operations.md, "A node that was away").

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_protocol::message::{ClientRequest, RecoveryStatus, RepairStatus, ReplyBody, Unit};
use dunlin_protocol::{
    Epoch, Extension, Key, Keyspace, KeyspaceId, NodeId, Status, Topology, Version,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::error::Error;
use crate::task::boxed;

/// Delay before the replicas are asked again.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A replica that has not answered for this long is away.
const AWAY_AFTER: Duration = Duration::from_secs(5);

/// Chunks cannot be repaired if a node has got none of them for this long.
const STUCK_AFTER: Duration = Duration::from_secs(15);

/// How far [`Client::await_repair`] is.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RepairProgress {
    /// The names of the keyspaces that are waited for.
    pub keyspaces: Vec<String>,
    /// The nodes that hold a part of them.
    pub nodes: BTreeSet<NodeId>,
    /// Those that may still lack a write.
    pub waiting: BTreeSet<NodeId>,
    /// The time since the wait began.
    pub elapsed: Duration,
}

impl Client {
    /// Asks a node how far it is with catch-up and collection. If its binary or the cluster's
    /// version has neither, [`is_on`](RepairStatus::is_on) is false.
    ///
    /// # Errors
    /// Fails if the node does not answer in time.
    pub async fn repair_status_of(
        &self,
        node: NodeId,
        timeout: Duration,
    ) -> Result<RepairStatus, Error> {
        Ok(self.ask_repair(node, timeout).await?.0)
    }

    /// Asks a node what bears on a recovery, with the undecided keys after this one. Returns `None`
    /// if the node runs an older release.
    ///
    /// # Errors
    /// Fails if the node does not answer in time.
    #[doc(hidden)]
    pub async fn recovery_status_of(
        &self,
        node: NodeId,
        after: Option<(Unit, Key)>,
        timeout: Duration,
    ) -> Result<Option<RecoveryStatus>, Error> {
        let request = ClientRequest::Recovery(after);
        match self.core.ask(&request, vec![node], timeout).await?.body {
            ReplyBody::Recovery(status) => Ok(Some(*status)),
            ReplyBody::Outcome(it) if it.status == Status::VersionMismatch => Ok(None),
            other => Err(Error::of_reply(other, "the answer has no status")),
        }
    }

    /// Waits until every write that was acknowledged before this call is on all its replicas, in
    /// one keyspace or in all. The nodes catch up automatically, so it is safe to stop waiting.
    ///
    /// # Errors
    /// Fails with [`Status::Unavailable`] and the name of a replica that is away, with
    /// [`Status::ReadTimeout`] after `limit`, and with [`Status::PreconditionFailed`] if the
    /// cluster's version has no catch-up. Fails with [`Status::Corruption`] if a node lacks chunks
    /// of large values that no replica sends.
    pub async fn await_repair(
        &self,
        keyspace: Option<&str>,
        limit: Option<Duration>,
        mut report: impl FnMut(&RepairProgress),
    ) -> Result<RepairProgress, Error> {
        let start = Instant::now();
        let timeout = limit.map_or(AWAY_AFTER, |limit| limit.min(AWAY_AFTER));
        let mut topology = self.topology_with(keyspace.as_slice()).await?;
        let keyspaces = chosen(&topology, keyspace)?;
        let mut left = holders(&topology, &keyspaces);
        let mut progress = RepairProgress {
            keyspaces: keyspaces.iter().map(|it| it.name.clone()).collect(),
            nodes: left.keys().copied().collect(),
            waiting: BTreeSet::new(),
            elapsed: Duration::ZERO,
        };
        // How many chunks each node lacks, and since when.
        let mut lacking = BTreeMap::new();
        loop {
            // A node measures its lag later than this, so the comparison errs on the safe side.
            let sent = start.elapsed();
            let mut asked = JoinSet::new();
            for node in left.keys().copied() {
                let client = self.clone();
                asked.spawn(boxed(async move {
                    (node, client.ask_repair(node, timeout).await)
                }));
            }
            let mut answers = asked.join_all().await;
            answers.sort_by_key(|(node, _)| *node);
            let newest = self.refresh_topology().await?;
            if newest.epoch > topology.epoch {
                // A node that was done may have got more partitions.
                topology = newest;
                left = holders(&topology, &keyspaces);
                progress.nodes = left.keys().copied().collect();
                answers.clear();
            }
            // A node that does not answer explains more than the lag of the others.
            answers.sort_by_key(|(_, answer)| answer.is_ok());
            for (node, answer) in answers {
                let (status, epoch) = answer.map_err(|error| away(node, &error))?;
                if epoch.is_some_and(|epoch| epoch < topology.epoch) {
                    continue;
                }
                let wanted = left.entry(node).or_default();
                cross_off(node, &status, sent, wanted)?;
                let count: u64 = wanted.iter().map(|it| status.missing_chunks(*it)).sum();
                let (known, since) = lacking.entry(node).or_insert((count, sent));
                if *known != count {
                    (*known, *since) = (count, sent);
                } else if count > 0 && sent > *since + STUCK_AFTER {
                    let why = format!(
                        "on node {node}, {count} of the chunks of large values are damaged or missing, and their repair makes no progress: `dunlin status` says what to do"
                    );
                    return Err(Error::refused(Status::Corruption, why));
                }
            }
            left.retain(|_, wanted| !wanted.is_empty());
            progress.waiting = left.keys().copied().collect();
            progress.elapsed = start.elapsed();
            report(&progress);
            if left.is_empty() {
                return Ok(progress);
            }
            if limit.is_some_and(|limit| progress.elapsed >= limit) {
                return Err(Error::TimedOut {
                    message: format!(
                        "{} may still lack writes, and the catch-up continues",
                        dunlin_protocol::NodeList(&progress.waiting)
                    ),
                    counts: Default::default(),
                });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns a node's answer with its epoch. Binaries of version 1 tell neither.
    async fn ask_repair(
        &self,
        node: NodeId,
        timeout: Duration,
    ) -> Result<(RepairStatus, Option<Epoch>), Error> {
        let request = ClientRequest::RepairStatus;
        let reply = self.core.ask(&request, vec![node], timeout).await?;
        match reply.body {
            ReplyBody::Repair(status) => Ok((status, Some(reply.epoch))),
            ReplyBody::Outcome(outcome) if outcome.status == Status::VersionMismatch => {
                Ok((RepairStatus::default(), None))
            }
            other => Err(Error::of_reply(other, "the answer names no lag")),
        }
    }
}

/// Removes from `wanted` the keyspaces in which a node has all that was written before the wait
/// began. The node was asked `sent` after that.
fn cross_off(
    node: NodeId,
    status: &RepairStatus,
    sent: Duration,
    wanted: &mut BTreeSet<KeyspaceId>,
) -> Result<(), Error> {
    if !status.is_on {
        let needs = Extension::of(Version::OLDEST).require(Version::REPAIR, "catch-up");
        needs.map_err(|why| Error::refused(Status::PreconditionFailed, why.to_string()))?;
    }
    for lag in &status.keyspaces {
        let complete = lag.complete_millis.map(Duration::from_millis);
        let has_chunks = status.tasks(RepairStatus::CHUNK_AUDIT) == 0
            && status.missing_chunks(lag.keyspace) == 0;
        if has_chunks && complete.is_some_and(|complete| complete < sent) {
            wanted.remove(&lag.keyspace);
        }
        let is_down = |peer: &NodeId| status.down.iter().any(|(down, _)| down == peer);
        if let Some(peer) = lag.held_back_by.filter(is_down)
            && wanted.contains(&lag.keyspace)
            && sent > AWAY_AFTER
        {
            let why = format!("node {peer} is unreachable from node {node}");
            return Err(Error::refused(Status::Unavailable, why));
        }
    }
    Ok(())
}

/// Returns the keyspace of this name, or all.
pub(crate) fn chosen(topology: &Topology, name: Option<&str>) -> Result<Vec<Keyspace>, Error> {
    let Some(name) = name else {
        return Ok(topology.live_keyspaces().cloned().collect());
    };
    let found = topology.keyspace_named(name).map(|it| vec![it.clone()]);
    found.ok_or_else(|| Error::no_keyspace(name))
}

/// Returns for each node those of the keyspaces of which it holds a partition, or shall hold one.
fn holders(topology: &Topology, keyspaces: &[Keyspace]) -> BTreeMap<NodeId, BTreeSet<KeyspaceId>> {
    let mut holders = BTreeMap::<_, BTreeSet<_>>::new();
    let nodes = Vec::from_iter(topology.assignments.iter().map(|it| it.nodes()));
    for keyspace in keyspaces.iter().filter_map(|it| topology.keyspace(it.id)) {
        for &node in &nodes[usize::from(keyspace.assignment)] {
            holders.entry(node).or_default().insert(keyspace.id);
        }
    }
    holders
}

/// Names the replica in the error of a request that only it can answer.
pub(crate) fn away(node: NodeId, error: &Error) -> Error {
    let is_running = matches!(
        error.status(),
        Status::Overloaded | Status::TooManyRequests | Status::ClockSkew | Status::StorageFailed
    );
    if is_running || !error.is_retryable() {
        return error.clone();
    }
    let (state, cure) = match error.status() {
        Status::NotReady | Status::Suspect => ("cannot serve", "Repair"),
        Status::ReadTimeout => ("is unreachable, or its disk hangs", "Restart"),
        _ => ("is unreachable", "Start"),
    };
    let why = format!(
        "node {node} {state} ({}): `dunlin status` says why. {cure} it, or replace it",
        error.status().code()
    );
    Error::refused(Status::Unavailable, why)
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::message::KeyspaceRepair;

    use super::*;

    /// Returns whether a node with this lag, which node 2 holds back, is done.
    fn is_done(lag: Option<u64>, sent: u64, down: &[u64]) -> Result<bool, Status> {
        let (mut status, mut keyspace) = (RepairStatus::default(), KeyspaceRepair::default());
        (keyspace.complete_millis, keyspace.held_back_by) = (lag, Some(NodeId(2)));
        let mut wanted = BTreeSet::from([keyspace.keyspace]);
        (status.is_on, status.keyspaces) = (true, vec![keyspace]);
        status.down = down.iter().map(|node| (NodeId(*node), 1)).collect();
        let crossed = cross_off(NodeId(1), &status, Duration::from_millis(sent), &mut wanted);
        crossed.map(|()| wanted.is_empty()).map_err(|e| e.status())
    }

    #[test]
    fn node_is_not_repaired_while_it_may_lack_chunks() {
        let mut lag = KeyspaceRepair::default();
        lag.complete_millis = Some(0);
        for job in [
            RepairStatus::CHUNK_AUDIT.to_owned(),
            RepairStatus::chunk_repair(lag.keyspace),
        ] {
            let (mut status, mut wanted) =
                (RepairStatus::default(), BTreeSet::from([lag.keyspace]));
            (status.is_on, status.keyspaces, status.jobs) =
                (true, vec![lag.clone()], vec![(job, 0, 1)]);
            cross_off(NodeId(1), &status, POLL_INTERVAL, &mut wanted).expect("nobody is away");
            assert_eq!(wanted.len(), 1);
        }
    }

    #[test]
    fn node_is_repaired_once_its_watermark_has_passed_the_start() {
        assert_eq!(is_done(Some(999), 1_000, &[]), Ok(true));
        assert_eq!(is_done(Some(1_000), 1_000, &[]), Ok(false));
        assert_eq!(is_done(None, 60_000, &[3]), Ok(false));
        assert_eq!(is_done(None, 1_000, &[2]), Ok(false));
        assert_eq!(is_done(None, 60_000, &[2]), Err(Status::Unavailable));
        assert_eq!(is_done(Some(999), 60_000, &[2]), Ok(true));
    }
}
