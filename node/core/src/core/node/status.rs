//! The steps of a node that report its state: members, sizes and health.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_membership::name_keyspaces;
use dunlin_protocol::availability::Report;
use dunlin_protocol::message::{
    ClientRequest, Health, NodeSettings, NodeSummary, Notice, PeerRequest, RepairRequest, ReplyBody,
};
use dunlin_protocol::{
    Canary, KeyspaceId, Moving, NodeList, Now, Replicas, Right, Status, Tick, Version,
};

use super::Node;
use super::machines::repairs;
use super::time::explain;
use crate::core::outbox::Outbox;
use crate::core::repair::Healing;
use crate::core::replica::is_written_early;
use crate::core::timekeeper::Deviation;
use crate::core::topology::Prospect;

/// A node is lagging if its log has made no progress for this long while replies wait for it.
const LAGGING_AFTER: Duration = Duration::from_secs(2);
/// With less, large values are refused, while small ones still fit into the preallocated log.
const LEAST_FREE_BYTES: u64 = 1 << 20;

/// Measures how long replies, a topology or the clock have waited for a stalled disk.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// When they were first seen to wait, since the last progress.
    since: Option<Tick>,
}

impl Backlog {
    /// Notes whether they wait. Called with every timeout.
    pub(super) fn note(&mut self, now: Tick, is_waiting: bool) {
        self.since = is_waiting.then(|| self.since.unwrap_or(now));
    }

    /// Notes that the disk made progress.
    pub(super) fn progressed(&mut self) {
        self.since = None;
    }

    fn age(&self, now: Tick) -> Duration {
        let since = self
            .since
            .filter(|_| !Canary::HungDiskIsHealthy.is_planted());
        since.map_or(Duration::ZERO, |since| now.since(since))
    }
}

impl Node {
    /// What the node tells clients of its files, which its process reads.
    pub(crate) fn own_settings(&mut self) -> &mut NodeSettings {
        &mut self.machines.jobs.topology.own_settings
    }

    /// Builds the reply to a client that asks for the node's status. The sizes may be a second old.
    pub fn status(&self, now: Now) -> ReplyBody {
        let topology = self.gossip.placement().topology();
        let summary = |member: &dunlin_protocol::Member| NodeSummary {
            node: member.id,
            address: member.address.clone(),
            region: member.region.clone(),
            zone: member.zone.clone(),
            alive: self.peers.is_alive(member.id),
            boot: if member.id == self.id {
                self.life.boot
            } else {
                self.peers.boot(member.id)
            },
            round_trip_micros: u32::try_from(self.peers.round_trip(member.id).as_micros())
                .unwrap_or(u32::MAX),
        };
        let (health, reason) = self.health(now);
        let own_sizes = self
            .replica
            .counted_sizes(topology, |node| self.peers.is_alive(node));
        ReplyBody::Status {
            cluster: topology.cluster,
            node: self.id,
            members: topology.members.iter().map(summary).collect(),
            keys: self.keys(),
            keyspaces: own_sizes.into_iter().collect(),
            disk_bytes: self.disk_bytes(),
            suspect_partitions: self.suspect_partitions(),
            copy_rate: self.machines.throttle.nominal_rate(),
            health,
            reason,
        }
    }

    /// The number of keys that users have stored here. The chunks of large values do not count.
    fn keys(&self) -> u64 {
        let totals = self.replica.inventory.totals.iter();
        let of_users = totals.filter(|(keyspace, _)| **keyspace != KeyspaceId::SYSTEM);
        of_users.map(|(_, it)| it.keys).sum()
    }

    /// The size of the data directory on the disk.
    pub(super) fn disk_bytes(&self) -> u64 {
        let stats = self.replica.engine().stats();
        // The directory is measured rarely. The engine's own count is always up to date.
        self.disk_bytes.max(stats.segment_bytes + stats.table_bytes)
    }

    pub(super) fn suspect_partitions(&self) -> u32 {
        Healing::damaged_partitions(&self.gossip, &self.replica).len() as u32
    }

