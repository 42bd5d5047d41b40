//! [`Outage`]: this node's evidence for auto-remove, and what follows from it (docs/protocol.md
//! 2.4).

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_membership::Placement;
use dunlin_membership::auto_remove::{Countdown, Forecast, Obstacle, candidate, judge};
use dunlin_protocol::forms::format_duration;
use dunlin_protocol::message::{AutoRemoveState, AutoRemoveStatus, OutageReport, PeerRequest};
use dunlin_protocol::{AutoRemove, Canary, Epoch, Mark, NodeId, NodeList, Tick};

use crate::core::computation::{Computation, Product};
use crate::core::context::Context;
use crate::core::dispatch::{Owner, RequestId};
use crate::core::peers::Peers;

/// How long a report counts, from when it was requested.
const REPORT_COUNTS: Duration = Duration::from_secs(3);
/// The time in which all members notice a failure. Until then, disagreement is no news.
const DETECTION: Duration = Duration::from_secs(5);

/// The removal of a member from the topology of one epoch.
type Removal = (NodeId, Epoch);

/// The countdown for a member that is down, and the reports of the survivors.
#[derive(Default)]
pub(crate) struct Outage {
    countdown: Countdown,
    /// Each survivor's latest report, and when it was requested. This node is among them.
    reports: BTreeMap<NodeId, (Tick, OutageReport)>,
    forecast: Option<(Removal, Result<Forecast, Obstacle>)>,
    /// The removal whose forecast is being computed.
    planning: Option<Removal>,
    pub(crate) computation: Option<Computation>,
    /// This node's [`OutageReport::transfers`], as of the last round.
    transfers: Option<(Removal, Vec<(NodeId, u64)>)>,
    logged: AutoRemoveStatus,
    /// The member whose removal this node has last proposed, for the simulator.
    pub(crate) proposed: Option<NodeId>,
}

/// Returns the record of auto-remove and its delay, if it is on.
fn setting(placement: &Placement) -> Option<(&AutoRemove, Duration)> {
    let record = &placement.extension()?.auto_remove;
    Some((record, record.after()?))
}

fn down(placement: &Placement, peers: &Peers) -> Vec<NodeId> {
    let members = placement.topology().members.iter().map(|it| it.id);
    members.filter(|it| !peers.is_alive(*it)).collect()
}

fn was_heard(peers: &Peers) -> impl Fn(NodeId, Tick) -> bool {
    |node, since| peers.is_alive(node) || peers.is_heard_since(node, since)
}

impl Outage {
    /// Advances the countdown. Returns whether it runs.
    pub(crate) fn count(&mut self, now: Tick, placement: &Placement, peers: &Peers) -> bool {
        let Some((record, after)) = setting(placement) else {
            self.countdown = Countdown::default();
            return false;
        };
        let node = candidate(placement.topology(), record, &down(placement, peers));
        let node = node.ok().flatten();
        self.countdown.look(now, after, node, was_heard(peers));
        self.reports
            .retain(|_, (at, _)| now.since(*at) <= REPORT_COUNTS);
        node.is_some()
    }

    /// Plans the removal of the member that is down. If it is possible, polls the survivors.
    pub(super) fn gather(&mut self, own: OutageReport, cx: &mut Context<'_>) {
        let (&[node], topology) = (&own.down[..], cx.placement.topology()) else {
            return;
        };
        let removal = (node, topology.epoch);
        match self.forecast_of(removal) {
            Some(Ok(forecast)) => {
                self.transfers = Some((removal, estimate(forecast, own.used_bytes, cx)))
            }
            Some(Err(_)) => return,
            None if self.planning.is_some() => {}
            None => {
                let topology = topology.clone();
                let plan = move || Product::Forecast(Forecast::of(&topology, node));
                (self.planning, self.computation) = (Some(removal), Some(Computation::new(plan)));
            }
        }
        let (me, request) = (cx.me, PeerRequest::Outage(cx.now.tick.0));
        self.take_report(me, cx.now.tick, own);
        for member in topology
            .members
            .iter()
            .filter(|it| it.id != me && it.id != node)
        {
            let id = RequestId::new(cx.dispatch.allocate(Owner::Nobody), 0);
            cx.send(member.id, id, &request);
        }
    }

    pub(crate) fn take_forecast(&mut self, forecast: Result<Forecast, Obstacle>) {
        self.forecast = self.planning.take().map(|removal| (removal, forecast));
    }

    fn forecast_of(&self, removal: Removal) -> Option<&Result<Forecast, Obstacle>> {
        let (of, forecast) = self.forecast.as_ref()?;
        (*of == removal).then_some(forecast)
    }

    pub(crate) fn take_report(&mut self, from: NodeId, asked_at: Tick, report: OutageReport) {
        if self
            .reports
            .get(&from)
            .is_none_or(|(at, _)| *at <= asked_at)
        {
            self.reports.insert(from, (asked_at, report));
        }
    }

    /// Returns this node's evidence. The caller adds the node's own condition.
    pub(crate) fn report(&self, now: Tick, placement: &Placement, peers: &Peers) -> OutageReport {
        let mut report = OutageReport::default();
        (report.epoch, report.down) = (placement.epoch(), down(placement, peers));
        if let [node] = report.down[..] {
            report.waited_millis = self
                .countdown
                .waited(node, now, was_heard(peers))
                .as_millis() as u64;
            // A countdown for an earlier setting cannot count, since its epoch has no transfers.
            let transfers = self
                .transfers
                .as_ref()
                .filter(|(of, _)| *of == (node, report.epoch));
            report.transfers = transfers.map(|(_, it)| it.clone());
        }
        report
    }

