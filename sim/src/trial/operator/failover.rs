//! A region is failed over and restored with the code of the real commands. Often it is only cut
//! off, and keeps serving against the operator's word.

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
use super::recovery::TIMEOUT;
use crate::cluster::Result;
use crate::faults::Fault;
use crate::random::Random;
use crate::trial::coverage::SPLIT_BRAIN;
use crate::trial::invariant::Invariant;
use crate::trial::journal::RETRY;
use crate::trial::journal::observation::observations_in;

/// The name of a keyspace with its home in the region, and of its key.
const DRILL: &str = "drill";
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

        let outage = if random.chance(0.7) {
            Fault::cut_off(region)
        } else {
            Fault::crash_region(region)
        };
        self.note_accident();
        self.failing.set(Some(region));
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
                abandoned = write_on_both_sides(self, id, &new.in_keyspace(DRILL), &old).await;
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
        while journal.topology().suspension().is_some() {
            journal
                .insist("restore", async || self.restore(region, &mut export).await)
                .await;
            journal.pause(RETRY).await;
        }
        self.failing.set(None);
        while journal
            .topology()
            .assignments
            .iter()
            .any(|it| it.replication.failover.is_some())
        {
            if journal.topology().unexported(region).is_some() {
                // The restore has lost its sources.
                journal
                    .insist("restore again", async || {
                        self.restore(region, &mut export).await
                    })
                    .await;
            }
            journal.pause(RETRY).await;
        }
        if let Some(version) = abandoned {
            self.check_abandoned(region, version, &export).await;
        }
        let drop = async || match self.client.drop_keyspace(DRILL).await {
            Err(error) if error.status() == dunlin_protocol::Status::UnknownKeyspace => Ok(()),
            dropped => dropped,
        };
        journal.insist("drop", drop).await;
        has_failed_over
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
            }
        }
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
        self.journal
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
        if export.omitted.is_empty()
            && world.nodes_in(region).iter().all(is_intact)
            && !export.versions.contains(&version)
        {
            fail("is not exported");
        }
        let client = self.client.in_keyspace(DRILL);
        let read = async || {
            client
                .get(DRILL)
                .consistency(Consistency::from(Level::Serial))
                .version()
                .await
        };
        if journal.insist("read", read).await.0 == version {
            fail("is back");
        }
    }
}

/// What the runs of a restore have exported.
#[derive(Default)]
struct Export {
    versions: Vec<Stamp>,
    /// The lost or damaged nodes that they had to do without.
    omitted: Vec<NodeId>,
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
