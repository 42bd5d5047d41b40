//! [`Reconfigurer`]: changes the topology, by compare-and-set on the key that has it as its value
//! (docs/protocol.md 2.4).
//!
//! Any node can do it. So that they do not compete, the members report what they have copied to one
//! of the members that keep the topology. They take turns, because one that lives may still be
//! unable to work.

mod auto_remove;
mod drops;
mod extending;
mod lost;
mod newcomers;
mod outage;
mod planning;
mod recovery;
mod renames;
mod rounds;
mod settings;
mod soundness;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::discriminant;
use std::time::Duration;

use bytes::Bytes;
use dunlin_membership::{Chore, TopologyError, decode_extended};
use dunlin_protocol::message::{NodeSettings, RegionChange, SettingChange};
use dunlin_protocol::{
    Action, Attributes, Change, Condition, Content, Epoch, Extended, Key, KeyspaceId, Mark, Moving,
    Mutation, NodeId, OpId, Outcome, Status, Tick, Topology, Version,
};
use dunlin_protocol::{ExtendedSettings, KeyspaceEdit};

use self::drops::DropWaiter;
use self::outage::Outage;
use self::planning::Plan;
use self::recovery::is_superseded;
pub(crate) use self::soundness::{Prospect, Soundness};
use crate::core::computation::{Computation, Product};
use crate::core::coordinator::{OwnOperation, Route, tell};
use crate::core::dispatch::{JobKind, Owner, RequestId};
use crate::core::gossip::Strangers;
use crate::core::job::{Job, JobContext, JobStatus};
use crate::core::reply_to::ReplyTo;

/// Maximum number of changes that wait. More are refused with `OVERLOADED`.
const MAX_WANTED: usize = 64;
/// How long a client's change may wait for its turn.
const LONGEST_WAIT: Duration = Duration::from_secs(60);
/// How long one compare-and-set may take.
const CAS_TIMEOUT: Duration = Duration::from_secs(5);

/// A change that somebody wants.
struct Wanted {
    task: Task,
    to: Option<Waiter>,
}

/// What makes the next topology.
#[derive(Clone)]
enum Task {
    Change(Change, ExtendedSettings),
    Rename(KeyspaceId, String),
    Hold(OpId, Vec<KeyspaceId>),
    Setting(SettingChange),
    LeaveRegion(KeyspaceId, String),
    Region(RegionChange),
    Chore(Chore),
    /// This node salvages replicas of these partitions.
    Salvage(Vec<Moving>),
    AutoRemove(auto_remove::Edit),
    /// Frees the former names that no quorum goes by any more.
    FreeNames,
}

impl From<Change> for Wanted {
    /// A change for which nobody waits.
    fn from(change: Change) -> Self {
        let task = Task::Change(change, ExtendedSettings::default());
        Self { task, to: None }
    }
}

/// A client that waits for a change.
#[derive(Clone, Copy)]
pub(crate) struct Waiter {
    pub(crate) to: ReplyTo,
    pub(crate) since: Tick,
    /// The only epoch in which its change may be made.
    pub(crate) epoch: Option<Epoch>,
    /// The version to which the cluster rises with the change.
    pub(crate) raise: Option<Version>,
}

/// Changes that wait, and what members have copied.
#[derive(Default)]
pub(crate) struct Reconfigurer {
    wanted: VecDeque<Wanted>,
    step: Step,
    /// The members that have copied each partition.
    copied: BTreeMap<Moving, BTreeSet<NodeId>>,
    soundness: Soundness,
    pub(crate) outage: Outage,
    pub(crate) strangers: Strangers,
    /// The members whose copies may hold a later topology after a rollback.
    pub(crate) unmet: BTreeSet<NodeId>,
    /// What this node's files say, as opposed to the topology.
    pub(crate) own_settings: NodeSettings,
    /// This node's damaged replicas whose loss an operator has just accepted.
    pub(crate) accepted: BTreeSet<Moving>,
    /// Its copying replicas whose sources an operator has just given up.
    pub(crate) stranded: BTreeSet<Moving>,
    /// The clients that wait for the end of a drop or a rename.
    drops: Vec<DropWaiter>,
    /// When the next round of reports is due.
    round_at: Tick,
    /// When the stored topology may next be read without a change.
    look_at: Tick,
    /// When to read it after a restart, until that succeeds. This node may have decided a topology
    /// just before, which nobody has.
    pub(crate) first_look_at: Option<Tick>,
    /// When the first new member was seen to run, while one waits for its share.
    newcomer_since: Option<Tick>,
    /// The number of partitions that could be finished in the last round.
    finished: usize,
    /// For how many rounds they have waited.
    waits: u32,
    /// An epoch that all members have adopted, and since when this node knows that.
    common_epoch: Option<(Epoch, Tick)>,
    /// The epoch after which this node has imposed a topology.
    imposed: Option<Epoch>,
    /// A topology that was decided, and that the node should adopt.
    decided: Option<Extended>,
    /// What another thread should compute.
    pub(crate) computation: Option<Computation>,
}

