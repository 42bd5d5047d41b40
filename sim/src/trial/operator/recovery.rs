//! After a loss, the operator follows the runbooks with the code of the real commands.
//! What these say may be lost is noted. All else must survive.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use dunlin_client::Client;
use dunlin_node_core::Node;
use dunlin_node_core::admin::loss::{self, Doubt, KeyspaceLoss};
use dunlin_node_core::admin::recovery::{Damage, Progress, Undecided};
use dunlin_node_core::admin::region_loss::RegionLoss;
use dunlin_node_core::admin::{AdminError, Statuses, recovery};
use dunlin_protocol::message::ReplyBody;
use dunlin_protocol::phrase::{STOP_NODE, STRANGERS, awaits_rollback};
use dunlin_protocol::{
    Holder, KeyspaceId, Member, NodeId, PartitionId, Replicas, Serial, Stamp, Tick, Version,
};

use super::Operator;
use super::accidents::Accident;
use crate::cluster::Result;
use crate::machine::clock::RESYNC;
use crate::machine::member::Role;
use crate::trial::invariant::Invariant;
use crate::trial::journal::facts::Loss;
use crate::trial::journal::observation::Observation;
use crate::trial::part::Part;

/// The time limit of one request of a command.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);
/// A node that has adopted a time names it if its own clock is 5 s off, which may be off by 1.5 s.
const NAMED_DEVIATION: Duration = Duration::from_secs(3);

/// The damage that a successful `recover` has seen.
pub(super) struct Run {
    /// The number of bits that had flipped on all disks when it began.
    flips: u32,
    /// The members and their damaged partitions.
    damaged: BTreeSet<(usize, PartitionId)>,
}

impl Operator {
    /// Connects anew, as each real command does. An older client may know only lost nodes, or an
    /// epoch that was lost with them.
    pub(super) async fn start_command(&self) -> Result<Client> {
        Ok(Box::pin(self.journal.net.client()).await?)
    }

    /// `dunlin region remove --accept-loss`.
    pub(super) async fn remove_region(&self, region: &str) -> Result {
        let _alone = self.recovering.lock().await;
        let client = &self.start_command().await?;
        let loss = Box::pin(RegionLoss::assess(client, region, TIMEOUT)).await;
        let loss = loss.inspect_err(|it| self.heed(it))?;
        self.say(format!("removes a region: {loss:?}"));
        self.note_loss(&loss.keyspaces, &loss.undecided, loss.has_keepers);
        Box::pin(loss.accept(client, TIMEOUT))
            .await
            .inspect_err(|it| self.heed(it))?;
        self.conclude(client, false);
        Ok(())
    }

