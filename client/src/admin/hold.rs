//! Holds transactions back during a backup (docs/protocol.md 2.13, X10).

use std::collections::BTreeSet;

use dunlin_protocol::message::ClientRequest;
use dunlin_protocol::{KeyspaceEdit, KeyspaceId, NodeList, OpId, Status, Version};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::keyspaces::POLL_INTERVAL;
use crate::client::Client;
use crate::error::Error;

impl Client {
    /// Returns whether a backup holds the transactions of a keyspace, as far as the client knows.
    #[doc(hidden)]
    pub fn is_held(&self, keyspace: KeyspaceId) -> bool {
        self.core.names().hold().is_some_and(|it| {
            it.keyspaces.contains(&keyspace)
                && self.cluster_time().is_some_and(|now| it.is_active(now))
        })
    }

    /// Begins a [hold](dunlin_protocol::Hold), and returns once no quorum is unaware of it. Without
    /// keyspaces, ends the hold with this id.
    #[doc(hidden)]
    pub async fn hold_transactions(&self, id: OpId, keyspaces: &[KeyspaceId]) -> Result<(), Error> {
        self.require(Version::TRANSACTIONS, "holding transactions")
            .await?;
        let edit = || KeyspaceEdit::Hold(id, keyspaces.to_vec());
        let request = |epoch| ClientRequest::EditKeyspace(KeyspaceId::SYSTEM, edit(), epoch);
        self.request_change(request, self.core.timeout()).await?;
        if keyspaces.is_empty() {
            return Ok(());
        }
        let mut unaware = BTreeSet::from_iter(self.topology().members.iter().map(|it| it.id));
        let fenced = async {
            let (topology, since) = loop {
                _ = self.refresh_topology().await;
                let names = self.core.names();
                match names.hold().filter(|it| it.id == id) {
                    Some(hold) => break (names.topology.clone(), hold.since),
                    None => sleep(POLL_INTERVAL).await,
                }
            };
            let (mut learning, mut aware) = (JoinSet::new(), BTreeSet::new());
            for node in topology.members.iter().map(|it| it.id) {
                let client = self.clone();
                learning.spawn(async move {
                    while !client
                        .status_of(node, client.status_timeout())
                        .await
                        .is_ok_and(|it| it.epoch >= since)
                    {
                        sleep(POLL_INTERVAL).await;
                    }
                    node
                });
            }
            let mut held = Vec::from_iter(keyspaces.iter().filter_map(|it| topology.keyspace(*it)));
            held.sort_by_key(|it| it.assignment);
            held.dedup_by_key(|it| it.assignment);
            while !unaware.is_empty()
                && let Some(node) = learning.join_next().await
            {
                aware.extend(node);
                unaware = held
                    .iter()
                    .flat_map(|it| topology.unaware_quorums(it, |node, _| aware.contains(&node)))
                    .collect();
            }
        };
        _ = timeout(self.core.timeout(), fenced).await;
        if unaware.is_empty() {
            return Ok(());
        }
        let why = format!(
            "{} could still commit transactions: start or reconnect what is down",
            NodeList(&unaware)
        );
        Err(Error::refused(Status::Unavailable, why))
    }
}
