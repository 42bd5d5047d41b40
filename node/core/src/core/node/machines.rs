//! [`Machines`]: the coordinator and the jobs of a node, and the way of each reply and timer to its
//! owner among them.

use dunlin_membership::Placement;
use dunlin_protocol::message::PeerReplyBody;
use dunlin_protocol::{Answer, Change, NodeId, Times, Version};

use crate::core::context::Context;
use crate::core::coordinator::{Coordinator, CoordinatorConfig};
use crate::core::dispatch::{JobKind, Owner, Reply, RequestId};
use crate::core::job::{Job, JobContext, JobStatus};
use crate::core::repair::{CatchUp, ChunkFetcher, Relays, Settler, TombstoneCollector, Transfers};
use crate::core::scheduler::Scheduler;
use crate::core::throttle::Throttle;
use crate::core::topology::Reconfigurer;

/// All that sends requests and sets timers through the dispatch.
pub(super) struct Machines {
    pub(super) coordinator: Coordinator,
    pub(super) jobs: Jobs,
    pub(super) throttle: Throttle,
}

/// The background jobs.
#[derive(Default)]
pub(super) struct Jobs {
    pub(super) topology: Reconfigurer,
    pub(super) transfers: Transfers,
    /// It moves no data, so operators are not shown it.
    pub(super) scheduler: Scheduler,
    pub(super) chunks: ChunkFetcher,
    pub(super) catch_up: CatchUp,
    pub(super) settling: Settler,
    pub(super) tombstones: TombstoneCollector,
    pub(super) relays: Relays,
}

impl Jobs {
    fn all(&self) -> impl Iterator<Item = &dyn Job> {
        let all: [&dyn Job; _] = [
            &self.topology,
            &self.transfers,
            &self.chunks,
            &self.catch_up,
            &self.settling,
            &self.tombstones,
            &self.relays,
        ];
        all.into_iter()
    }

    fn get(&mut self, kind: JobKind) -> &mut dyn Job {
        match kind {
            JobKind::Topology => &mut self.topology,
            JobKind::Transfer => &mut self.transfers,
            JobKind::Load => &mut self.scheduler,
            JobKind::Chunks => &mut self.chunks,
            JobKind::CatchUp => &mut self.catch_up,
            JobKind::Settling => &mut self.settling,
            JobKind::Tombstones => &mut self.tombstones,
            JobKind::Relay => &mut self.relays,
        }
    }

    /// What each job is doing.
    pub(super) fn statuses(&self) -> Vec<JobStatus> {
        self.all().map(Job::status).collect()
    }
}

impl Machines {
    pub(super) fn new(me: NodeId, config: CoordinatorConfig, times: Times, seed: u64) -> Self {
        Self {
            coordinator: Coordinator::new(me, config, times, seed),
            jobs: Jobs {
                scheduler: Scheduler::new(config.min_background_rate),
                ..Jobs::default()
            },
            throttle: Throttle::new(config.copy_rate, config.max_copy_bytes),
        }
    }

    /// Calls the jobs with all that they need.
    pub(super) fn with_jobs<T>(
        &mut self,
        context: &mut Context<'_>,
        act: impl FnOnce(&mut Jobs, &mut JobContext<'_, '_>) -> T,
    ) -> T {
        let mut cx = JobContext {
            context,
            coordinator: &mut self.coordinator,
            throttle: &mut self.throttle,
        };
        act(&mut self.jobs, &mut cx)
    }

    /// Takes a peer's reply, unless its task is over or that peer was never asked.
    pub(super) fn take_reply(
        &mut self,
        from: NodeId,
        id: RequestId,
        body: PeerReplyBody,
        cx: &mut Context<'_>,
    ) {
        cx.peers.avoidance.replied(from, id.0, &body, cx.now.tick);
        let asked = match id.owner() {
            Owner::Nobody | Owner::Gossip | Owner::Transaction => None,
            Owner::Operation | Owner::Proposer => self.coordinator.asked_for_key(id),
            Owner::Scan => self.coordinator.asked_for_scan(id),
            Owner::Batch => self.coordinator.asked_for_batch(id),
            Owner::Job(kind) => self.jobs.get(kind).asked(id),
        };
        if asked != Some(from) {
            return;
        }
        match id.owner() {
            // Nothing is queued yet, so these need not be copied through the queue.
            Owner::Operation | Owner::Proposer => {
                self.coordinator.replica_reply(id, body.into(), cx)
            }
            _ => cx.dispatch.push_reply(id, body.into()),
        }
    }

    /// Handles the loss of a connection: the peer's outstanding replies will never come.
    pub(super) fn handle_lost(&mut self, node: NodeId, cx: &mut Context<'_>) {
        let of_jobs = self.jobs.all().flat_map(|job| job.outstanding_at(node));
        let of_keys = self.coordinator.outstanding_for_keys(node);
        let of_scans = self.coordinator.outstanding_for_scans(node);
        let of_batches = self.coordinator.outstanding_for_batches(node);
        for id in of_keys.chain(of_jobs).chain(of_scans).chain(of_batches) {
            cx.dispatch.push_reply(id, Reply::Answer(Answer::Lost));
        }
    }