/// A topology that was proposed.
struct Proposal {
    next: Extended,
    op_id: OpId,
}

#[derive(Default)]
enum Step {
    #[default]
    Idle,
    /// Reads the present topology.
    Reading,
    /// Waits for a computation that began in this epoch. The condition is for the proposal.
    Computing(Epoch, Condition),
    /// Waits until this node has adopted a newer topology that it read.
    Learning,
    /// Proposes a topology.
    Writing(Box<Proposal>),
    /// The proposal had no clear answer. The next round asks what became of it.
    Doubting(Box<Proposal>),
    /// Asks what became of it.
    Asking(Box<Proposal>),
}

impl Reconfigurer {
    /// Takes a change of the topology.
    pub(crate) fn want_change(
        &mut self,
        change: Change,
        to: Option<Waiter>,
        cx: &mut JobContext<'_, '_>,
    ) {
        if let Change::Copied { node, partitions } = &change {
            for moving in partitions {
                self.copied.entry(*moving).or_default().insert(*node);
            }
            return;
        }
        if let Change::Renew { node, partitions } = &change {
            return self.soundness.report(*node, partitions, cx.now.tick);
        }
        if let Change::Recover { gone, epoch } = &change
            && let Some(outcome) = self.recover(gone, *epoch, cx)
        {
            return answer(to, outcome, cx);
        }

        let task = Task::Change(change, ExtendedSettings::default());
        self.want(task, to, cx);
    }

    /// Takes a change of a keyspace that has extended settings.
    pub(crate) fn want_keyspace(
        &mut self,
        change: Change,
        extended: ExtendedSettings,
        to: Waiter,
        cx: &mut JobContext<'_, '_>,
    ) {
        if !matches!(
            change,
            Change::CreateKeyspace { .. } | Change::AlterKeyspace { .. }
        ) {
            let message = "only a keyspace has settings for regions";
            return answer(
                Some(to),
                Outcome::because(Status::InvalidArgument, message),
                cx,
            );
        }
        self.want(Task::Change(change, extended), Some(to), cx);
    }

    /// Takes an edit of a keyspace.
    pub(crate) fn want_edit(
        &mut self,
        keyspace: KeyspaceId,
        edit: KeyspaceEdit,
        to: Waiter,
        cx: &mut JobContext<'_, '_>,
    ) {
        let extension = cx.placement.extension();
        let version = match edit {
            KeyspaceEdit::LeaveRegion(_) => Version::GROUPS,
            _ => Version::FEED,
        };
        let allowed = extension.map(|it| it.require(version, "this change of a keyspace"));
        if let Some(Err(error)) = allowed {
            let refusal = Outcome::because(Status::PreconditionFailed, error.to_string());
            return answer(Some(to), refusal, cx);
        }
        let task = match edit {
            KeyspaceEdit::Rename(name) => Task::Rename(keyspace, name),
            KeyspaceEdit::LeaveRegion(region) => Task::LeaveRegion(keyspace, region),
            KeyspaceEdit::Hold(id, keyspaces) => Task::Hold(id, keyspaces),
            KeyspaceEdit::KeepDeleted(millis) => {
                let mut extended = ExtendedSettings::default();
                extended.keep_deleted_millis = Some(millis);
                let settings = Vec::new();
                Task::Change(Change::AlterKeyspace { keyspace, settings }, extended)
            }
            _ => return answer(Some(to), Outcome::of(Status::InvalidArgument), cx),
        };
        self.want(task, Some(to), cx);
    }

    /// Takes the failover or restore of a region.
    pub(crate) fn want_region(
        &mut self,
        change: RegionChange,
        to: Waiter,
        cx: &mut JobContext<'_, '_>,
    ) {
        self.want(Task::Region(change), Some(to), cx);
    }

