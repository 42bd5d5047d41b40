//! [`Cost`]: the traffic and CPU time of the nodes in one phase.

use std::time::Duration;

use dunlin_node_core::Probe;

use crate::cluster::Net;

/// What a phase costs. Rates are per second and per running node.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Cost {
    /// The simulated duration.
    pub length: Duration,
    /// The rate of requests, replies and probes between nodes.
    pub messages: f64,
    /// The rate of UDP packets, including the clients'.
    pub packets: f64,
    /// The rate of their payload bytes.
    pub bytes: f64,
    /// The part of that rate which goes to nodes in other regions.
    pub cross_region_bytes: f64,
    /// The mean share of a core that a node uses.
    pub cpu: f64,
    /// The busiest node's share.
    pub busiest_cpu: f64,
    /// The CPU time of the longest step of any node's state machine.
    pub longest_step: Duration,
    /// The rate of steps that take over a millisecond.
    pub slow_steps: f64,
    /// The bytes of keys and values that all nodes received by rebalancing and catch-up.
    pub copied_bytes: u64,
}

/// The cluster's counters at one moment.
pub(super) struct Reading {
    at: Duration,
    messages: u64,
    packets: u64,
    bytes: u64,
    cross_region_bytes: u64,
    copied_bytes: u64,
}

pub(super) fn running(net: &Net) -> impl Iterator<Item = Probe> {
    net.world().machines.iter().filter_map(|it| it.probe())
}

impl Reading {
    /// Begins a phase. No node may stop in it, because its counters would be lost.
    pub(super) fn begin(net: &Net, cpu_clock: fn() -> Duration) -> Self {
        for machine in &net.world().machines {
            machine.stopwatch.start(cpu_clock);
        }
        Self::take(net)
    }

    fn take(net: &Net) -> Self {
        let traffic = net.world().network.lock().traffic();
        let counters = running(net).filter_map(|it| it.inspect(|node, _| node.counters().clone()));
        let counters = Vec::from_iter(counters);
        let transports = running(net).filter_map(|it| it.transport());
        Self {
            at: net.elapsed(),
            messages: counters.iter().map(|it| it.peer_messages).sum(),
            packets: traffic.sent,
            bytes: traffic.bytes,
            cross_region_bytes: transports
                .flat_map(|it| it.metrics().region_bytes.into_values())
                .sum(),
            copied_bytes: counters
                .iter()
                .map(|it| it.copied_bytes + it.listed_bytes)
                .sum(),
        }
    }

    pub(super) fn end(self, net: &Net) -> Cost {
        let end = Self::take(net);
        let length = end.at - self.at;
        let node_seconds = running(net).count() as f64 * length.as_secs_f64();
        let rate = |count: u64| count as f64 / node_seconds;
        let watches = || net.world().machines.iter().map(|it| &it.stopwatch);
        let times = || watches().map(|it| it.total.get());
        Cost {
            length,
            messages: rate(end.messages - self.messages),
            packets: rate(end.packets - self.packets),
            bytes: rate(end.bytes - self.bytes),
            cross_region_bytes: rate(end.cross_region_bytes - self.cross_region_bytes),
            cpu: times().sum::<Duration>().as_secs_f64() / node_seconds,
            busiest_cpu: times().max().unwrap_or_default().div_duration_f64(length),
            longest_step: watches()
                .map(|it| it.longest_step.get())
                .max()
                .unwrap_or_default(),
            slow_steps: rate(watches().map(|it| it.slow_steps.get()).sum()),
            copied_bytes: end.copied_bytes - self.copied_bytes,
        }
    }
}
