//! [`Schedule`]: the endless faults of a seed.
//!
//! It has rounds of a few seconds. In each, one node lags and some replies are lost throughout,
//! because a short test must meet both. For a part of the round, that node also has an incident.
//! The next round waits until it has recovered, so that quorums survive.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::Range;
use std::time::Duration;

use dunlin_protocol::SplitMix;
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::fault::Regions;
use super::health;
use super::order::{Kind, Order, Text};
use super::supervisor::{Call, Handle};
use crate::cli::dev::layout::Layout;
use crate::cli::terminal::output::say;

/// How long a round waits for the cluster. The test may have injected faults of its own.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(15);
const BACKGROUND: [Kind; 3] = [Kind::Lag, Kind::LoseReply, Kind::Cut];

pub(super) struct Schedule {
    pub(super) random: SplitMix,
    pub(super) kinds: Vec<Kind>,
    pub(super) regions: Regions,
    pub(super) breaks_quorum: bool,
}

#[derive(PartialEq, Debug)]
struct Round {
    background: Vec<Order>,
    incident: Option<Order>,
    /// The times before, during and after the incident.
    phases: [Duration; 3],
}

impl Schedule {
    /// Injects the faults. `begun` is notified once the first ones are in force.
    pub(super) async fn play(
        mut self,
        supervisor: &Handle,
        layout: &Layout,
        begun: &Notify,
    ) -> Infallible {
        let call = async |call| {
            let reply = supervisor.call(call).await;
            let reply = reply.inspect_err(|it| say(&format!("warning: a fault has failed: {it}")));
            reply.ok()?.get("id")?.as_u64()
        };
        let replace = async |old: Vec<u64>, orders: Vec<Order>| {
            let mut ids = Vec::new();
            for order in orders {
                ids.extend(call(Call::Inject(Box::new(order))).await);
            }
            for id in old {
                call(Call::End(id)).await;
            }
            ids
        };
        call(Call::Flush).await;
        let (mut background, mut is_whole) = (Vec::new(), true);
        loop {
            self.follow_members(supervisor).await;
            let round = self.round();
            let [before, during, after] = round.phases;
            background = replace(background, round.background).await;
            if !before.is_zero() {
                begun.notify_one();
                sleep(before).await;
            }
            let incident = round.incident.filter(|_| is_whole || self.breaks_quorum);
            let incident = replace(Vec::new(), Vec::from_iter(incident)).await;
            begun.notify_one();
            sleep(during).await;
            replace(incident, Vec::new()).await;
            sleep(after).await;
            is_whole = health::await_connected(layout, RECOVERY_TIMEOUT)
                .await
                .is_ok();
        }
    }

    /// Follows the nodes that have joined or left.
    async fn follow_members(&mut self, supervisor: &Handle) {
        let cluster = supervisor.call(Call::Describe).await.unwrap_or_default();
        let read = |it: &Value| Some((it["node"].as_u64()?, it["region"].as_str()?.to_owned()));
        if let Some(nodes) = cluster.get("nodes").and_then(Value::as_array) {
            self.regions = nodes.iter().filter_map(read).collect();
        }
    }

    fn round(&mut self) -> Round {
        let ids = Vec::from_iter(self.regions.keys().copied());
        let count = ids.len() as u64;
        // Node 1 stands in for the load balancer of clients that know only one address.
        let victim = ids[self.within(count.min(2)..count + 1) as usize - 1];
        let (background, incidents): (Vec<Kind>, Vec<Kind>) =
            self.kinds.iter().partition(|it| BACKGROUND.contains(it));
        let kind = incidents.get(self.within(0..incidents.len().max(1) as u64) as usize);
        let region = self.regions[&victim].clone();
        let nodes = if self.breaks_quorum && self.within(0..2) == 0 {
            let first = self.within(0..count);
            Vec::from_iter((first..=first + count / 2).map(|it| ids[(it % count) as usize]))
        } else if BTreeSet::from_iter(self.regions.values()).len() >= 3
            && region != self.regions[&1]
            && self.within(0..2) == 0
        {
            Vec::from_iter(ids.into_iter().filter(|it| self.regions[it] == region))
        } else {
            vec![victim]
        };
        let is_prompt = background.is_empty() || self.within(0..3) == 0;
        // A long incident outlasts the failure detector, and the connections between nodes.
        let is_long = self.within(0..6) == 0;
        let phases = [
            if is_prompt { 0..1 } else { 200..1_500 },
            if is_long { 5_000..8_000 } else { 500..2_000 },
            500..1_500,
        ];
        Round {
            background: background
                .iter()
                .map(|it| self.order(*it, &[victim]))
                .collect(),
            incident: kind.map(|it| self.order(*it, &nodes)),
            phases: phases.map(|it| Duration::from_millis(self.within(it))),
        }
    }

