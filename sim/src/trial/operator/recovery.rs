//! Machines are lost, and the operator follows the runbooks with the code of the real commands.
//! What these say may be lost is noted. All else must survive.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dunlin_client::Client;
use dunlin_node::Node;
use dunlin_node::admin::loss::{self, Doubt, KeyspaceLoss};
use dunlin_node::admin::region_loss::RegionLoss;
use dunlin_node::admin::{AdminError, Statuses, recovery};
use dunlin_protocol::phrase::STOP_NODE;
use dunlin_protocol::{KeyspaceId, NodeId, PartitionId, Replicas, Serial, Tick, Topology};

use super::Operator;
use crate::cluster::Result;
use crate::faults::Fault;
use crate::machine::clock::RESYNC;
use crate::machine::member::Role;
use crate::random::Random;
use crate::trial::journal::facts::Loss;
use crate::trial::part::Part;

/// The time limit of one request of a command.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);
/// A node that has adopted a time names it if its own clock is 5 s off, which may be off by 1.5 s.
const NAMED_DEVIATION: Duration = Duration::from_secs(3);
/// The time after the faults in which most nodes learn their watermarks.
const WATERMARKS_WITHIN: Duration = Duration::from_secs(5);

/// A loss of machines.
pub(super) struct Accident {
    at: Tick,
    /// The topologies that the nodes had, including the lost ones.
    known: Vec<Arc<Topology>>,
}

impl Operator {
    /// Call this right before machines are lost.
    pub(super) fn note_accident(&self) {
        let (at, mut accident) = (self.journal.now(), self.accident.borrow_mut());
        let accident = accident.get_or_insert(Accident {
            at,
            known: Vec::new(),
        });
        accident
            .known
            .extend(self.world().machines.iter().filter_map(|it| it.topology()));
        accident
            .known
            .extend(self.world().adoptions().pop().map(|it| it.after));
    }

    pub(in crate::trial) fn has_lost_machines(&self) -> bool {
        self.accident.borrow().is_some()
    }

    fn is_lost(&self, node: NodeId) -> bool {
        self.world()
            .machines
            .get(node.0 as usize - 1)
            .is_none_or(|it| it.role() != Role::Member)
    }

    /// Whether a replica knows of damage, and a bit has really flipped on its disk.
    fn is_rotten(&self, node: NodeId, keyspace: KeyspaceId, partition: PartitionId) -> bool {
        let machine = self
            .world()
            .machines
            .get(node.0 as usize - 1)
            .filter(|it| it.has_flipped());
        machine
            .and_then(|it| it.probe())
            .is_some_and(|it| it.is_damaged(keyspace, partition))
    }

    /// Loses machines for good. They may be cut off first, so that only they have the last writes.
    async fn lose(&self, nodes: &[usize], cut: Fault, random: &mut Random) {
        // A node that restarts has no watermarks, so under faults the commands seldom vouch.
        let is_sudden = random.chance(0.4);
        if is_sudden {
            let left = self.journal.healed_at().since(self.journal.now());
            self.journal.net.sleep(left + WATERMARKS_WITHIN).await;
        }
        if is_sudden || random.chance(0.5) {
            let length = random.millis(500, 3_000);
            self.journal.net.inject(cut.lasting(length));
            self.journal.net.sleep(length).await;
        }
        self.world()
            .note(format!("the machines {nodes:?} are lost for good"));
        self.note_accident();
        nodes.iter().for_each(|it| self.world().machine(*it).lose());
    }

    pub(super) async fn lose_region(&self, random: &mut Random) -> bool {
        let regions = self.regions();
        if regions.len() < 2 {
            return false;
        }
        let (region, _) = regions[random.index(regions.len())];
        self.lose(
            &self.world().nodes_in(region),
            Fault::cut_off(region),
            random,
        )
        .await;
        self.journal
            .insist("remove a region", async || self.remove_region(region).await)
            .await;
        true
    }

