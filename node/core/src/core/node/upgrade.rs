//! The steps of a node in an upgrade, and with clients of older versions (docs/protocol.md 2.4).

use dunlin_protocol::message::{ClientRequest, ReplyBody, Upgrade, Versions};
use dunlin_protocol::{Change, Now, Outcome, Status, Version};

use super::Node;
use crate::core::outbox::Outbox;
use crate::core::reply_to::ReplyTo;
use crate::core::topology::Waiter;

impl Node {
    /// Lets the node pass for a binary that knows only versions up to this one.
    pub(crate) fn limit_version(&mut self, newest: Version) {
        self.newest = newest;
    }

    /// How far the node is with an upgrade.
    pub fn versions(&self) -> Versions {
        let cluster = self.gossip.topologies.version();
        Versions {
            program: env!("CARGO_PKG_VERSION").to_owned(),
            newest: self.newest,
            // The format is raised before a topology is stored that needs it.
            format: self.format.max(cluster),
            cluster,
        }
    }

    /// Takes a step of an upgrade.
    pub(super) fn upgrade(&mut self, now: Now, to: ReplyTo, step: Upgrade, out: &mut dyn Outbox) {
        let own = self.versions();
        let refuse = |status, why| ReplyBody::Outcome(Outcome::because(status, why));
        let body = match step {
            Upgrade::Show => ReplyBody::Versions(own),
            Upgrade::Lock(version) if version > own.newest => {
                let why = format!("node {} knows versions up to {}", self.id, own.newest);
                refuse(Status::VersionMismatch, why)
            }
            Upgrade::Lock(version) => {
                if version > own.format {
                    out.store_format(version);
                }
                ReplyBody::Versions(own)
            }
            Upgrade::Finish { version, .. } if version > own.format => {
                let why = format!("older releases can still open the data of node {}", self.id);
                refuse(Status::PreconditionFailed, why)
            }
            Upgrade::Finish { version, epoch } => {
                let client = Waiter {
                    to,
                    since: now.tick,
                    epoch: Some(epoch),
                    raise: Some(version),
                };
                // Nothing else changes.
                let change = Change::Settle(Vec::new());
                return self.with_jobs(now, out, |jobs, cx| {
                    jobs.topology.want_change(change, Some(client), cx);
                });
            }
        };
        self.reply_client(now, to, body, out);
    }

    /// Returns the refusal of a request for a keyspace whose rules the client or this node cannot
    /// know.
    pub(super) fn unknown_rules(
        &self,
        client: Version,
        request: &ClientRequest,
    ) -> Option<(Status, String)> {
        let keyspace = match request {
            ClientRequest::Operate(operation) | ClientRequest::OperateAt(operation, _) => {
                operation.keyspace
            }
            ClientRequest::Scan(scan)
            | ClientRequest::ScanAt(scan, _)
            | ClientRequest::ScanSorted(scan, ..)
            | ClientRequest::ScanAttributes(scan, ..)
            | ClientRequest::ScanToDelete(scan, ..)
            | ClientRequest::Count(scan, _) => scan.keyspace,
            ClientRequest::Batch(batch) => batch.keyspace,
            _ => return None,
        };
        let placement = self.gossip.placement();
        let Some(extension) = placement.extension() else {
            let why = "this new node has not reached another member yet";
            return Some((Status::NotReady, why.to_owned()));
        };
        let needed = Some(extension.oldest_client(keyspace)).filter(|needed| *needed > client)?;
        let name = &placement.topology().keyspace(keyspace)?.name;
        let why = format!(
            "the keyspace `{name}` has rules of version {needed}, and this client knows version {client}. Other keyspaces still work"
        );
        Some((Status::VersionMismatch, why))
    }
}