    fn want(&mut self, task: Task, to: Option<Waiter>, cx: &mut JobContext<'_, '_>) {
        if self.wanted.len() >= MAX_WANTED {
            let message = "too many topology changes are queued";
            return answer(to, Outcome::because(Status::Overloaded, message), cx);
        }
        self.wanted.push_back(Wanted { task, to });
        self.next_change(cx);
    }

    /// Takes a chore, unless one of its kind waits already.
    pub(crate) fn want_chore(&mut self, chore: Chore, cx: &mut JobContext<'_, '_>) {
        let is_alike = |wanted: &Wanted| matches!(&wanted.task, Task::Chore(other) if discriminant(other) == discriminant(&chore));
        if !self.wanted.iter().any(is_alike) {
            let task = Task::Chore(chore);
            self.wanted.push_back(Wanted { task, to: None });
            self.next_change(cx);
        }
    }

    /// What the members have reported of their damage.
    pub(crate) fn soundness(&self) -> &Soundness {
        &self.soundness
    }

    /// Takes a topology that was decided, for the node to adopt.
    pub(crate) fn take_decided(&mut self) -> Option<Extended> {
        self.decided.take()
    }

    /// Begins the next change, if none is in progress. First reads the present topology.
    fn next_change(&mut self, cx: &mut JobContext<'_, '_>) {
        if !matches!(self.step, Step::Idle) || self.wanted.is_empty() {
            return;
        }
        self.step = Step::Reading;
        let Some(op_id) = self.generate_op_id(cx) else {
            return;
        };
        self.operate_on_topology(op_id, Action::Read { value: true }, cx);
    }

    /// Continues with the changes that wait, under a new topology.
    pub(crate) fn handle_epoch(&mut self, cx: &mut JobContext<'_, '_>) {
        if matches!(self.step, Step::Learning) {
            self.step = Step::Idle;
        }
        self.advance_drops(cx);
        self.next_change(cx);
    }

    /// Generates the id of an operation on the topology. Without a clock, the first change fails.
    fn generate_op_id(&mut self, cx: &mut JobContext<'_, '_>) -> Option<OpId> {
        let wall = cx.now.wall;
        let stamp = cx.clock.draw(wall);
        if let Err(error) = &stamp {
            self.step = Step::Idle;
            let outcome = Outcome::because(Status::NotReady, error.to_string());
            self.end_change(outcome, cx);
        }
        stamp.ok()
    }

    fn operate_on_topology(&mut self, op_id: OpId, action: Action, cx: &mut JobContext<'_, '_>) {
        let key = Key::new(Topology::KEY).expect("it has a few bytes");
        let operation = OwnOperation {
            keyspace: KeyspaceId::TOPOLOGY,
            key,
            action,
            op_id,
            timeout: CAS_TIMEOUT,
            route: Route::Serial,
        };
        // There is one operation at a time.
        let number = Owner::Job(JobKind::Topology).number(0);
        cx.start(RequestId::new(number, 0), operation);
    }

    /// Asks what became of a proposal that had no clear answer (docs/protocol.md 1.8).
    fn ask_what_became(&mut self, cx: &mut JobContext<'_, '_>) {
        match std::mem::take(&mut self.step) {
            Step::Doubting(proposal) => {
                let op_id = proposal.op_id;
                self.step = Step::Asking(proposal);
                self.operate_on_topology(op_id, Action::Outcome, cx);
            }
            step => self.step = step,
        }
    }