    /// Explains what becomes of the damaged replicas, keyspace by keyspace.
    fn prospects(&self) -> String {
        let topology = self.gossip.placement().topology();
        let (mut stuck, mut waiting, mut down) =
            (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for moving in self.healing.damaged_replicas(&self.gossip, &self.replica) {
            let (soundness, is_alive) = (self.machines.jobs.topology.soundness(), |n| {
                self.peers.is_working(n)
            });
            match soundness.prospect(self.id, moving, topology, is_alive) {
                Prospect::Heals => {}
                Prospect::Waits(nodes) => {
                    waiting.insert(moving.assignment);
                    down.extend(nodes);
                }
                Prospect::Stuck => drop(stuck.insert(moving.assignment)),
            }
        }
        let named = |assignments: BTreeSet<u16>| {
            let all = topology
                .live_keyspaces()
                .filter(|it| assignments.contains(&it.assignment));
            let mut names: BTreeSet<&str> = all.map(|it| it.name.as_str()).collect();
            // The record of the topology is the cluster's own, like all in `system`.
            names.extend(assignments.contains(&Moving::KEEPERS).then_some("system"));
            name_keyspaces(&names.into_iter().map(str::to_owned).collect::<Vec<_>>())
        };
        let mut sentences = Vec::new();
        if !stuck.is_empty() {
            sentences.push(format!(
                "In {} they cannot heal, because too few healthy replicas are left: `dunlin recover` says how to proceed",
                named(stuck)
            ));
        }
        if !waiting.is_empty() {
            sentences.push(format!(
                "In {} they cannot heal without {}: start what is down, or remove permanently lost nodes with `dunlin recover`",
                named(waiting),
                NodeList(&down)
            ));
        }
        if sentences.is_empty() {
            "They heal automatically".to_owned()
        } else {
            sentences.join(". ")
        }
    }

    /// Explains what to do if the data directory was deleted or moved away.
    fn without_directory(&self) -> String {
        let topology = self.gossip.placement().topology();
        let is_only_here = |it: &Replicas| it.voters().all(|holder| holder.node == self.id);
        let sole = topology.live_keyspaces().filter(|keyspace| {
            let assignment = &topology.assignments[usize::from(keyspace.assignment)];
            assignment.partitions.iter().any(is_only_here)
        });
        let sole: Vec<String> = sole.map(|keyspace| keyspace.name.clone()).collect();
        let rest = if sole.is_empty() {
            format!(
                "a restart does not help, but the other replicas have the data: stop the node, and replace it with `dunlin node replace {}`",
                self.id
            )
        } else {
            format!(
                "there is no other replica of its keys in {}, and they are lost once the node stops: copy out what it still serves (`dunlin cp`)",
                name_keyspaces(&sole)
            )
        };
        format!(
            "its data directory was deleted or moved away, and it takes no writes. If it was moved, put it back and restart \
             the node. If it was deleted, {rest}"
        )
    }

    /// Returns the refusal of a request for the newest topology, or for a keyspace that has lost
    /// its name there, if this node knows that it has an old one. A client with an even older
    /// topology still gets this one, and so learns of other nodes.
    pub(super) fn old_topology(
        &self,
        request: &ClientRequest,
        now: Tick,
    ) -> Option<(Status, String)> {
        let topologies = &self.gossip.topologies;
        if !topologies.is_outdated() || Canary::SickNodeVouches.is_planted() {
            return None;
        }
        let is_asked = matches!(request, ClientRequest::Topology { epoch } if *epoch >= self.placement().epoch());
        let is_displaced = self.unstored.age(now) >= LAGGING_AFTER
            && (request.needs()).is_some_and(|it| topologies.is_displacing(it.0));
        (is_asked || is_displaced).then(|| (Status::NotReady, Report::OLD_TOPOLOGY.to_owned()))
    }

    /// Notes which members this node still awaits after a rollback, and ends its replica's wait.
    pub(super) fn review_rollback(&mut self, now: Now) {
        self.machines.jobs.topology.unmet = self.gossip.unmet_since_rollback(&self.peers, now);
        let lives = &self.gossip.lives;
        if !lives.is_unsynced() {
            return;
        }
        let unsynced = self.replica.unsynced.get_or_insert_default();
        if lives.is_rolled_back() {
            return;
        }
        unsynced.met_at.get_or_insert(now.tick);
        // Version 1 has no catch-up.
        if unsynced.is_over || !repairs(self.gossip.placement()) {
            self.replica.unsynced = None;
            self.gossip.lives.end_sync(now.wall);
        }
    }

    /// Returns the refusal of a write while members are awaited. A later topology in their copies
    /// may have moved the key already, and nothing would take the write to its new replicas.
    #[inline]
    pub(super) fn early_write(
        &mut self,
        request: &ClientRequest,
        now: Now,
    ) -> Option<(Status, String)> {
        if !self.gossip.lives.is_rolled_back() || request.needs()?.1 != Right::Write {
            return None;
        }
        if let ClientRequest::Operate(it) | ClientRequest::OperateAt(it, _) = request
            && is_written_early(it.keyspace, &it.key)
        {
            return None;
        }
        self.review_rollback(now);
        let wait = self.machines.jobs.topology.awaited_copies()?;
        Some((Status::NotReady, format!("it takes no writes yet: {wait}")))
    }

    /// For how long the disk has made no progress. The clock's reserve shows that on an idle node.
    fn stall(&self, now: Tick) -> Duration {
        self.backlog.age(now).max(self.unreserved.age(now))
    }

    /// Tells all members what this node cannot do, and what it needs of quotas.
    pub(super) fn send_notice(&mut self, now: Now, out: &mut dyn Outbox) {
        let (mut notice, engine) = (Notice::default(), self.replica.engine());
        let stall = self.stall(now.tick).max(self.unstored.age(now.tick));
        notice.is_stuck = engine.is_poisoned() || stall >= LAGGING_AFTER;
        notice.is_full = engine.is_disk_full();
        let is_rolled_back = self.gossip.lives.is_rolled_back();
        self.with_coordinator(now, out, |coordinator, cx| {
            notice.is_rolled_back = is_rolled_back && cx.has_version(Version::UPKEEP);
            notice.demand = coordinator.share_quotas(cx);
            if cx.has_version(Version::OVERLOAD) && cx.peers.note(cx.me, notice.clone(), now.tick) {
                let request = PeerRequest::Repair(RepairRequest::Notice(notice));
                let (me, members) = (cx.me, &cx.placement.topology().members);
                for member in members.iter().filter(|it| it.id != me) {
                    cx.tell(member.id, &request);
                }
            }
        });
    }

    /// Returns the node's worst problem with an explanation, or [`Health::Ready`].
    pub(super) fn health(&self, now: Now) -> (Health, String) {
        let (health, reason) = self.own_health(now);
        let unsynced = || {
            Some(
                self.replica
                    .unsynced
                    .as_ref()
                    .filter(|it| !it.is_open)?
                    .explain(),
            )
        };
        match (self.machines.jobs.topology.awaited_copies()).or_else(unsynced) {
            Some(wait) if reason.is_empty() => (health, wait),
            Some(wait) => (health, format!("{reason}. Besides, {wait}")),
            None => (health, reason),
        }
    }

    fn own_health(&self, now: Now) -> (Health, String) {
        let engine = self.replica.engine();
        if self.directory_gone {
            return (Health::Failed, self.without_directory());
        }
        if engine.is_poisoned() {
            let cause = engine.first_failure().unwrap_or("its log names the cause");
            let reason = format!(
                "its storage failed: {cause}. Restart the node, so that it takes writes again"
            );
            return (Health::Failed, reason);
        }
        if let Some((_, why)) = self.gossip.founding() {
            return (Health::Starting, why);
        }
        if !self.is_ready() {
            let strangers = self.persistent_strangers(now.tick);
            let reason = strangers.unwrap_or_else(|| self.unconfirmed_clock());
            return (Health::Starting, reason);
        }
        let sickness = self.sickness(now.tick);
        if self.is_drained {
            let before = sickness.map_or(String::new(), |(_, why)| why + "; ");
            let reason = format!(
                "{before}it is drained, and can be stopped: it serves clients again after its next start, or after `dunlin node drain {} --undo`",
                self.id
            );
            return (Health::Drained, reason);
        }
        if let Some(sickness) = sickness {
            return sickness;
        }
        match self.suspect_partitions() {
            0 => {}
            count => {
                let reason = format!(
                    "{count} of its partitions may have lost data, and it does not answer for them: `dunlin verify` on that machine says what is damaged. {}",
                    self.prospects()
                );
                return (Health::Suspect, reason);
            }
        }
        if let Some(trouble) = self.unreadable_data() {
            return trouble;
        }
        if let Some(reason) = self.persistent_strangers(now.tick) {
            return (Health::Lagging, reason);
        }
        if !self.clock.is_confirmed() {
            let reason = format!(
                "{}, so it decides no serial operations: check the connections to the other regions",
                Report::REGIONAL_CLOCK
            );
            return (Health::Lagging, reason);
        }
        match self.gossip.timekeeper.deviation() {
            None | Some(Deviation::Slewing { .. }) if self.shedding.is_overloaded() => {
                let reason = format!(
                    "{}, so it or its clients refuse some requests. `dunlin top` shows the load: lower it, or add nodes",
                    Report::OVERLOADED
                );
                (Health::Ready, reason)
            }
            None if self
                .disk_space
                .is_some_and(|it| it.free_bytes < LEAST_FREE_BYTES) =>
            {
                let effect = "so it stores only small values, and not for long";
                (Health::Ready, format!("{}, {effect}", Report::NO_SPACE))
            }
            None if self.healing.was_full => {
                let effect = "to spare, and will be full again under load";
                (Health::Ready, format!("{} {effect}", Report::NO_SPACE))
            }
            Some(slewing @ Deviation::Slewing { .. }) => (Health::Ready, explain(slewing)),
            Some(deviation) => (Health::Lagging, explain(deviation)),
            None => (Health::Ready, self.clock_remarks(now)),
        }
    }

    /// Explains why the disk takes no writes, if it does not.
    fn sickness(&self, now: Tick) -> Option<(Health, String)> {
        let (is_full, stall) = (self.replica.engine().is_disk_full(), self.stall(now));
        let health = if is_full {
            Health::Full
        } else {
            Health::Lagging
        };
        let reason = if self.unstored.age(now) >= LAGGING_AFTER {
            let cause = if is_full { "is full" } else { "hangs" };
            format!("{}: check whether its disk {cause}", Report::OLD_TOPOLOGY)
        } else if stall >= LAGGING_AFTER {
            let (hangs, seconds) = (Report::DISK_HANGS, stall.as_secs());
            format!("{hangs} for {seconds} s, although some are waiting")
        } else if is_full {
            let effect =
                "it refuses writes until there is free space; reads and deletes still work";
            format!("{}: {effect}", Report::DISK_FULL)
        } else {
            return None;
        };
        Some((health, reason))
    }
}
