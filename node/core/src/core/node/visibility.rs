//! The step of a node that takes out of a report what its client may not read.
//!
//! Lags stay, because they describe the replicas, and `dunlin repair` waits for all of them.

use dunlin_protocol::Rights;
use dunlin_protocol::message::{RepairStatus, ReplyBody};

use super::Node;

impl Node {
    /// Removes the sizes, tombstone counts and names of keyspaces that a client may not read.
    pub(super) fn visible_to(&self, rights: &Rights, mut report: ReplyBody) -> ReplyBody {
        if rights.are_all() {
            return report;
        }
        let topology = self.gossip.placement().topology();
        let can_read = |id| {
            topology
                .keyspace(id)
                .is_some_and(|it| rights.can_read(&it.name))
        };
        let hide = |repair: &mut RepairStatus| {
            for lag in repair
                .keyspaces
                .iter_mut()
                .filter(|it| !can_read(it.keyspace))
            {
                lag.tombstones = 0;
            }
        };
        match &mut report {
            ReplyBody::Status {
                keyspaces, reason, ..
            } => {
                keyspaces.retain(|(id, _)| can_read(*id));
                let names = topology.live_keyspaces().map(|it| it.name.as_str());
                *reason = rights.redact(std::mem::take(reason), names);
            }
            ReplyBody::AutoRemove(status) => {
                let names = topology.live_keyspaces().map(|it| it.name.as_str());
                status.text = rights.redact(std::mem::take(&mut status.text), names);
            }
            ReplyBody::Settings(own) => own.file = Default::default(),
            ReplyBody::Activity(activity) => hide(&mut activity.repair),
            ReplyBody::Repair(repair) => hide(repair),
            _ => {}
        }
        report
    }
}
