//! The steps of a node in the automatic removal of a dead member (docs/protocol.md 2.4).

use dunlin_protocol::Now;
use dunlin_protocol::message::{AutoRemoveStatus, Health, OutageReport};

use super::Node;
use crate::core::outbox::Outbox;

impl Node {
    /// Says what auto-remove will do and when, or why not.
    pub fn auto_remove_status(&self, now: Now) -> AutoRemoveStatus {
        let outage = &self.machines.jobs.topology.outage;
        outage.status(now.tick, self.placement(), &self.peers)
    }

    /// Takes the next step of auto-remove. Call it every round.
    pub(super) fn watch_outage(&mut self, now: Now, out: &mut dyn Outbox) {
        self.record_drain(now, out);
        let outage = &mut self.machines.jobs.topology.outage;
        if outage.count(now.tick, self.gossip.placement(), &self.peers) {
            let own = self.outage_report(now);
            self.with_jobs(now, out, |jobs, cx| jobs.topology.pursue_removal(own, cx));
        }
        let outage = &mut self.machines.jobs.topology.outage;
        outage.log(now.tick, self.gossip.placement(), &self.peers);
    }

    /// Returns whether the topology has yet to say if this node is drained.
    pub(super) fn record_drain(&mut self, now: Now, out: &mut dyn Outbox) -> bool {
        let is_drained = self.is_drained;
        self.with_jobs(now, out, |jobs, cx| {
            jobs.topology.record_drain(is_drained, cx)
        })
    }

    pub(super) fn outage_report(&self, now: Now) -> OutageReport {
        let (outage, versions) = (&self.machines.jobs.topology.outage, self.versions());
        let mut report = outage.report(now.tick, self.placement(), &self.peers);
        report.trouble = match self.health(now).0 {
            Health::Ready => self.is_stopping.then_some(Health::Drained),
            health => Some(health),
        };
        report.awaits_upgrade = versions.newest > versions.cluster;
        report.release = versions.program;
        report.used_bytes = self.disk_bytes();
        report.free_bytes = self.disk_space.map(|it| it.free_bytes);
        report
    }
}