    /// Returns the member that will be removed, and the time until then.
    fn verdict(
        &self,
        now: Tick,
        placement: &Placement,
        peers: &Peers,
    ) -> Result<Option<(NodeId, Duration)>, Obstacle> {
        let (topology, Some((record, after))) = (placement.topology(), setting(placement)) else {
            return Ok(None);
        };
        let Some(node) = candidate(topology, record, &down(placement, peers))? else {
            return Ok(None);
        };
        if let Some(Err(obstacle)) = self.forecast_of((node, topology.epoch)) {
            return Err(obstacle.clone());
        }
        let waited = self.countdown.waited(node, now, was_heard(peers));
        let report_of = |member| {
            let (at, report) = self.reports.get(&member)?;
            (*at <= now && now.since(*at) <= REPORT_COUNTS).then_some(report)
        };
        let remaining = match judge(topology, node, after, report_of) {
            _ if Canary::RemovalTrustsOneView.is_planted() => Duration::ZERO,
            Err(Obstacle::Unconfirmed(_) | Obstacle::Reachable(_)) if waited < DETECTION => after,
            Err(veto @ Obstacle::Reachable(_)) => {
                Mark::RemovalVetoed.meet();
                return Err(veto);
            }
            judged => judged?,
        };
        Ok(Some((node, remaining.max(after.saturating_sub(waited)))))
    }

    /// Returns the removal that may be proposed now.
    pub(super) fn due(&self, cx: &Context<'_>) -> Option<Removal> {
        let (node, remaining) = self.verdict(cx.now.tick, cx.placement, cx.peers).ok()??;
        remaining.is_zero().then_some((node, cx.placement.epoch()))
    }

    /// Says what auto-remove will do and when, or why not.
    pub(crate) fn status(
        &self,
        now: Tick,
        placement: &Placement,
        peers: &Peers,
    ) -> AutoRemoveStatus {
        let mut status = AutoRemoveStatus::off();
        let Some((record, after)) = setting(placement) else {
            return status;
        };
        (status.after_millis, status.removed) = (Some(record.after_millis), record.removed.clone());
        let is_member = |node: &NodeId| placement.topology().member(*node).is_some();
        let leaving = record.removed.iter().copied().find(is_member);
        let down = down(placement, peers);
        // Another outage matters more, since it may keep the rebuilding from ending.
        let leaving = leaving.filter(|node| down.iter().all(|it| it == node));
        status.node = leaving.or(down.first().copied().filter(|_| down.len() == 1));
        (status.state, status.text) = match (leaving, self.verdict(now, placement, peers)) {
            (Some(node), _) => {
                let text =
                    format!("auto-remove is rebuilding the replicas of node {node} on other nodes");
                (AutoRemoveState::Removing, text)
            }
            (None, Ok(None)) => {
                let mut text = format!(
                    "auto-remove is on, for a node that is down for {}",
                    format_duration(after)
                );
                if !record.removed.is_empty() {
                    let removed = record.removed.iter().copied().collect();
                    text += &format!(". It has removed {}", NodeList(&removed));
                }
                (AutoRemoveState::Idle, text)
            }
            (None, Ok(Some((node, remaining)))) => {
                status.remaining_millis = Some(remaining.as_millis() as u64);
                let time = format_duration(remaining);
                let text =
                    format!("auto-remove will remove node {node} in {time}, unless it returns");
                (AutoRemoveState::Waiting, text)
            }
            (None, Err(obstacle)) => {
                status.reason = Some(obstacle.word().to_owned());
                let whom = status
                    .node
                    .map_or("any node".to_owned(), |it| format!("node {it}"));
                let text = format!("auto-remove will not remove {whom}: {obstacle}");
                (AutoRemoveState::Blocked, text)
            }
        };
        status
    }

    /// Logs the status if more than the remaining time has changed.
    pub(crate) fn log(&mut self, now: Tick, placement: &Placement, peers: &Peers) {
        let status = self.status(now, placement, peers);
        let gist = |it: &AutoRemoveStatus| (it.state, it.after_millis, it.node, it.reason.clone());
        if gist(&status) != gist(&self.logged) {
            match status.state {
                AutoRemoveState::Waiting | AutoRemoveState::Blocked => {
                    warn!(reason = status.reason, "{}", status.text)
                }
                _ => info!("{}", status.text),
            }
            self.logged = status;
        }
    }
}

/// Estimates how many bytes each member would copy of the partitions that this node reports. Each
/// partition counts with its share of the data directory, which includes chunks and overhead.
fn estimate(forecast: &Forecast, used_bytes: u64, cx: &Context<'_>) -> Vec<(NodeId, u64)> {
    let weights = cx.replica.inventory.weights(cx.placement.topology());
    let total = weights.values().sum::<u128>().max(1);
    let mut shares = BTreeMap::<NodeId, u128>::new();
    for transfer in forecast.transfers.iter().filter(|it| it.from == cx.me) {
        let weight = weights.get(&(transfer.assignment, transfer.partition));
        *shares.entry(transfer.to).or_default() += weight.unwrap_or(&0);
    }
    let bytes = |share: u128| (share.saturating_mul(used_bytes.into()) / total) as u64;
    shares.into_iter().map(|(to, it)| (to, bytes(it))).collect()
}