    /// Takes the outcome of an operation on the topology.
    fn take_topology(&mut self, outcome: Outcome, cx: &mut JobContext<'_, '_>) {
        match std::mem::take(&mut self.step) {
            Step::Reading => self.change(outcome, cx),
            // It was decided under keepers that began after it.
            Step::Writing(proposal) | Step::Asking(proposal)
                if outcome.status == Status::Ok
                    && is_superseded(proposal.next.topology.epoch, cx.placement.topology()) =>
            {
                self.next_change(cx)
            }
            Step::Writing(proposal) | Step::Asking(proposal) if outcome.status == Status::Ok => {
                self.audit_removal();
                let next = &proposal.next.topology;
                let message = format!("the topology of epoch {} is in effect", next.epoch);
                // This node may have learned of it from another one before.
                if next.epoch > cx.placement.epoch() {
                    mark_moves(next);
                    self.decided = Some(proposal.next);
                    self.step = Step::Learning;
                }
                self.end_change(Outcome::because(Status::Ok, message), cx);
            }
            // Somebody else was faster.
            Step::Writing(_)
                if matches!(
                    outcome.status,
                    Status::PreconditionFailed | Status::Redraw | Status::NotApplied
                ) =>
            {
                self.next_change(cx)
            }
            Step::Asking(_) if outcome.status == Status::NotApplied => self.next_change(cx),
            Step::Writing(proposal) if outcome.status.is_indefinite() => {
                self.step = Step::Doubting(proposal);
            }
            Step::Asking(proposal)
                if proposal.op_id.wall() + cx.times.op_lifetime > cx.now.wall
                    && outcome.status != Status::OutcomeUnknown =>
            {
                self.step = Step::Doubting(proposal);
            }
            Step::Asking(_) => self.end_change(Outcome::of(Status::OutcomeUnknown), cx),
            Step::Writing(_) => self.end_change(outcome, cx),
            step @ (Step::Idle | Step::Computing(..) | Step::Learning | Step::Doubting(_)) => {
                self.step = step
            }
        }
    }

    /// Looks at the topology that was read, before the first change is made.
    fn change(&mut self, read: Outcome, cx: &mut JobContext<'_, '_>) {
        if matches!(read.status, Status::Ok | Status::NotFound) {
            self.first_look_at = None;
        }
        if let Err(refusal) = extending::own_extension(cx.placement) {
            return self.end_change(refusal, cx);
        }
        let own = cx.placement.topology();
        match (read.status, &read.content) {
            // The keepers store no topology: it has not changed since it was bootstrapped or
            // imposed, or they were rolled back. The condition fails if one has been stored since.
            (Status::NotFound, _) => self.plan_own(Condition::Absent, cx),
            (Status::Ok, Some(Content::Value(value, _))) => {
                let value = value.clone();
                self.step = Step::Computing(own.epoch, Condition::Version(read.version));
                self.computation = Some(Computation::new(move || {
                    Product::Stored(decode_extended(&value))
                }));
            }
            _ => self.end_change(read, cx),
        }
    }

    /// Returns the condition for the proposal. If the node has adopted another topology during the
    /// computation, the keepers may be others, so the change begins again.
    fn end_computing(&mut self, cx: &mut JobContext<'_, '_>) -> Option<Condition> {
        match std::mem::take(&mut self.step) {
            Step::Computing(epoch, condition) if epoch == cx.placement.epoch() => Some(condition),
            _ => {
                self.next_change(cx);
                None
            }
        }
    }

    /// Continues with the decoded topology of the keepers.
    pub(crate) fn take_stored(
        &mut self,
        stored: Result<Extended, TopologyError>,
        cx: &mut JobContext<'_, '_>,
    ) {
        let Some(condition) = self.end_computing(cx) else {
            return;
        };
        let own = cx.placement.epoch();
        match stored {
            // It precedes an imposed topology, or the keepers' copies were the older ones in a
            // rollback. In any other case the condition fails.
            Ok(stored) if stored.topology.epoch < own => self.plan_own(condition, cx),
            Ok(stored) if stored.topology.epoch > own => {
                // Its keepers may be others, and only they may decide what follows it.
                self.decided = Some(stored);
                self.step = Step::Learning;
            }
            Ok(stored) => self.plan(stored, condition, cx),
            Err(error) => {
                let message = format!("the stored topology: {error}");
                self.end_change(Outcome::because(error.status(), message), cx);
            }
        }
    }

    /// Plans from the node's own topology, because the keepers store no valid one.
    fn plan_own(&mut self, condition: Condition, cx: &mut JobContext<'_, '_>) {
        let own = Topology::clone(cx.placement.topology());
        match extending::own_extension(cx.placement) {
            Ok(extension) => self.plan(extension.extend(own), condition, cx),
            Err(refusal) => self.end_change(refusal, cx),
        }
    }