    pub(super) async fn lose_nodes(&self, random: &mut Random) -> bool {
        let (mut nodes, regions) = (self.holders(), self.regions());
        if nodes.len() < 2 {
            return false;
        }
        random.shuffle(&mut nodes);
        let any = 1 + random.index(nodes.len() - 1);
        nodes.truncate(random.weighted(&[(1, nodes.len().div_ceil(2)), (1, any)]));
        // Clients mostly stay with the doomed nodes, which otherwise acknowledge nothing alone.
        let (members, keeps_clients) = (self.world().members().into_iter(), random.chance(0.75));
        let cut = Fault::partition(members.filter(|it| nodes.contains(it) != keeps_clients));
        self.lose(&nodes, cut, random).await;
        self.journal
            .insist("recover", async || self.recover().await)
            .await;
        for (region, _) in regions {
            if self
                .world()
                .members()
                .iter()
                .all(|it| self.world().region_of(*it) != region)
            {
                self.journal
                    .insist("remove a region", async || self.remove_region(region).await)
                    .await;
            }
        }
        true
    }

    /// Connects anew, as each real command does. An older client may know only lost nodes, or an
    /// epoch that was lost with them.
    pub(super) async fn start_command(&self) -> Result<Client> {
        Ok(Box::pin(self.journal.net.client()).await?)
    }

    /// `dunlin region remove --accept-loss`.
    async fn remove_region(&self, region: &str) -> Result {
        let _alone = self.recovering.lock().await;
        let client = &self.start_command().await?;
        let loss = Box::pin(RegionLoss::assess(client, region, TIMEOUT)).await?;
        self.say(format!("removes a region: {loss:?}"));
        self.note_loss(&loss.keyspaces, loss.has_keepers);
        Box::pin(loss.accept(client, TIMEOUT))
            .await
            .inspect_err(|it| self.heed(it))?;
        self.conclude(client, false);
        Ok(())
    }

    /// `dunlin recover --accept-loss`, if it names only what is really lost.
    async fn recover(&self) -> Result {
        let _alone = self.recovering.lock().await;
        let client = &self.start_command().await?;
        let statuses = Statuses::ask(client, client.status().await?, TIMEOUT).await?;
        let damage = Box::pin(recovery::assess(client, &statuses)).await?;
        let has_flipped = |node: &NodeId| self.world().machine(node.0 as usize).has_flipped();
        if !damage.gone.iter().all(|it| self.is_lost(*it))
            || !damage.damaged.keys().all(has_flipped)
        {
            return Err(format!(
                "not all is lost of {:?} and {:?}",
                damage.gone, damage.damaged
            )
            .into());
        }
        let losses = Box::pin(KeyspaceLoss::assess(client, &damage, TIMEOUT)).await;
        self.say(format!(
            "gives up {:?} and {:?}: {losses:?}",
            damage.gone, damage.damaged
        ));
        let salvages = !damage.damaged.is_empty();
        self.note_loss(
            &losses,
            salvages || !damage.topology.keepers.has_quorum(|it| !self.is_lost(it)),
        );
        Box::pin(recovery::accept_loss(client, &damage))
            .await
            .inspect_err(|it| self.heed(it))?;
        self.conclude(client, salvages);
        self.journal.act(Part::Recover);
        Ok(())
    }

    /// Stops new nodes if a command says so. Only the lost nodes may have known of them.
    fn heed(&self, error: &AdminError) {
        for node in self.world().members() {
            let machine = self.world().machine(node);
            let is_new = machine.probe().is_some_and(|it| it.version().is_none())
                || error.to_string().contains(&format!("new node {node} "));
            if is_new && error.to_string().contains(STOP_NODE) {
                self.say(format!("stops the new node {node}"));
                machine.lose();
            }
        }
    }

