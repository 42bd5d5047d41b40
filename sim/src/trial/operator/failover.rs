//! A region is failed over and restored with the code of the real commands. Often it is only cut
//! off, and keeps serving against the operator's word. A second disaster may strike at any step.

use std::time::Duration;

use dunlin_client::Client;
use dunlin_node_core::admin::AdminError;
use dunlin_node_core::admin::abandoned::Abandoned;
use dunlin_node_core::admin::failover::FailoverPlan;
use dunlin_protocol::{
    Consistency, Key, KeyspaceId, KeyspaceSettings, Level, NodeId, RegionSettings, Stamp, Version,
};
use tokio::time::timeout;

use super::Operator;
use super::drill::{DRILL, Drill, Folder};
use super::recovery::TIMEOUT;
use crate::cluster::Result;
use crate::faults::Fault;
use crate::random::Random;
use crate::trial::coverage::{SECOND_DISASTER, SPLIT_BRAIN};
use crate::trial::invariant::Invariant;
use crate::trial::journal::RETRY;
use crate::trial::journal::observation::observations_in;

/// How long after the other faults the operator keeps trying.
const PATIENCE: Duration = Duration::from_secs(15);

impl Operator {
    pub(super) fn is_failing(&self, node: NodeId) -> bool {
        let region = self.failing.get();
        region.is_some_and(|it| self.world().region_of(node.0 as usize) == it)
    }

    pub(super) async fn fail_over(&self, random: &mut Random) -> bool {
        let (journal, world, topology) = (&self.journal, self.world(), self.journal.topology());
        let mut regions = self.regions();
        random.shuffle(&mut regions);
        let is_vital = |name| !topology.keepers.has_quorum(|it| !topology.is_in(it, name));
        regions.sort_by_key(|it| is_vital(it.0));
        let [(region, near), (to, far), ..] = regions[..] else {
            return false;
        };
        if is_vital(region) || self.client.cluster_version() < Version::FAILOVER {
            return false;
        }
        let rule = RegionSettings::default()
            .replicas_in(region, near)
            .replicas_in(to, far);
        let settings = KeyspaceSettings::default().regions(rule.serial(region.into()));
        let prepare = async || -> Result<_> {
            self.client.create_keyspace_with(DRILL, &settings).await?;
            let old = world.connect_in(region, |_| ()).await?.in_keyspace(DRILL);
            Ok((old.resolve_keyspace().await?, old))
        };
        let (id, old) = journal.insist("prepare a drill", prepare).await;
        let drill = Box::pin(Drill::prepare(&old)).await;

        let outage = if random.chance(0.7) {
            Fault::cut_off(region)
        } else {
            Fault::crash_region(region)
        };
        self.note_accident();
        self.failing.set(Some(region));
        self.is_struck_again.set(false);
        let leaving = Vec::from_iter(
            journal
                .topology()
                .members
                .iter()
                .filter(|it| it.is_leaving)
                .map(|it| it.id),
        );
        let (began, mut abandoned) = (journal.now(), None);
        let left = journal.healed_at().since(began);
        // The end of the round's faults ends this one for a moment.
        let hold = async {
            world.hold(outage.clone());
            journal.net.sleep(left + Duration::from_millis(2)).await;
            world.hold(outage.clone());
            std::future::pending::<()>().await
        };
        let act = async {
            let moved = journal.insist("fail over", async || self.move_away(region, to).await);
            if let Ok(new) = timeout(left + PATIENCE, moved).await {
                let new = new.in_keyspace(DRILL);
                abandoned = write_on_both_sides(self, id, &new, &old).await;
                Box::pin(drill.pay(&old, 0)).await;
                if random.chance(0.3) {
                    Box::pin(drill.pay(&new, 1)).await;
                }
                journal.pause(random.millis(0, 6_000)).await;
            }
        };
        tokio::select! {
            biased;
            () = hold => {}
            () = Box::pin(act) => {}
        }
        world.release(&outage.kind);
        journal.outage_ended_at.set(journal.now());

        // This change also settles a failover that is still in doubt.
        let marker = [dunlin_protocol::Setting::MaxKeys(1_000)];
        journal
            .insist("alter", async || {
                self.client.alter_keyspace(DRILL, &marker).await
            })
            .await;
        let has_failed_over = journal.topology().suspension().is_some();
        let mut export = Export::default();
        let disaster = (has_failed_over && random.chance(0.4)).then(|| random.fork("disaster", 0));
        let again = Box::pin(self.strike_again(region, to, disaster));
        // A restore waits for every member of the region, so it cannot end with a lost one.
        let remove_lost = Box::pin(async {
            while journal.topology().unexported(region).is_some() {
                journal.pause(RETRY).await;
            }
            self.remove_kept(leaving.iter().filter(|it| self.is_lost(**it)))
                .await;
        });
        tokio::join!(biased; again, remove_lost, Box::pin(self.bring_back(region, &mut export)));
        // The loss may have been accepted just after the last look.
        Box::pin(self.bring_back(region, &mut export)).await;
        Box::pin(self.remove_kept(leaving.iter())).await;
        if let Some(version) = abandoned {
            self.check_abandoned(region, version, &export).await;
        }
        let is_intact = |node: &usize| !world.machine(*node).has_flipped();
        let is_complete = export.omitted.is_empty()
            && leaving.is_empty()
            && world.members().iter().all(is_intact);
        Box::pin(drill.apply(self, &export.folders, is_complete, random)).await;
        let drop = async || match self.client.drop_keyspace(DRILL).await {
            Err(error) if error.status() == dunlin_protocol::Status::UnknownKeyspace => Ok(()),
            dropped => dropped,
        };
        journal.insist("drop", drop).await;
        has_failed_over
    }

