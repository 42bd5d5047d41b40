//! The operator turns auto-remove on, and does nothing about the outage that follows.

use std::time::Duration;

use dunlin_node_core::Node;
use dunlin_protocol::message::AutoRemoveStatus;
use dunlin_protocol::{Mark, NodeId};
use tokio::time::timeout;

use super::Operator;
use super::recovery::TIMEOUT;
use crate::faults::{Fault, Kind};
use crate::random::Random;
use crate::site::Site;
use crate::trial::coverage::{REBUILT, REBUILT_AGAIN, REBUILT_IN_REGIONS};
use crate::trial::invariant::Invariant;
use crate::trial::removals::{DELAY, LOOK, need_for, peers};

/// How long an outage lasts, unless a removal is due or in progress.
const OUTAGE: Duration = Duration::from_secs(20);
/// How long a removal may take to begin, once nothing is in its way.
const BEGINS_WITHIN: Duration = Duration::from_secs(30);
/// Free space that suffices for any removal.
const AMPLE_BYTES: u64 = 1 << 40;

impl Operator {
    pub(super) async fn rely_on_auto_remove(&self, node: usize, random: &mut Random) -> bool {
        let (journal, world) = (&self.journal, self.world());
        let is_cramped = random.chance(0.08);
        world.report_free_bytes(if is_cramped { 0 } else { AMPLE_BYTES });
        self.say("turns auto-remove on");
        // An upgrade may have to wait for the operator's later changes.
        let limit = journal.healed_at().since(journal.now()) + OUTAGE;
        let is_on = timeout(limit, self.set_auto_remove(Some(DELAY)))
            .await
            .is_ok();
        if is_on {
            journal
                .spared
                .set(is_cramped.then_some((node, "the disks have no space")));
            if self.cause_outage(node, random).await {
                let holders = self.holders();
                let second = holders[random.index(holders.len())];
                if self.cause_outage(second, random).await {
                    journal.marks.borrow_mut().insert(REBUILT_AGAIN);
                }
            }
        }
        self.say("turns auto-remove off");
        self.set_auto_remove(None).await;
        world.report_free_bytes(AMPLE_BYTES);
        is_on
    }

    /// Takes a node down for a while. Returns whether it was removed.
    async fn cause_outage(&self, node: usize, random: &mut Random) -> bool {
        let (journal, faults) = (&self.journal, self.plan_outage(node, random).await);
        let is_gone = self.endure(node, &faults, random.chance(0.25)).await;
        journal.spared.set(None);
        faults.iter().for_each(|it| self.world().release(&it.kind));
        journal.outage_ended_at.set(journal.now());
        let mut marks = journal.marks.borrow_mut();
        marks.extend(is_gone.then_some(REBUILT));
        marks.extend((is_gone && journal.plan.layout.has_regions()).then_some(REBUILT_IN_REGIONS));
        is_gone
    }

    async fn set_auto_remove(&self, after: Option<Duration>) {
        let set = async || self.client.set_auto_remove(after, TIMEOUT).await;
        self.journal.insist("set auto-remove", set).await;
    }

    /// Generates faults that make a node look dead to some members, or to all.
    async fn plan_outage(&self, node: usize, random: &mut Random) -> Vec<Fault> {
        let mut others = self.world().members();
        others.retain(|it| *it != node);
        random.shuffle(&mut others);
        let cut = |node, others: &[usize]| {
            let others = others.iter().copied().map(Site::Node).collect();
            Fault::new(Kind::BadLinks {
                node,
                others,
                loss: 1.0,
                by: Duration::ZERO,
            })
        };
        match (random.below(12), &others[..]) {
            (0..=2, [_, rest @ ..]) if !rest.is_empty() => vec![cut(node, rest)],
            (3, [other, ..]) => vec![Fault::partition([node, *other])],
            (4, [one, other, ..]) => vec![Fault::crash(node), cut(*one, &[*other])],
            (5, _) => {
                self.drain(node).await;
                vec![Fault::crash(node)]
            }
            (6, _) => vec![Fault::one_way([node])],
            (7 | 8, _) => vec![Fault::partition([node])],
            (9, _) => {
                let mark =
                    random.weighted(&[(1, Mark::ProposesRemoval), (1, Mark::RetargetDecided)]);
                vec![Fault::crash(node), Fault::new(Kind::CrashAfter { mark })]
            }
            _ => vec![Fault::crash(node)],
        }
    }

