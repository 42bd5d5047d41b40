//! The steps of a node that hand out computations, and route their results.

use dunlin_protocol::Now;

use super::Node;
use crate::core::computation::{Computed, Product};
use crate::core::outbox::Outbox;

impl Node {
    /// Passes a decided topology to gossip, and all waiting computations to the outbox.
    pub(super) fn start_computations(&mut self, now: Now, out: &mut dyn Outbox) {
        loop {
            let job = &mut self.machines.jobs.topology;
            if let Some(topology) = job.take_decided() {
                self.gossip.take_decided(topology);
            }
            let of_gossip = || self.gossip.topologies.computations.pop_front();
            let of_job = job
                .computation
                .take()
                .or_else(|| job.outage.computation.take());
            let Some(computation) = of_job.or_else(of_gossip) else {
                return;
            };
            if let Some(computed) = out.compute(computation) {
                self.take_computed(now, computed, out);
            }
        }
    }

    pub(super) fn take_computed(&mut self, now: Now, computed: Computed, out: &mut dyn Outbox) {
        match *computed.0 {
            Product::Received(decoded) => self.gossip.take_received(decoded, out),
            Product::Prepared(prepared, file) => self.gossip.topologies.submit(prepared, file, out),
            Product::Leftovers(found) => self.gossip.topologies.take_leftovers(found),
            Product::Forecast(it) => self.machines.jobs.topology.outage.take_forecast(it),
            Product::Stored(stored) => {
                self.with_jobs(now, out, |jobs, cx| jobs.topology.take_stored(stored, cx))
            }
            Product::Planned(plan) => {
                self.with_jobs(now, out, |jobs, cx| jobs.topology.propose(plan, cx))
            }
        }
    }
}
