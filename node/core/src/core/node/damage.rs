//! The steps of a node that deal with damaged and missing data.

use dunlin_protocol::Now;
use dunlin_protocol::message::{Health, RepairStatus};
use dunlin_protocol::phrase::REWRITE_VALUES;

use super::Node;
use crate::core::job::JobStatus;
use crate::core::outbox::Outbox;
use crate::core::replica::Inspected;

impl Node {
    /// Takes the next step with damaged and forgotten partitions.
    pub(super) fn heal(&mut self, now: Now, out: &mut dyn Outbox) {
        let has_suspects = !self.replica.engine().suspect_partitions().is_empty();
        let lacking = std::mem::take(&mut self.machines.jobs.transfers.lacking);
        if has_suspects || !self.machines.jobs.topology.stranded.is_empty() || !lacking.is_empty() {
            // The leftovers may hold the damage, or be fallbacks, so this cannot wait.
            self.gossip.topologies.find_leftovers(self.replica.engine());
        }
        let accepted = std::mem::take(&mut self.machines.jobs.topology.accepted);
        self.healing.accept(&accepted, &self.gossip);
        let stranded = std::mem::take(&mut self.machines.jobs.topology.stranded);
        self.healing
            .fall_back(&stranded, &lacking, &self.gossip, &self.replica);
        let free_bytes = self.disk_space.map(|it| it.free_bytes);
        let damaged = self.healing.step(
            now.tick,
            free_bytes,
            &|it| self.peers.is_alive(it),
            &mut self.gossip,
            &mut self.replica,
        );
        self.gossip
            .topologies
            .search_leftovers(&self.replica.store.engine);
        if !damaged.is_empty() {
            self.with_jobs(now, out, |jobs, cx| {
                jobs.topology.report_damage(damaged, cx)
            });
        }
    }

    /// Begins the checks, salvages and audits that are due. Call it every round.
    pub(super) fn inspect(&mut self, now: Now, out: &mut dyn Outbox) {
        let (jobs, topology) = (&mut self.machines.jobs, self.gossip.placement().topology());
        self.healing.recheck(&mut self.replica);
        let sources = jobs.topology.soundness().sources(self.id, topology);
        self.healing
            .source_checks
            .handle_round(&sources, &mut self.replica);
        let (store, reads) = (&self.replica.store, &mut self.replica.reads);
        self.replica.audit.advance(now, topology, store, reads);
        let fallbacks = &mut self.healing.fallbacks;
        fallbacks.handle_round(now.wall, self.clock.is_confirmed(), &mut self.replica);
        let salvage = &mut self.healing.salvage;
        salvage
            .units()
            .for_each(|unit| jobs.catch_up.start_over(unit));
        // A salvage raises a durable mark to this time.
        if self.clock.is_confirmed() {
            let unfit = salvage.handle_round(now.wall, &mut self.gossip, &mut self.replica);
            if !unfit.is_empty() {
                self.with_jobs(now, out, |jobs, cx| jobs.topology.want_salvage(unfit, cx));
            }
        }
    }

    pub(super) fn inspected(&mut self, found: Inspected) {
        match found {
            Inspected::Rechecked(found) => self.healing.rechecked(&found),
            Inspected::SourcesChecked => self.healing.source_checks.finish(),
            Inspected::Salvaged(units) => {
                let end = self.replica.engine().end();
                for unit in &units {
                    self.replica.watchers.note_salvage(*unit, end);
                    // A lost Commit uncovers its proposal, which holds back cuts and watermarks.
                    self.replica.pendings.doubt(*unit);
                }
                if !units.is_empty() {
                    self.machines.jobs.catch_up.doubt_own();
                }
                self.healing.salvage.take(units);
            }
            Inspected::Restored(state) => self.healing.fallbacks.take(state),
            Inspected::Audited(found) => {
                self.replica.audit.resume(found, &self.replica.store.engine)
            }
        }
    }

    /// The job that counts salvaged replicas which wait for a new topology.
    pub(crate) const SALVAGED: &str = "salvaged";

    pub(super) fn damage_jobs(&self) -> impl Iterator<Item = JobStatus> {
        let topology = &self.machines.jobs.topology;
        let salvaged = JobStatus {
            name: Self::SALVAGED,
            running: 0,
            waiting: self.healing.salvage.unfit(&self.gossip),
        };
        [
            JobStatus {
                name: RepairStatus::SALVAGE,
                running: self.healing.salvage.units().len() + self.healing.fallbacks.pending(),
                waiting: topology.accepted.len() + topology.stranded.len(),
            },
            JobStatus {
                name: RepairStatus::CHUNK_AUDIT,
                running: self.replica.audit.is_counting(self.replica.engine()).into(),
                waiting: 0,
            },
        ]
        .into_iter()
        .chain((salvaged.waiting > 0).then_some(salvaged))
    }

    /// Explains failing reads, or else missing chunks, if there are any.
    pub(super) fn unreadable_data(&self) -> Option<(Health, String)> {
        if let Some(file) = self.replica.engine().failing_file() {
            let reason = format!(
                "its disk fails to read {file}, and it keeps trying: check the device, and replace the node if this persists"
            );
            return Some((Health::Lagging, reason));
        }
        let count: u64 = self.replica.audit.missing().values().sum();
        if count > 0 {
            let reason = format!(
                "{count} of its chunks of large values are damaged or missing, and it fetches them from other replicas. If this persists while all nodes are up, no replica has them: its log names the keys, which you can {REWRITE_VALUES}"
            );
            return Some((Health::Suspect, reason));
        }
        self.has_uncounted_damage().then(|| {
            let reason = "it has found damage, and checks whether large values lack chunks: ask again shortly";
            (Health::Lagging, reason.to_owned())
        })
    }

    /// Whether known damage may have cost chunks that the audit has not counted yet.
    fn has_uncounted_damage(&self) -> bool {
        let (audit, engine) = (&self.replica.audit, self.replica.engine());
        let is_salvaged = self.healing.salvage.units().len() > 0 || audit.is_recounting();
        audit.has_new_damage(engine)
            || is_salvaged && engine.sizes().into_keys().any(|id| id.is_chunks())
    }
}