    fn order(&mut self, kind: Kind, nodes: &[u64]) -> Order {
        let mut order = Order {
            fault: Some(kind),
            nodes: nodes.iter().map(|it| Text(it.to_string())).collect(),
            ..Order::default()
        };
        let is_heads = self.within(0..2) == 0;
        let mut amount =
            |sign, range, unit| Some(Text(format!("{sign}{}{unit}", self.within(range))));
        match kind {
            Kind::Kill | Kind::Stop | Kind::Pause | Kind::DiskFull => {}
            Kind::Partition => order.one_way = is_heads,
            Kind::Delay | Kind::DiskSlow => order.by = amount("", 20..300, "ms"),
            Kind::Lag => order.by = amount("", 500..1_000, "ms"),
            Kind::Clock => order.by = amount(if is_heads { "-" } else { "" }, 100..3_000, "ms"),
            Kind::Loss => order.rate = amount("", 5..40, "%"),
            Kind::LoseReply => (order.nodes, order.rate) = (Vec::new(), amount("", 5..15, "%")),
            Kind::Cut => (order.nodes, order.rate) = (Vec::new(), amount("", 1..5, "%")),
        }
        order
    }

    fn within(&mut self, range: Range<u64>) -> u64 {
        range.start + self.random.draw() % (range.end - range.start)
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;
    use crate::cli::dev::chaos::fault::Fault;

    /// Returns the faults of each round, without lost replies and cuts.
    fn rounds(seed: u64, regions: &str, breaks_quorum: bool) -> Vec<Vec<Fault>> {
        let regions = Regions::from_iter((1..).zip(regions.chars().map(String::from)));
        let mut schedule = Schedule {
            random: SplitMix::new(seed),
            kinds: Kind::value_variants().to_vec(),
            regions: regions.clone(),
            breaks_quorum,
        };
        let faults = |round: Round| {
            let orders = round.background.iter().chain(&round.incident);
            let faults = orders.map(|it| Fault::new(it, &regions).unwrap());
            faults
                .filter(|it| !matches!(it.kind, Kind::LoseReply | Kind::Cut))
                .collect()
        };
        (0..200).map(|_| faults(schedule.round())).collect()
    }

    #[test]
    fn a_seed_repeats_its_schedule_which_has_every_fault() {
        let all = rounds(7, "aaa", false);
        assert_eq!(all, rounds(7, "aaa", false));
        assert_ne!(all, rounds(8, "aaa", false));
        let kinds = BTreeSet::from_iter(all.iter().flatten().map(|it| it.kind.name()));
        assert_eq!(kinds.len(), Kind::value_variants().len() - 2);
    }

    #[test]
    fn a_round_hits_one_node_or_one_of_three_regions_unless_it_may_break_quorums() {
        let victims = |regions, breaks_quorum| {
            let hit = |round: Vec<Fault>| {
                let nodes = BTreeSet::from_iter(round.into_iter().flat_map(|it| it.nodes));
                nodes.iter().map(u64::to_string).collect::<String>()
            };
            let all = rounds(1, regions, breaks_quorum).into_iter().map(hit);
            Vec::from_iter(BTreeSet::from_iter(all)).join(" ")
        };
        assert_eq!(victims("abab", false), "2 3 4");
        assert_eq!(victims("abcabc", false), "2 25 3 36 4 5 6");
        assert_eq!(victims("aaa", true), "12 123 13 2 23 3");
    }
}