    /// Repeats the leaves that a failover has cancelled, as its plan advises.
    async fn remove_kept(&self, leaving: impl Iterator<Item = &NodeId>) {
        for node in leaving {
            if self.journal.topology().staying().any(|it| it.id == *node) {
                self.say(format!("removes node {node}, which the failover has kept"));
                self.world().leave(node.0 as usize).await;
            }
        }
    }

    /// Restores the region, and again if that restore loses its sources.
    async fn bring_back(&self, region: &str, export: &mut Export) {
        let journal = &self.journal;
        loop {
            let topology = journal.topology();
            if topology.unexported(region).is_some() {
                journal
                    .insist("restore", async || self.restore(region, export).await)
                    .await;
            } else {
                self.failing.set(None);
                if topology
                    .assignments
                    .iter()
                    .all(|it| it.replication.failover.is_none())
                {
                    return;
                }
            }
            journal.pause(RETRY).await;
        }
    }

    /// Loses the region that has taken over, or one of its nodes: before the export, during it, or
    /// while the other region copies. Then follows the runbook for that.
    async fn strike_again(&self, region: &str, to: &'static str, random: Option<Random>) {
        let (Some(mut random), journal) = (random, &self.journal) else {
            return;
        };
        let waits_for_copy = random.chance(0.6);
        while waits_for_copy && journal.topology().unexported(region).is_some() {
            journal.pause(Duration::from_millis(5)).await;
        }
        let longest = random.weighted(&[(2, 1), (2, 1_000), (1, 6_000)]);
        journal.pause(random.millis(0, longest)).await;
        let mut nodes = self.world().members();
        nodes.retain(|it| self.world().region_of(*it) == to);
        random.shuffle(&mut nodes);
        if random.chance(0.75) {
            journal.marks.borrow_mut().insert(SECOND_DISASTER);
        } else {
            nodes.truncate(1);
        }
        self.is_struck_again.set(true);
        self.lose_now(&nodes);
        Box::pin(self.accept_loss([to].into_iter())).await;
    }

    /// `dunlin region failover`. Returns its client.
    async fn move_away(&self, region: &str, to: &str) -> Result<Client> {
        let _alone = self.recovering.lock().await;
        let client = Box::pin(self.world().connect_in(to, |_| ())).await?;
        let plan = Box::pin(FailoverPlan::assess(&client, region, Some(to), TIMEOUT)).await?;
        self.say(format!("fails over: {plan:?}"));
        self.note_loss(&plan.keyspaces, &plan.undecided, false);
        Box::pin(plan.accept(&client)).await?;
        Ok(client)
    }