    /// Drains a node, which must be spared if that succeeds.
    async fn drain(&self, node: usize) {
        let (id, machine) = (NodeId(node as u64), self.world().machine(node));
        self.say(format!("drains node {node}"));
        let drain = dunlin_node_core::admin::drain::drain(&self.client, id, TIMEOUT);
        let is_drained = Box::pin(drain).await.is_ok();
        // Without a quorum of keepers the drain ends unrecorded. The command needs `--force` then.
        let record = machine
            .probe()
            .and_then(|it| it.inspect(|node, _| node.placement().extension().cloned())?);
        if is_drained && record.is_some_and(|it| it.auto_remove.drained.contains(&id)) {
            self.journal.spared.set(Some((node, "it was drained")));
        }
    }

    /// Keeps up the faults until the node is gone, or nothing more is to be expected. Returns
    /// whether it is gone.
    async fn endure(&self, node: usize, faults: &[Fault], returns_early: bool) -> bool {
        let (journal, world, id) = (&self.journal, self.world(), NodeId(node as u64));
        world.note(format!("node {node} has an outage"));
        let hold = || faults.iter().for_each(|it| world.hold(it.clone()));
        hold();
        let (began, healed_at) = (journal.now(), journal.healed_at());
        let (mut hindered_at, mut is_late) = (began, began > healed_at);
        // Other faults restart the countdown, so most outages outlast them.
        let since = if returns_early {
            began
        } else {
            began.max(healed_at)
        };
        loop {
            // The end of the round's faults ends these, too.
            let left = healed_at.since(journal.now()) + Duration::from_millis(2);
            journal
                .pause(if is_late { LOOK } else { left.min(LOOK) })
                .await;
            let now = journal.now();
            if now > healed_at && !std::mem::replace(&mut is_late, true) {
                hold();
            }
            let (lasted, status) = (now.since(since), self.auto_remove_status(node));
            let is_removed = status.removed.contains(&id);
            if !is_late || !self.is_removable(node, &status) {
                hindered_at = now;
            }
            if is_removed && journal.topology().member(id).is_none() {
                return true;
            } else if now.since(hindered_at) > BEGINS_WITHIN {
                journal.fail(Invariant::DeadNodesGo.broken(status.text));
                return false;
            } else if is_removed && !returns_early && lasted < 3 * OUTAGE {
                continue;
            } else if hindered_at == now && (is_removed || lasted > OUTAGE) {
                return false;
            }
        }
    }

    /// Returns the status at the member with the newest topology, other than `node`.
    fn auto_remove_status(&self, node: usize) -> AutoRemoveStatus {
        let others = self.world().members().into_iter().filter(|it| *it != node);
        let probes = others.filter_map(|it| self.world().machine(it).probe());
        let newest = probes.max_by_key(|it| it.topology().map(|it| it.epoch));
        let status = newest.and_then(|it| it.inspect(Node::auto_remove_status));
        status.unwrap_or_default()
    }

    /// Whether a node is the only thing amiss, and the cluster can do without it.
    fn is_removable(&self, node: usize, status: &AutoRemoveStatus) -> bool {
        let (world, topology) = (self.world(), self.journal.topology());
        let members = topology.members.iter().map(|it| it.id.0 as usize);
        let others = Vec::from_iter(members.filter(|it| *it != node));
        let is_fit =
            |it: &usize| peers(world, *it) == others && world.machine(*it).complaint().is_none();
        // Nothing is removed while an upgrade is unfinished.
        let is_upgraded = |it: &usize| {
            let version = |node: &Node, _| node.placement().extension().map(|it| it.version);
            let machine = world.machine(*it);
            machine.probe().and_then(|it| it.inspect(version)?) >= Some(machine.program())
        };
        status.after_millis.is_some()
            && status.reason.as_deref() != Some("drained")
            && self.journal.spared.get().is_none()
            && topology.dropping_keyspaces().next().is_none()
            && world.is_settled()
            && need_for(&topology, NodeId(node as u64), status.removed.len()).is_none()
            && others.iter().all(is_fit)
            && others.iter().all(is_upgraded)
    }
}