    /// Checks the first change, and has the topology computed that it makes of the present one.
    fn plan(&mut self, whole: Extended, condition: Condition, cx: &mut JobContext<'_, '_>) {
        let present = &whole.topology;
        let Some(wanted) = self.wanted.front() else {
            return;
        };
        if let Some(Waiter { since, .. }) = wanted.to
            && cx.now.tick.since(since) > LONGEST_WAIT
        {
            // Whoever asked for it has given up, and may have done something else meanwhile.
            let message = "the change had to wait for too long, and was not made";
            return self.end_change(Outcome::because(Status::Timeout, message), cx);
        }
        if let Task::Change(Change::Recover { gone, epoch }, _) = &wanted.task
            && let Some(refusal) = self.refuse_recovery(present, gone, *epoch, cx)
        {
            return self.end_change(refusal, cx);
        }
        if let Task::Change(Change::CreateKeyspace { name, .. }, _) = &wanted.task
            && let Some(old) = present.dropping_keyspaces().find(|k| k.name == *name)
        {
            let knows = |node, epoch| cx.peers.has_epoch(node, epoch);
            let wait = present.drop_waits_for(old, knows).map(|it| it.to_string());
            let soon = || format!("the keyspace `{name}` is just being dropped: try again");
            let outcome = Outcome::because(Status::PreconditionFailed, wait.unwrap_or_else(soon));
            return self.end_change(outcome, cx);
        }
        if let Some(refusal) = renames::refuse_name(&wanted.task, &whole, cx) {
            return self.end_change(refusal, cx);
        }
        let plan = Plan::new(whole, wanted, self.obstacle(cx), cx);
        self.step = Step::Computing(cx.placement.epoch(), condition);
        self.computation = Some(Computation::new(|| Product::Planned(plan.compute())));
    }

    /// Proposes the computed topology.
    pub(crate) fn propose(
        &mut self,
        plan: Result<(Extended, Bytes), Outcome>,
        cx: &mut JobContext<'_, '_>,
    ) {
        let Some(condition) = self.end_computing(cx) else {
            return;
        };
        let (next, value) = match plan.and_then(|it| self.confirm_removal(cx).map(|()| it)) {
            Ok(plan) => plan,
            Err(outcome) => return self.end_change(outcome, cx),
        };
        let mutation = Mutation::Put {
            value,
            attributes: Attributes::default(),
            ttl_millis: 0,
        };
        let Some(op_id) = self.generate_op_id(cx) else {
            return;
        };
        Mark::ProposesTopology.meet();
        self.step = Step::Writing(Box::new(Proposal { next, op_id }));
        let conditions = vec![condition];
        let action = Action::Write {
            conditions,
            mutation,
        };
        self.operate_on_topology(op_id, action, cx);
    }

    /// Answers whoever wanted the first change, and continues with the next one.
    fn end_change(&mut self, outcome: Outcome, cx: &mut JobContext<'_, '_>) {
        if let Some(wanted) = self.wanted.pop_front() {
            match wanted.task.takes_name().zip(wanted.to) {
                Some((loss, to)) if outcome.status == Status::Ok => self.await_drop(loss, to, cx),
                _ => answer(wanted.to, outcome, cx),
            }
        }
        self.next_change(cx);
    }
}

impl Job for Reconfigurer {
    fn handle_outcome(&mut self, _: RequestId, outcome: Outcome, cx: &mut JobContext<'_, '_>) {
        self.take_topology(outcome, cx);
    }

    fn status(&self) -> JobStatus {
        let running = usize::from(!matches!(self.step, Step::Idle));
        JobStatus {
            name: "topology",
            running,
            waiting: self.wanted.len().saturating_sub(running),
        }
    }
}

/// Notes which moves a topology has made, so that the simulator can crash the node right then.
fn mark_moves(decided: &Topology) {
    let partitions = decided.assignments.iter().flat_map(|a| &a.partitions);
    let moved = partitions.filter(|it| it.number == decided.epoch && it.voters().count() > 0);
    for replicas in moved {
        match replicas.new {
            Some(_) => Mark::RetargetDecided.meet(),
            None => Mark::FinishDecided.meet(),
        }
    }
    if decided.keepers.new.is_some() {
        Mark::KeepersDecided.meet();
    }
}

fn answer(to: Option<Waiter>, outcome: Outcome, cx: &mut JobContext<'_, '_>) {
    if let Some(Waiter { to, .. }) = to {
        tell(to, outcome, cx);
    } else if outcome.status != Status::Ok {
        warn!(status = %outcome.status, "the topology did not change: {}", outcome.message);
    }
}