    /// `dunlin region restore`.
    async fn restore(&self, name: &str, export: &mut Export) -> Result {
        let client = &self.start_command().await?;
        let Some(mut region) = Abandoned::find(client, name).await? else {
            return Ok(());
        };
        region.nodes.retain(|it| !export.omitted.contains(it));
        let mut folder = Folder::new(export.omitted.is_empty());
        for keyspace in region.keyspaces() {
            let mut writes = region.writes(client, keyspace);
            let mut omit = |error: &AdminError| {
                if let AdminError::Unexported(node, _) = error
                    && (self.is_lost(*node) || self.world().machine(node.0 as usize).has_flipped())
                {
                    export.omitted.push(*node);
                }
            };
            while let Some(batch) = Box::pin(writes.next()).await.inspect_err(&mut omit)? {
                export
                    .versions
                    .extend(batch.iter().map(|it| it.head.version));
                if keyspace.name == DRILL {
                    folder.add(&batch, writes.has_open_transaction);
                }
            }
        }
        export.folders.push(folder);
        // Every node of the region has shown that it knows of the failover.
        if export.omitted.is_empty() && self.failing.take().is_some() && !self.has_other_losses() {
            self.conclude(client, false);
        }
        self.say(format!(
            "restores {name}, after exporting {:?}",
            export.versions
        ));
        Ok(Box::pin(region.restore(client)).await?)
    }

    /// Whether a recovery or a rollback of this round may not have ended.
    fn has_other_losses(&self) -> bool {
        use crate::trial::part::Part::{Recover, Regions, Rollback, Rot};
        self.is_struck_again.get()
            || self
                .journal
                .round()
                .parts
                .has_any(&[Recover, Regions, Rollback, Rot])
    }

    async fn check_abandoned(&self, region: &str, version: Stamp, export: &Export) {
        let (journal, world) = (&self.journal, self.world());
        journal.marks.borrow_mut().insert(SPLIT_BRAIN);
        let fail =
            |how| journal.fail(Invariant::OldHomeStaysOut.broken(format!("{version} {how}")));
        let is_intact = |node: &usize| !world.machine(*node).has_flipped();
        let client = self.client.in_keyspace(DRILL);
        let read = async || {
            client
                .get(DRILL)
                .consistency(Consistency::from(Level::Serial))
                .version()
                .await
        };
        let is_back = journal.insist("read", read).await.0 == version;
        // Once the new home is lost, the old copy is the best that is left.
        if is_back && !self.is_struck_again.get() {
            fail("is back");
        }
        if export.omitted.is_empty()
            && world.nodes_in(region).iter().all(is_intact)
            && !export.versions.contains(&version)
            && !is_back
        {
            fail("is not exported");
        }
    }
}

/// What the runs of a restore have exported.
#[derive(Default)]
struct Export {
    versions: Vec<Stamp>,
    /// The lost or damaged nodes that they had to do without.
    omitted: Vec<NodeId>,
    folders: Vec<Folder>,
}

/// Writes at the new home, and then at the old one. Returns the version that only the old one has.
async fn write_on_both_sides(
    operator: &Operator,
    id: KeyspaceId,
    new: &Client,
    old: &Client,
) -> Option<Stamp> {
    let put = |by: &Client, value| {
        by.put(DRILL, value)
            .consistency(Consistency::from(Level::Serial))
            .timeout(TIMEOUT)
    };
    put(new, "new").await.ok()?;
    let version = put(old, "old").await.ok()?.version;
    let seen = observations_in(operator.world(), id, &Key::new(DRILL).expect("it is short"));
    let mut holders = seen.iter().filter(|it| {
        it.head.version == version || it.pending.is_some_and(|it| it.1.version == version)
    });
    holders
        .any(|it| operator.is_failing(it.node))
        .then_some(version)
}