    /// Notes what a command has announced. A key may lose writes at a quorum only if the command
    /// says so of its keyspace, and the key's own replicas bear that out.
    fn note_loss(&self, told: &[KeyspaceLoss], is_upheaval: bool) {
        let (journal, world) = (&self.journal, self.world());
        self.note_accident();
        let accident = self.accident.borrow();
        let Accident { at, known } = accident.as_ref().expect("it was just noted");
        let has_quorum =
            |it: &KeyspaceLoss| matches!(it.loss, loss::Loss::Home | loss::Loss::Majority);
        if is_upheaval || told.iter().any(has_quorum) {
            journal.facts.borrow_mut().upheavals.push(*at..Tick::NEVER);
        }
        for (key, subject) in journal.plan.keys.iter().enumerate() {
            let (id, topology) = (journal.keyspace_of(key), journal.topology());
            let is_rotten =
                |node| self.is_rotten(node, id, topology.partition_of(id, subject.name.as_bytes()));
            let is_left = |node| !self.is_lost(node) && !is_rotten(node);
            let placements =
                Vec::from_iter(known.iter().filter_map(|it| journal.replicas(key, it)));
            let nodes = BTreeSet::from_iter(placements.iter().flat_map(|it| it.nodes()));
            let is_harmed = placements.iter().any(|replicas| {
                // The lost nodes may have finished a move without the others hearing of it.
                let mut moved = Replicas::clone(replicas);
                moved.finish(moved.number);
                !replicas.meets_every_quorum(is_left) || !moved.meets_every_quorum(is_left)
            });
            let (has_rot, told) = (
                nodes.iter().any(|it| is_rotten(*it)),
                told.iter().find(|it| it.id == id),
            );
            if !has_rot && told.is_none_or(|it| it.loss == loss::Loss::Nothing) {
                continue;
            }
            let region_of = |node: &NodeId| world.region_of(node.0 as usize);
            let regions =
                BTreeSet::from_iter(nodes.iter().filter(|it| !is_left(**it)).map(region_of));
            let vouched = |millis: Option<u64>| match millis.filter(|_| !has_rot) {
                Some(millis) => {
                    Tick(0)
                        + journal
                            .net
                            .elapsed()
                            .saturating_sub(Duration::from_millis(millis))
                }
                None => Tick(0),
            };
            let is_old = told.is_some_and(|it| it.doubt == Some(Doubt::OldRelease));
            let seen = journal.observations(key).into_iter();
            let sound = seen
                .filter(|it| it.is_up_to_date && !world.machine(it.node.0 as usize).has_flipped());
            let is_unrecorded = *at < journal.facts.borrow().upgraded_at;
            journal.key(key).losses.push(Loss {
                is_unrecorded,
                kept: sound.map(|it| it.head.version).collect(),
                time: *at..Tick::NEVER,
                has_quorum: is_old || is_harmed && (has_rot || told.is_some_and(has_quorum)),
                fresh: vouched(told.and_then(|it| it.fresh_millis)),
                complete: vouched(told.and_then(|it| it.complete_millis)),
                spares_a_region: nodes.iter().any(|it| !regions.contains(&region_of(it))),
                regions,
            });
        }
    }

    /// Ends a recovery. After a salvage, and before version 3, a quorum may miss a record until the
    /// replicas are in sync (docs/protocol.md 2.5).
    fn conclude(&self, client: &Client, has_salvaged: bool) {
        self.say("has recovered the cluster");
        let (now, mut facts) = (self.journal.stamp(), self.journal.facts.borrow_mut());
        let is_upgraded = self
            .accident
            .borrow()
            .as_ref()
            .is_some_and(|it| facts.upgraded_at < it.at);
        if is_upgraded && !has_salvaged {
            facts.close_losses(now);
        }
        // Only the lost nodes may have known that a machine has joined.
        let topology = client.topology();
        for node in self.world().members() {
            if topology.member(NodeId(node as u64)).is_none() {
                self.world().machine(node).lose();
            }
        }
    }

    /// Whether so many replicas are lost or rotten that the others may not go on without an
    /// operator (docs/protocol.md 2.5).
    fn needs_recovery(&self) -> bool {
        let topology = self.journal.topology();
        let is_stuck = |id, partition| {
            let is_left = |node| !self.is_lost(node) && !self.is_rotten(node, id, partition);
            let replicas = topology
                .replicas(id, partition)
                .expect("the keyspace lives");
            let region_of = |node| topology.member(node).map(|it| &it.region);
            let lacks_half = |node| {
                let local = replicas
                    .old
                    .iter()
                    .filter(|it| region_of(it.node) == region_of(node));
                let left = replicas
                    .voters()
                    .filter(|it| region_of(it.node) == region_of(node) && is_left(it.node));
                2 * left.count() < local.count()
            };
            let is_off = topology
                .replication(id)
                .is_some_and(|it| it.serial == Serial::Off);
            let mut lost = replicas
                .voters()
                .map(|it| it.node)
                .filter(|it| !is_left(*it));
            is_off && !replicas.has_quorum(|node| !self.is_lost(node))
                || lost
                    .any(|node| !replicas.meets_every_quorum(is_left) || is_off && lacks_half(node))
        };
        let is_keeper = |node: NodeId| {
            !self.is_lost(node)
                && !self.is_rotten(node, KeyspaceId::TOPOLOGY, topology.own_partition())
                && {
                    let machine = self.world().machine(node.0 as usize);
                    !machine.has_flipped()
                        || machine
                            .engine()
                            .is_none_or(|it| it.suspect_partitions().is_empty())
                }
        };
        let mut ids = topology.live_keyspaces().map(|it| it.id);
        let mut dropping = topology.dropping_keyspaces();
        dropping.any(|it| {
            topology
                .drop_waits_for(it, |node, _| !self.is_lost(node))
                .is_some()
        }) || !topology.keepers.has_quorum(is_keeper)
            || ids.any(|id| topology.partitioning.all().any(|it| is_stuck(id, it)))
    }