    /// Handles every timer that is due.
    pub(super) fn handle_timeout(&mut self, cx: &mut Context<'_>) {
        while let Some(number) = cx.dispatch.pop_timer(cx.now.tick) {
            match Owner::of(number) {
                Owner::Nobody | Owner::Gossip => {
                    debug_assert!(false, "they set no timers")
                }
                Owner::Operation => self.coordinator.flight_timeout(number, cx),
                Owner::Proposer => self.coordinator.serial_timeout(number, cx),
                Owner::Scan => self.coordinator.scan_timeout(number, cx),
                Owner::Transaction => self.coordinator.transaction_timeout(number, cx),
                Owner::Batch => self.coordinator.batch_timeout(number, cx),
                Owner::Job(kind) => {
                    self.with_jobs(cx, |jobs, cx| jobs.get(kind).handle_timeout(number, cx));
                }
            }
            self.drain(cx);
        }
    }

    /// Gives all waiting replies and outcomes to their owners, and those that follow from them.
    pub(super) fn drain(&mut self, cx: &mut Context<'_>) {
        self.drain_outcomes(cx);
        while let Some((id, reply)) = cx.dispatch.pop_reply() {
            match id.owner() {
                Owner::Nobody | Owner::Gossip | Owner::Transaction => {}
                Owner::Operation | Owner::Proposer => self.coordinator.replica_reply(id, reply, cx),
                Owner::Scan => self.coordinator.scan_reply(id, reply, cx),
                Owner::Batch => self.coordinator.batch_reply(id, reply, cx),
                Owner::Job(kind) => {
                    self.with_jobs(cx, |jobs, cx| jobs.get(kind).handle_reply(id, reply, cx));
                }
            }
            self.drain_outcomes(cx);
        }
    }

    /// Gives the jobs what the coordinator has left for them: outcomes, and chunks for far regions.
    fn drain_outcomes(&mut self, cx: &mut Context<'_>) {
        while let Some((id, outcome)) = cx.dispatch.pop_outcome() {
            if id.owner() == Owner::Transaction {
                self.coordinator.step_outcome(id, *outcome, cx);
                continue;
            }
            self.coordinator
                .job_turns
                .finish(id, outcome.status, cx.now.tick);
            if let Owner::Job(kind) = id.owner() {
                self.with_jobs(cx, |jobs, cx| {
                    jobs.get(kind).handle_outcome(id, *outcome, cx)
                });
            }
        }
        if !cx.dispatch.crossings.is_empty() {
            let crossings = std::mem::take(&mut cx.dispatch.crossings);
            self.jobs.relays.send(crossings, cx);
        }
    }

    /// Resumes under a new placement.
    pub(super) fn handle_placement(&mut self, cx: &mut Context<'_>) {
        self.coordinator.handle_placement(cx);
        self.drain_outcomes(cx);
        self.with_jobs(cx, |jobs, cx| jobs.transfers.plan(cx));
        self.with_jobs(cx, |jobs, cx| jobs.topology.handle_epoch(cx));
        cx.replica.forget_pendings(cx.placement);
        if repairs(cx.placement) {
            self.with_jobs(cx, |jobs, cx| jobs.catch_up.handle_placement(cx));
        }
    }

    /// Does what the jobs do once a second.
    pub(super) fn handle_round(&mut self, cx: &mut Context<'_>) {
        cx.peers.forget_resting();
        // A node that is left alone gets no report that would outdate the others.
        (cx.peers).set_sizes(cx.me, Vec::new(), cx.placement.topology());
        self.coordinator.age_transactions(cx.now.tick);
        cx.replica.take_inventory(cx.placement);
        self.with_jobs(cx, |jobs, cx| {
            jobs.topology.begin_round(cx);
            jobs.scheduler.handle_round(cx);
            jobs.transfers.plan(cx);
            let copied = jobs.transfers.sync_or_report(cx);
            jobs.report(copied, cx);
        });
        for step in Reconfigurer::ROUND_STEPS {
            self.with_jobs(cx, |jobs, cx| step(&mut jobs.topology, cx));
            self.drain(cx);
        }
        if repairs(cx.placement) {
            self.with_jobs(cx, |jobs, cx| {
                jobs.catch_up.handle_round(cx);
                jobs.settling.handle_round(cx);
                jobs.tombstones.handle_round(cx);
            });
        }
    }

    /// Handles a new connection to a peer.
    pub(super) fn handle_connected(&mut self, peer: NodeId, cx: &mut Context<'_>) {
        if repairs(cx.placement) {
            self.with_jobs(cx, |jobs, cx| jobs.catch_up.handle_connected(peer, cx));
        }
    }

    /// Resumes after the log was synced, or could not be.
    pub(super) fn handle_synced(&mut self, is_synced: bool, cx: &mut Context<'_>) {
        self.with_jobs(cx, |jobs, cx| {
            let copied = jobs.transfers.handle_synced(is_synced, cx);
            jobs.report(copied, cx);
        });
    }

    /// Checks the counts that the machines keep. Call it when all replies are handled.
    pub(super) fn check(&self) {
        self.coordinator.check();
        let held = self.jobs.transfers.held_bytes() + self.jobs.catch_up.held_bytes();
        debug_assert_eq!(
            self.throttle.held_bytes(),
            held,
            "jobs give back their room"
        );
    }
}

impl Jobs {
    /// Tells the keeper in turn what the transfers have copied.
    fn report(&mut self, copied: Option<Change>, cx: &mut JobContext<'_, '_>) {
        if let Some(Change::Copied {
            node,
            mut partitions,
        }) = copied
        {
            partitions.retain(|moving| self.catch_up.covers_leavers(*moving, cx));
            if !partitions.is_empty() {
                self.topology
                    .tell_keeper(Change::Copied { node, partitions }, cx);
            }
        }
    }
}

/// Whether the cluster's version has catch-up and collection.
pub(super) fn repairs(placement: &Placement) -> bool {
    placement
        .extension()
        .is_some_and(|it| it.version >= Version::REPAIR)
}
