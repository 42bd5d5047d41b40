//! Looks into single nodes: what they have counted, and what they hold of a key. It only reads.

use std::time::Duration;

use dunlin_protocol::message::{Activity, ClientRequest, DiskSpace, ReplicaScan, ReplyBody, Unit};
use dunlin_protocol::register::View;
use dunlin_protocol::{Key, Millis, NodeId, PartitionId, Replicas, Stamp};
use tokio::task::JoinSet;

use crate::admin::comparison::{lacks, scan_of};
use crate::client::Client;
use crate::error::Error;
use crate::task::boxed;
use crate::value::IntoBytes;

/// The replicas of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct KeyReplicas {
    /// The partition of the key.
    pub partition: PartitionId,
    /// The replicas, the most preferred first.
    pub replicas: Vec<KeyReplica>,
}

/// One replica of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct KeyReplica {
    /// The node.
    pub node: NodeId,
    /// Whether it counts for no serial quorum, because the keyspace has its home elsewhere.
    pub is_follower: bool,
    /// Whether it is still copying the partition.
    pub is_copying: bool,
    /// What it holds, or why it has not said that.
    pub holding: Result<Holding, Error>,
}

/// What a replica holds of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Holding {
    /// The version of its last write. `None` if it knows of none.
    pub version: Option<Stamp>,
    /// The length of the value. `None` if there is none, or it is deleted or has expired.
    pub value_len: Option<u64>,
    /// When the value expires or has expired.
    pub expires_at: Option<Millis>,
    /// The version of a serial write that it has accepted, and does not know to be decided.
    pub pending: Option<Stamp>,
    /// Whether it lacks a write that another replica has shown. That may still be on its way.
    pub is_behind: bool,
}

impl Client {
    /// Asks a node what it has counted since it was started.
    ///
    /// # Errors
    /// Fails if the node does not answer in time, or its binary is too old for the question.
    pub async fn activity_of(&self, node: NodeId, timeout: Duration) -> Result<Activity, Error> {
        let request = ClientRequest::Activity;
        match self.core.ask(&request, vec![node], timeout).await?.body {
            ReplyBody::Activity(activity) => Ok(*activity),
            other => Err(Error::of_reply(other, "the answer has no counts")),
        }
    }

    /// Asks a node for the capacity of its disk. Returns `None` if it cannot measure that.
    ///
    /// # Errors
    /// Fails if the node does not answer in time, or its release is too old for the question.
    pub async fn disk_space_of(
        &self,
        node: NodeId,
        timeout: Duration,
    ) -> Result<Option<DiskSpace>, Error> {
        let request = ClientRequest::DiskSpace;
        match self.core.ask(&request, vec![node], timeout).await?.body {
            ReplyBody::DiskSpace(space) => Ok(space),
            other => Err(Error::of_reply(other, "the answer has no sizes")),
        }
    }

    /// Asks each replica of a key what it holds. Unlike a read, this repairs nothing. The replicas
    /// answer only a client with the right to do everything.
    ///
    /// # Errors
    /// Fails if the key or the keyspace is not valid. A replica that does not answer in time has an
    /// error of its own.
    pub async fn replicas_of(
        &self,
        key: impl IntoBytes,
        timeout: Duration,
    ) -> Result<KeyReplicas, Error> {
        let key = Key::new(key.into_bytes()?)?;
        let topology = self.topology_with(&[self.keyspace()]).await?;
        self.check_unrenamed(&topology)?;
        let unknown = || Error::no_keyspace(self.keyspace());
        let keyspace = topology.keyspace_named(self.keyspace());
        let keyspace = keyspace.ok_or_else(unknown)?.id;
        let partition = topology.partition_of(keyspace, key.as_bytes());
        let replicas = topology.replicas(keyspace, partition).ok_or_else(unknown)?;
        let unit = Unit {
            keyspace,
            partition,
        };
        let scan = ReplicaScan {
            epoch: topology.epoch,
            number: replicas.number,
            start: key.to_bytes(),
            end: [key.as_bytes(), &[0]].concat().into(),
            ..scan_of(unit, None)
        };
        let mut asked = JoinSet::new();
        for (place, node) in replicas.nodes().enumerate() {
            let (client, scan) = (self.clone(), scan.clone());
            asked.spawn(boxed(async move {
                (place, node, client.view_of(node, scan, timeout).await)
            }));
        }
        let mut answers = asked.join_all().await;
        answers.sort_by_key(|(place, ..)| *place);
        let views: Vec<_> = answers.iter().flat_map(|(.., view)| view.clone()).collect();
        let now = self.confirm_time().await.ok();
        let replica = |(_, node, view): (_, _, Result<View, _>)| {
            KeyReplica::new(node, replicas, view.map(|it| Holding::of(&it, &views, now)))
        };
        Ok(KeyReplicas {
            partition,
            replicas: answers.into_iter().map(replica).collect(),
        })
    }

    async fn view_of(
        &self,
        node: NodeId,
        scan: ReplicaScan,
        timeout: Duration,
    ) -> Result<View, Error> {
        let request = ClientRequest::ReplicaScan(scan);
        match self.core.ask(&request, vec![node], timeout).await?.body {
            ReplyBody::ReplicaPage(mut page) => {
                Ok(page.entries.pop().map_or_else(View::absent, |it| it.view))
            }
            other => Err(Error::of_reply(other, "the answer is not a page")),
        }
    }
}

impl KeyReplica {
    fn new(node: NodeId, replicas: &Replicas, holding: Result<Holding, Error>) -> Self {
        Self {
            node,
            is_follower: replicas.followers().contains(&node),
            is_copying: replicas.old.iter().all(|it| it.node != node),
            holding,
        }
    }
}

impl Holding {
    fn of(view: &View, all: &[View], now: Option<Millis>) -> Self {
        let head = &view.record.head;
        let is_live = !head.stamp.is_zero() && head.is_live(now.unwrap_or_default());
        let is_lacked = |other: &View| lacks(view, &(other.ballot, other.record.head), now);
        Self {
            // A tombstone has no version but its stamp.
            version: [head.version, head.stamp]
                .into_iter()
                .find(|it| !it.is_zero()),
            value_len: is_live.then(|| head.full_len()),
            expires_at: Some(head.expires_at).filter(|at| at.is_some()),
            pending: view.pending.as_ref().map(|it| it.record.head.stamp),
            is_behind: all.iter().any(is_lacked),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_is_behind_if_another_one_has_a_newer_write() {
        let view = |stamp, tombstone| {
            let mut view = View::absent();
            let head = &mut view.record.head;
            (head.stamp, head.tombstone) = (Stamp::from_bits(stamp), tombstone);
            view
        };
        let all = [View::absent(), view(1, false), view(2, true)];
        let shown = all.each_ref().map(|view| {
            let it = Holding::of(view, &all, Some(Millis(1)));
            (it.version.is_some(), it.value_len, it.is_behind)
        });
        let expected = [
            (false, None, true),
            (true, Some(0), true),
            (true, None, false),
        ];
        assert_eq!(shown, expected);
    }
}