    /// `dunlin recover --accept-loss`, if it names only what is really lost.
    pub(super) async fn recover(&self) -> Result {
        let _alone = self.recovering.lock().await;
        let client = &self.start_command().await?;
        let statuses = Statuses::ask(client, client.status().await?, TIMEOUT).await?;
        let damage = Box::pin(recovery::assess(client, &statuses)).await;
        let damage = damage.inspect_err(|it| self.heed(it))?;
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
        let (mut run, mut salvages) = (self.begin_run(&damage), !damage.damaged.is_empty());
        let has_keepers = damage.topology.keepers.has_quorum(|it| !self.is_lost(it));
        self.note_loss(&losses, &damage.undecided, salvages || !has_keepers);
        let progress = |step: Progress<'_>| {
            if let Progress::MoreDamage(more) = step {
                self.say(format!("also gives up {:?}", more.damaged));
                self.note_loss(&[], &more.undecided, true);
                salvages = true;
            } else if !salvages {
                self.conclude(client, false);
            }
            run.damaged.extend(self.damaged_partitions());
        };
        let ended = tokio::select! {
            biased;
            ended = Box::pin(recovery::accept_loss_with(client, &damage, progress)) => ended,
            never = self.note_new_damage(&damage), if !damage.damaged.is_empty() => never,
        };
        ended.inspect_err(|it| self.heed(it))?;
        if salvages {
            self.conclude(client, true);
        }
        self.last_run.replace(Some(run));
        self.journal.act(Part::Recover);
        Ok(())
    }

    /// `recover` accepts all damage of the nodes that it names, including what they find meanwhile.
    async fn note_new_damage(&self, damage: &Damage) -> ! {
        let mut known = self.damaged_partitions();
        loop {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let mut found = self.damaged_partitions();
            found.retain(|(node, _)| damage.damaged.contains_key(&NodeId(*node as u64)));
            if !found.is_subset(&known) {
                known.extend(found);
                self.note_loss(&[], &damage.undecided, true);
            }
        }
    }

    /// Checks that a run of `recover` has a cause that the last one did not have.
    fn begin_run(&self, damage: &Damage) -> Run {
        let run = Run {
            flips: self.world().machines.iter().map(|it| it.flips()).sum(),
            damaged: self.damaged_partitions(),
        };
        if let Some(last) = &*self.last_run.borrow()
            && damage.gone.is_empty()
            && last.flips == run.flips
            && !run.damaged.is_empty()
            && run.damaged.is_subset(&last.damaged)
        {
            let how = format!("it needs a second run for {:?}", damage.damaged);
            self.journal.fail(Invariant::RecoverIsRight.broken(how));
        }
        run
    }

    fn damaged_partitions(&self) -> BTreeSet<(usize, PartitionId)> {
        let topology = self.journal.topology();
        let ids = topology.live_keyspaces().map(|it| it.id);
        let ids = Vec::from_iter(ids.chain([KeyspaceId::TOPOLOGY]));
        let members = self.world().members().into_iter();
        let all = members.flat_map(|node| topology.partitioning.all().map(move |it| (node, it)));
        all.filter(|(node, partition)| {
            let is_rotten = |id: &KeyspaceId| self.is_rotten(NodeId(*node as u64), *id, *partition);
            ids.iter().any(is_rotten)
        })
        .collect()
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

    /// Stops the nodes that only lost members knew, once `status` names them. It spares a cluster
    /// that has its majority.
    fn stop_strangers(&self) {
        let (world, topology) = (self.world(), self.journal.topology());
        let is_listed = |node: &usize| topology.member(NodeId(*node as u64)).is_some();
        let (members, others): (Vec<_>, Vec<_>) = world.members().into_iter().partition(is_listed);
        let complaints = members
            .iter()
            .filter_map(|it| world.machine(*it).complaint());
        let serves = |node: &usize| {
            let own = world.machine(*node).last_topology();
            own.is_some_and(|own| {
                let runs = |it: &&Holder| world.members().contains(&(it.node.0 as usize));
                2 * own.keepers.old.iter().filter(runs).count() > own.keepers.old.len()
            })
        };
        for complaint in complaints {
            let named = complaint.split_once(STRANGERS).map_or("", |it| it.0);
            let named = Vec::from_iter(named.split([' ', ',', ':']).flat_map(str::parse::<usize>));
            for node in others.iter().filter(|it| named.contains(it) && !serves(it)) {
                self.say(format!("stops node {node}, which the topology lacks"));
                world.machine(*node).lose();
            }
        }
    }

    /// Notes what a command has announced. A key may lose writes at a quorum only if the command
    /// says so of its keyspace, and the key's own replicas bear that out.
    pub(super) fn note_loss(
        &self,
        told: &[KeyspaceLoss],
        undecided: &Undecided,
        is_upheaval: bool,
    ) {
        let (journal, world) = (&self.journal, self.world());
        self.note_accident();
        let accident = self.accident.borrow();
        let Accident { at, known } = accident.as_ref().expect("it was just noted");
        let was_suspended = |region: &String| {
            let mut suspensions = known.iter().filter_map(|it| it.suspension());
            suspensions.any(|it| it.region == *region)
        };
        let has_quorum = |it: &KeyspaceLoss| {
            matches!(it.loss, loss::Loss::Home | loss::Loss::Majority)
                || it.unless_failed_over.as_ref().is_some_and(was_suspended)
        };
        if is_upheaval || told.iter().any(has_quorum) {
            let mut facts = journal.facts.borrow_mut();
            facts.upheavals.push(*at..Tick::NEVER);
            facts.resumptions.push(journal.now());
        }
        for (key, subject) in journal.plan.keys.iter().enumerate() {
            let (id, topology) = (journal.keyspace_of(key), journal.topology());
            let is_rotten =
                |node| self.is_rotten(node, id, topology.partition_of(id, subject.name.as_bytes()));
            let is_left = |node| !self.is_lost(node) && !self.is_failing(node) && !is_rotten(node);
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
            let vouched = |millis: Option<u64>| match millis {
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
            let mut seen = journal.observations(key);
            seen.retain(|it| it.is_up_to_date && !self.is_failing(it.node));
            let is_healthy = |it: &&Observation| !world.machine(it.node.0 as usize).has_flipped();
            let kept = seen
                .iter()
                .filter(is_healthy)
                .flat_map(|it| versions_of(it, &seen));
            let named = undecided.keys.get(&journal.name_of(subject.space));
            let is_unrecorded = *at < journal.facts.borrow().upgraded_at;
            journal.key(key).losses.push(Loss {
                is_unrecorded,
                kept: kept.collect(),
                is_undecided: undecided.has_unlisted
                    || named.is_some_and(|it| it.contains(&subject.name)),
                time: *at..Tick::NEVER,
                has_quorum: is_old || is_harmed && (has_rot || told.is_some_and(has_quorum)),
                fresh: vouched(told.and_then(|it| it.fresh_millis)),
                complete: vouched(told.and_then(|it| it.complete_millis)),
                // An earlier placement may name a region that has since handed its replicas over.
                spares_a_region: (placements.last().iter().flat_map(|it| it.voters()))
                    .any(|it| !regions.contains(&region_of(&it.node))),
                regions,
            });
        }
    }

    /// Ends a recovery. In a cluster of an older version, a quorum may miss a record until the
    /// replicas are in sync (docs/protocol.md 2.5).
    pub(super) fn conclude(&self, client: &Client, has_salvaged: bool) {
        self.say("has recovered the cluster");
        let (now, mut facts) = (self.journal.stamp(), self.journal.facts.borrow_mut());
        let mut accident = self.accident.borrow_mut();
        let is_upgraded = accident
            .as_ref()
            .is_some_and(|it| facts.upgraded_at < it.at);
        if is_upgraded
            && self.failing.get().is_none()
            && (!has_salvaged || client.cluster_version() >= Version::RECOVERY)
        {
            facts.close_losses(now);
            accident.take_if(|_| client.topology().has_given_up(|it| self.is_lost(it)));
        }
    }

    /// Whether so many replicas are lost or rotten that the others may not continue without an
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

    /// Whether a member is lost, and `status` says that a node waits for it after a rollback.
    fn awaits_lost_copy(&self) -> bool {
        (self.journal.topology().members.iter()).any(|it| self.is_lost(it.id))
            && self.any_reason(awaits_rollback)
    }

    /// Whether the reason in some member's status matches.
    pub(super) fn any_reason(&self, matches: impl Fn(&str) -> bool) -> bool {
        let status = |node| self.world().machine(node).probe()?.status();
        let mut statuses = self.world().members().into_iter().filter_map(status);
        statuses.any(|it| matches!(it, ReplyBody::Status { reason, .. } if matches(&reason)))
    }

    /// Does what `status` advises once the faults have ended, but only where the manual says that
    /// it takes an operator. Never returns.
    pub(in crate::trial) async fn attend(self: Rc<Self>) {
        let (journal, mut was_stuck) = (&self.journal, false);
        loop {
            journal.net.sleep(RESYNC * 2).await;
            self.unlock_volumes().await;
            self.stop_strangers();
            self.delete_lost_values().await;
            Box::pin(self.replace_misled()).await;
            // `recover` leaves a member alone that has never run. A request that was repeated may
            // also add a machine again after it has left.
            let (topology, world) = (journal.topology(), self.world());
            let is_gone = |member: &&Member| {
                let machine = world.machines.get(member.id.0 as usize - 1);
                machine.is_none_or(|it| it.role() == Role::Gone)
                    || world.candidate(member.id.0 as usize, member.data).address != member.address
            };
            let newcomers = topology.newcomers.keys();
            let newcomers = newcomers.filter_map(|it| topology.member(*it));
            for node in newcomers.filter(is_gone).map(|it| it.id) {
                self.say(format!(
                    "removes node {node}, which was lost while it was new"
                ));
                tokio::time::timeout(TIMEOUT, self.world().leave(node.0 as usize))
                    .await
                    .ok();
            }
            let is_stuck = self.needs_recovery() || self.awaits_lost_copy();
            if std::mem::replace(&mut was_stuck, is_stuck) && is_stuck {
                match Box::pin(self.recover()).await {
                    // What is left may need a moment to heal.
                    Ok(()) => was_stuck = false,
                    Err(error) => journal.remark(|| format!("cannot recover: {error}")),
                }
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
                    .is_some_and(|it| it.contains(Node::CLOCK_DIFFERS))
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

    /// Replaces a node that has used a wrong time which the others never adopted, if its status
    /// advises that (docs/clocks.md).
    async fn replace_misled(&self) {
        let is_advised = |node: &usize| {
            self.world()
                .machine(*node)
                .complaint()
                .is_some_and(|it| it.contains(&format!("dunlin node replace {node}")))
        };
        let is_misled = self.journal.facts.borrow().misled_at.is_some();
        // Witnesses alone would have nothing to recover.
        let leaves_data = |node: &usize| {
            let (topology, own) = (self.journal.topology(), NodeId(*node as u64));
            (topology.members.iter())
                .any(|it| it.id != own && it.weight > 0 && !self.is_lost(it.id))
        };
        if let Some(node) = self
            .world()
            .members()
            .into_iter()
            .find(|it| is_advised(it) && leaves_data(it))
            .filter(|_| is_misled)
        {
            self.say(format!(
                "stops node {node} for good, which has used a wrong time"
            ));
            self.note_accident();
            self.world().machine(node).lose();
            // If its keys have no other quorum, the change waits for `recover`.
            let world = self.world().clone();
            tokio::task::spawn_local(async move {
                if world.join(Some(node)).await.is_none() {
                    world.leave(node).await;
                }
            });
        }
    }

    /// Whether the cluster has gone by a time that its nodes may complain about.
    pub(in crate::trial) fn has_wrong_time(&self) -> bool {
        let facts = self.journal.facts.borrow();
        facts.misled_at.is_some() || facts.lead.max(facts.lag) > NAMED_DEVIATION
    }
}

/// Returns the versions that a recovery must keep of a survivor. A fast proposal may give way to
/// another survivor's newer record or other proposal, which may be the acknowledged one (1.13, F7).
fn versions_of(own: &Observation, all: &[Observation]) -> impl Iterator<Item = Stamp> + use<> {
    let agrees = |other: &Observation| {
        (other.ballot, other.head.stamp) <= (own.ballot, own.head.stamp)
            && (other.pending.is_none() || other.pending == own.pending)
    };
    let pending = own
        .pending
        .filter(|(ballot, _)| !ballot.is_fast() || all.iter().all(agrees));
    let heads = pending.map(|(_, head)| head).into_iter().chain([own.head]);
    heads.map(|it| it.version)
}