    /// Does what `status` advises once the faults have ended, but only where the manual says that
    /// it takes an operator. Never returns.
    pub(in crate::trial) async fn attend(self: Rc<Self>) {
        let (journal, mut was_stuck) = (&self.journal, false);
        loop {
            journal.net.sleep(RESYNC * 2).await;
            self.unlock_volumes().await;
            self.delete_lost_values().await;
            Box::pin(self.give_up_misled()).await;
            // `recover` leaves a member alone that has never run.
            let newcomers = journal.topology().newcomers.clone().into_keys();
            for node in newcomers.filter(|it| {
                self.world()
                    .machines
                    .get(it.0 as usize - 1)
                    .is_none_or(|it| it.role() == Role::Gone)
            }) {
                self.say(format!(
                    "removes node {node}, which was lost while it was new"
                ));
                tokio::time::timeout(TIMEOUT, self.world().leave(node.0 as usize))
                    .await
                    .ok();
            }
            let is_stuck = self.needs_recovery();
            if std::mem::replace(&mut was_stuck, is_stuck)
                && is_stuck
                && let Err(error) = Box::pin(self.recover()).await
            {
                journal.remark(|| format!("cannot recover: {error}"));
            }
            for node in self
                .world()
                .members()
                .into_iter()
                .filter(|_| self.has_wrong_time())
            {
                if self
                    .world()
                    .machine(node)
                    .complaint()
                    .is_some_and(|it| it.starts_with(Node::CLOCK_DIFFERS))
                {
                    self.say(format!("accepts the clock of node {node}"));
                    let client = self.client.clone();
                    // If it fails, the complaint stays.
                    tokio::task::spawn_local(async move {
                        // The command connects anew, so it knows the present members.
                        client.refresh_topology().await.ok();
                        client.accept_clock(NodeId(node as u64), TIMEOUT).await
                    });
                }
            }
        }
    }

    /// Deletes `LIVES` on all nodes if an old release has locked one out (docs/operations.md).
    async fn unlock_volumes(&self) {
        let (net, members) = (&self.journal.net, self.world().members());
        if !members
            .iter()
            .any(|it| self.world().machine(*it).is_locked_out.get())
        {
            return;
        }
        self.say("deletes LIVES on all nodes");
        members.iter().for_each(|it| net.crash(*it));
        net.sleep(Duration::from_millis(2)).await;
        for node in members {
            let mut files = net.files(node);
            files.retain(|(name, _)| name != "LIVES");
            net.replace_files(node, &files);
            self.world().machine(node).is_locked_out.set(false);
            net.restart(node);
        }
    }

    /// Gives up a node that has used a wrong time which the others never adopted, if its status
    /// advises to replace it (docs/clocks.md).
    async fn give_up_misled(&self) {
        let is_advised = |node: &usize| {
            self.world()
                .machine(*node)
                .complaint()
                .is_some_and(|it| it.contains(&format!("dunlin node replace {node}")))
        };
        let is_misled = self.journal.facts.borrow().misled_at.is_some();
        if let Some(node) = self
            .world()
            .members()
            .into_iter()
            .find(is_advised)
            .filter(|_| is_misled)
        {
            self.say(format!(
                "stops node {node} for good, which has used a wrong time"
            ));
            self.note_accident();
            self.world().machine(node).lose();
            self.journal
                .insist("recover", async || self.recover().await)
                .await;
        }
    }

    /// Whether the cluster has gone by a time that its nodes may complain about.
    pub(in crate::trial) fn has_wrong_time(&self) -> bool {
        let facts = self.journal.facts.borrow();
        facts.misled_at.is_some() || facts.lead.max(facts.lag) > NAMED_DEVIATION
    }
}
