//! [`Steward`]: changes the topology, by compare-and-set on the key that has it as its value
//! (docs/protocol.md 2.4).
//!
//! Any node can do it. So that they do not compete, the members report what they have copied to one
//! of the members that keep the topology. They take turns, because one that lives may still be
//! unable to work.

mod drops;
mod extending;
mod newcomers;
mod recovery;
mod soundness;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::discriminant;
use std::time::Duration;

use dunlin_membership::{Chore, Losses, decode_extended, is_void, next_topology};
use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{
    Action, Attributes, Change, Condition, Content, Epoch, Extended, Holder, Key, KeyspaceId,
    Level, Mark, Moving, Mutation, NodeId, OpId, Outcome, Status, Tick, Topology, Version,
};

use self::drops::DropWaiter;
use self::recovery::refuse_recovery;
use self::soundness::REPORTED_WITHIN;
pub(crate) use self::soundness::{Prospect, Soundness};
use super::flight::Requester;
use super::launch::own_operation;
use super::{Context, Coordinator, reply};
use crate::core::reply_to::ReplyTo;

/// Maximum number of changes that wait. More are refused with `OVERLOADED`.
const MAX_WANTED: usize = 64;
/// How long a client's change may wait for its turn.
const LONGEST_WAIT: Duration = Duration::from_secs(60);
/// How long one compare-and-set may take.
const PATIENCE: Duration = Duration::from_secs(5);
/// Time between two reports of what was copied, and between two epochs that follow from reports.
const ROUND: Duration = Duration::from_secs(1);
/// How long all members report to the same keeper.
const TURN: Duration = Duration::from_secs(10);
/// Time between two reads of the stored topology while a member is down.
const LOOK: Duration = Duration::from_secs(5);
/// Maximum number of rounds for which finished partitions wait for others. Each epoch costs all
/// nodes some work.
const MOST_WAITS: u32 = 5;

/// A change that somebody wants.
struct Wanted {
    task: Task,
    to: Option<Waiter>,
}

/// What makes the next topology.
enum Task {
    Change(Change),
    Chore(Chore),
}

impl From<Change> for Wanted {
    /// A change for which nobody waits.
    fn from(change: Change) -> Self {
        let task = Task::Change(change);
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
pub(super) struct Steward {
    wanted: VecDeque<Wanted>,
    step: Step,
    /// The members that have copied each partition.
    copied: BTreeMap<Moving, BTreeSet<NodeId>>,
    soundness: Soundness,
    /// The clients that wait for the end of a drop.
    drops: Vec<DropWaiter>,
    /// When the next round of reports is due.
    round_at: Tick,
    /// When the stored topology may next be read without a change.
    look_at: Tick,
    /// When the first new member was seen to run, while one waits for its share.
    newcomer_since: Option<Tick>,
    /// The number of partitions that could be finished in the last round.
    finished: usize,
    /// For how many rounds they have waited.
    waits: u32,
    /// The epoch after which this node has imposed a topology.
    imposed: Option<Epoch>,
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
    /// Waits until this node has adopted a newer topology that it read.
    Learning,
    /// Proposes a topology.
    Writing(Box<Proposal>),
    /// The proposal had no clear answer. The next round asks what became of it.
    Doubting(Box<Proposal>),
    /// Asks what became of it.
    Asking(Box<Proposal>),
}

impl Coordinator {
    /// Takes a change of the topology.
    pub(crate) fn want_change(&mut self, change: Change, to: Option<Waiter>, cx: &mut Context<'_>) {
        if let Change::Copied { node, partitions } = &change {
            for moving in partitions {
                self.steward
                    .copied
                    .entry(*moving)
                    .or_default()
                    .insert(*node);
            }
            return;
        }
        if let Change::Renew { node, partitions } = &change {
            return self
                .steward
                .soundness
                .report(*node, partitions, cx.now.tick);
        }
        if let Change::Recover { gone, epoch } = &change
            && let Some(outcome) = self.recover(gone, *epoch, cx)
        {
            return answer(to, outcome, cx);
        }
        if self.steward.wanted.len() >= MAX_WANTED {
            let message = "too many changes of the topology wait";
            return answer(to, Outcome::because(Status::Overloaded, message), cx);
        }
        let task = match change {
            Change::Recover { gone, .. } if gone.is_empty() => {
                let damaged = self.soundness().stuck(self.me, cx.placement.topology());
                Task::Chore(Chore::GiveUpDamaged(damaged))
            }
            change => Task::Change(change),
        };
        self.steward.wanted.push_back(Wanted { task, to });
        self.next_change(cx);
        self.drain_inbox(cx);
    }

    /// Takes a chore, unless one of its kind waits already.
    fn want_chore(&mut self, chore: Chore, cx: &mut Context<'_>) {
        let is_alike = |wanted: &Wanted| matches!(&wanted.task, Task::Chore(other) if discriminant(other) == discriminant(&chore));
        if !self.steward.wanted.iter().any(is_alike) {
            let task = Task::Chore(chore);
            self.steward.wanted.push_back(Wanted { task, to: None });
            self.next_change(cx);
        }
    }

    /// What the members have reported of their damage.
    pub(crate) fn soundness(&self) -> &Soundness {
        &self.steward.soundness
    }

    /// When [`handle_round`](Self::handle_round) is next due.
    pub(crate) fn next_round(&self) -> Tick {
        self.steward.round_at
    }

    /// Reports what this node has copied, and finishes what enough members have copied.
    pub(crate) fn handle_round(&mut self, cx: &mut Context<'_>) {
        self.steward.round_at = cx.now.tick + ROUND;
        cx.peers.forget_resting();
        let (topology, now) = (cx.placement.topology(), cx.now.tick);
        self.steward.soundness.refresh(topology, cx.peers, now);
        self.plan_copies(cx);
        self.report_copies(cx);
        if let Step::Doubting(_) = &self.steward.step {
            self.ask_what_became(cx);
        }
        self.drain_inbox(cx);
        let mut partitions = self.finished(cx);
        if self.steward_now(cx) == Some(self.me) && matches!(self.steward.step, Step::Idle) {
            self.steward.waits += 1;
            let before = std::mem::replace(&mut self.steward.finished, partitions.len());
            if partitions.len() > before && self.steward.waits < MOST_WAITS {
                // More may follow soon.
                partitions.clear();
            } else {
                (self.steward.finished, self.steward.waits) = (0, 0);
            }
            let keepers = &cx.placement.topology().keepers;
            if !partitions.is_empty() || keepers.new.is_some() || self.has_to_look(cx) {
                let node = self.me;
                let change = Change::Copied { node, partitions };
                self.steward.wanted.push_front(change.into());
                self.next_change(cx);
            }
            self.rely_on_sound_replicas(cx);
        }
        self.drain_inbox(cx);
        self.ask_for_epochs(cx);
        self.advance_drops(cx);
        self.drain_inbox(cx);
        if matches!(self.steward.step, Step::Idle) {
            self.settle_newcomers(cx);
        }
    }

    /// Renews damaged replicas, and does without members that are gone, where the others are sound.
    fn rely_on_sound_replicas(&mut self, cx: &mut Context<'_>) {
        // Members of version 1 may report their damage only to the keeper whose turn it is.
        if Duration::from_millis(cx.now.wall.0 % TURN.as_millis() as u64) < REPORTED_WITHIN {
            return;
        }
        let (topology, now) = (cx.placement.topology(), cx.now.tick);
        for (node, partitions) in self.soundness().renewable(topology, now) {
            let change = Change::Renew { node, partitions };
            self.steward.wanted.push_back(change.into());
            self.next_change(cx);
        }
        if let Some(chore) = self.soundness().do_without(topology, now) {
            self.want_chore(chore, cx);
        }
    }

    /// Returns whether to read the stored topology now, although nothing is to be changed. A member
    /// that is down may have decided a later one, and told nobody.
    fn has_to_look(&mut self, cx: &Context<'_>) -> bool {
        if cx.now.tick < self.steward.look_at {
            return false;
        }
        self.steward.look_at = cx.now.tick + LOOK;
        let (topology, is_alive) = (cx.placement.topology(), |node| cx.peers.is_alive(node));
        let is_one_down = topology.members.iter().any(|member| !is_alive(member.id));
        is_one_down && cx.clock.is_confirmed() && topology.keepers.has_quorum(is_alive)
    }

    /// The member to which the others report now: a living one that keeps the topology.
    fn steward_now(&self, cx: &Context<'_>) -> Option<NodeId> {
        let keepers = cx.placement.topology().keepers.nodes();
        let alive: Vec<NodeId> = keepers.filter(|node| cx.peers.is_alive(*node)).collect();
        let turn = cx.now.wall.0 / TURN.as_millis() as u64;
        let place = turn.checked_rem(alive.len() as u64)?;
        alive.get(place as usize).copied()
    }

    /// Tells the steward of a change. Call this again until a topology shows that it has arrived.
    pub(crate) fn tell_steward(&mut self, change: Change, cx: &mut Context<'_>) {
        match self.steward_now(cx) {
            Some(steward) if steward == self.me => self.want_change(change, None, cx),
            Some(steward) => {
                // Nobody waits for the answer.
                let _ = cx.out.request(steward, 0, &PeerRequest::Change(change));
            }
            None => {}
        }
    }

    /// Tells all members of this node's damage. Whoever has the next turn then knows all of it, and
    /// other damaged replicas can say what becomes of them.
    pub(crate) fn report_damage(&mut self, partitions: Vec<Moving>, cx: &mut Context<'_>) {
        let (node, soundness) = (self.me, &mut self.steward.soundness);
        soundness.report(node, &partitions, cx.now.tick);
        let request = PeerRequest::Change(Change::Renew { node, partitions });
        let members = &cx.placement.topology().members;
        for member in members.iter().filter(|member| member.id != node) {
            let _ = cx.out.request(member.id, 0, &request);
        }
    }

    /// The partitions that a majority of the new replicas has copied, and every one that lives or
    /// holds nothing yet.
    fn finished(&mut self, cx: &Context<'_>) -> Vec<Moving> {
        let topology = cx.placement.topology();
        let replicas = |moving: &Moving| {
            let assignment = topology.assignments.get(usize::from(moving.assignment))?;
            let replicas = assignment.partitions.get(usize::from(moving.partition.0))?;
            (replicas.number == moving.number).then_some((replicas, replicas.new.as_ref()?))
        };
        self.steward
            .copied
            .retain(|moving, _| replicas(moving).is_some());
        let is_finished = |(moving, nodes): &(&Moving, &BTreeSet<NodeId>)| {
            let Some((replicas, new)) = replicas(moving) else {
                return false;
            };
            let old = &replicas.old;
            let (mut copied, mut missing): (Vec<&Holder>, Vec<&Holder>) =
                new.iter().partition(|holder| nodes.contains(&holder.node));
            // Without a new replica that has not started yet, there would be a copy too few for
            // ever.
            missing.retain(|holder| cx.peers.is_alive(holder.node) || !old.contains(holder));
            // A damaged one cannot copy, or has lost what it had copied. It begins anew.
            let soundness = &self.steward.soundness;
            let is_sound = |it: &&Holder| !soundness.is_damaged(it.node, **moving, replicas);
            copied.retain(is_sound);
            missing.retain(is_sound);
            // One that died since may never come back with its copy, and the old replicas forget
            // theirs.
            copied.retain(|holder| cx.peers.is_alive(holder.node));
            copied.len() > new.len() / 2 && missing.is_empty()
        };
        let copied = self.steward.copied.iter().filter(is_finished);
        copied.map(|(moving, _)| *moving).collect()
    }

    /// Begins the next change, if none is under way. First reads the present topology.
    fn next_change(&mut self, cx: &mut Context<'_>) {
        if !matches!(self.steward.step, Step::Idle) || self.steward.wanted.is_empty() {
            return;
        }
        self.steward.step = Step::Reading;
        let Some(op_id) = self.draw_for_topology(cx) else {
            return;
        };
        self.operate_on_topology(op_id, Action::Read { value: true }, cx);
    }

    /// Goes on with the changes that wait, under a new topology.
    pub(super) fn handle_epoch(&mut self, cx: &mut Context<'_>) {
        if matches!(self.steward.step, Step::Learning) {
            self.steward.step = Step::Idle;
        }
        self.advance_drops(cx);
        self.next_change(cx);
    }

    /// Draws the id of an operation on the topology. Without a clock, the first change fails.
    fn draw_for_topology(&mut self, cx: &mut Context<'_>) -> Option<OpId> {
        let drawn = cx.clock.draw(cx.now.wall);
        if let Err(error) = &drawn {
            self.steward.step = Step::Idle;
            let outcome = Outcome::because(Status::NotReady, error.to_string());
            self.end_change(outcome, cx);
        }
        drawn.ok()
    }

    fn operate_on_topology(&mut self, op_id: OpId, action: Action, cx: &mut Context<'_>) {
        let key = Key::new(Topology::KEY).expect("it has a few bytes");
        let (keyspace, level) = (KeyspaceId::TOPOLOGY, Level::Serial);
        let operation = own_operation(keyspace, key, level, op_id, action, PATIENCE, cx);
        let deadline = cx.now.tick + PATIENCE;
        self.launch(Requester::Steward, operation, deadline, cx);
    }

    /// Asks what became of a proposal that had no clear answer (docs/protocol.md 1.8).
    fn ask_what_became(&mut self, cx: &mut Context<'_>) {
        if let Step::Doubting(proposal) = std::mem::take(&mut self.steward.step) {
            let op_id = proposal.op_id;
            self.steward.step = Step::Asking(proposal);
            self.operate_on_topology(op_id, Action::Outcome, cx);
        }
    }

    /// Takes the outcome of an operation on the topology.
    pub(super) fn take_topology(&mut self, outcome: Outcome, cx: &mut Context<'_>) {
        match std::mem::take(&mut self.steward.step) {
            Step::Reading => self.change(outcome, cx),
            // It was decided under keepers that began after it.
            Step::Writing(proposal) | Step::Asking(proposal)
                if outcome.status == Status::Ok
                    && is_void(proposal.next.topology.epoch, cx.placement.epoch()) =>
            {
                self.next_change(cx)
            }
            Step::Writing(proposal) | Step::Asking(proposal) if outcome.status == Status::Ok => {
                let next = &proposal.next.topology;
                let message = format!("the topology of epoch {} holds", next.epoch);
                // This node may have learned of it from another one before.
                if next.epoch > cx.placement.epoch() {
                    mark_moves(next);
                    self.decided = Some(proposal.next);
                    self.steward.step = Step::Learning;
                }
                self.end_change(Outcome::because(Status::Ok, message), cx);
            }
            // Somebody else was faster.
            Step::Writing(_)
                if matches!(outcome.status, Status::PreconditionFailed | Status::Redraw) =>
            {
                self.next_change(cx)
            }
            Step::Asking(_) if outcome.status == Status::NotApplied => self.next_change(cx),
            Step::Writing(proposal) if outcome.status.is_indefinite() => {
                self.steward.step = Step::Doubting(proposal);
            }
            Step::Asking(proposal)
                if proposal.op_id.wall() + self.times.op_lifetime > cx.now.wall
                    && outcome.status != Status::OutcomeUnknown =>
            {
                self.steward.step = Step::Doubting(proposal);
            }
            Step::Asking(_) => self.end_change(Outcome::of(Status::OutcomeUnknown), cx),
            Step::Writing(_) => self.end_change(outcome, cx),
            step @ (Step::Idle | Step::Learning | Step::Doubting(_)) => self.steward.step = step,
        }
    }

    /// Looks at the topology that was read, before the first change is made.
    fn change(&mut self, read: Outcome, cx: &mut Context<'_>) {
        let own = cx.placement.topology();
        let whole = match extending::own_extension(cx.placement) {
            Ok(extension) => || extension.extend(Topology::clone(own)),
            Err(refusal) => return self.end_change(refusal, cx),
        };
        let (present, condition) = match (read.status, &read.content) {
            // Nothing has changed since the founding, or since a topology was imposed.
            (Status::NotFound, _) if own.keepers.began_in(own.epoch) => {
                (whole(), Condition::Absent)
            }
            (Status::Ok, Some(Content::Value(value, _))) => match decode_extended(value) {
                Ok(stored) if is_void(stored.topology.epoch, own.epoch) => {
                    (whole(), Condition::Version(read.version))
                }
                Ok(topology) => (topology, Condition::Version(read.version)),
                Err(error) => {
                    let message = format!("the stored topology: {error}");
                    return self.end_change(Outcome::because(error.status(), message), cx);
                }
            },
            (Status::NotFound, _) => {
                let message = "the members that keep the topology have lost it";
                return self.end_change(Outcome::because(Status::Corruption, message), cx);
            }
            _ => return self.end_change(read, cx),
        };
        if present.topology.epoch > own.epoch {
            // Its keepers may be others, and only they may decide what follows it.
            self.decided = Some(present);
            self.steward.step = Step::Learning;
            return;
        }
        self.propose_next(&present, condition, cx);
    }

    /// Proposes what the first change makes of the present topology.
    fn propose_next(&mut self, whole: &Extended, condition: Condition, cx: &mut Context<'_>) {
        let present = &whole.topology;
        let Some(wanted) = self.steward.wanted.front() else {
            return;
        };
        if let Some(Waiter { since, .. }) = wanted.to
            && cx.now.tick.since(since) > LONGEST_WAIT
        {
            // Whoever asked for it has given up, and may have done something else meanwhile.
            let message = "the change had to wait for too long, and was not made";
            return self.end_change(Outcome::because(Status::Timeout, message), cx);
        }
        if let Task::Change(Change::Recover { gone, epoch }) = &wanted.task
            && let Some(refusal) = refuse_recovery(present, gone, *epoch, cx)
        {
            return self.end_change(refusal, cx);
        }
        if let Task::Change(Change::CreateKeyspace { name, .. }) = &wanted.task
            && let Some(old) = present.dropping_keyspaces().find(|k| k.name == *name)
        {
            let knows = |node, epoch| cx.peers.has_epoch(node, epoch);
            let wait = present.drop_waits_for(old, knows).map(|it| it.to_string());
            let soon = || format!("the keyspace `{name}` is just being dropped: try again");
            let outcome = Outcome::because(Status::PreconditionFailed, wait.unwrap_or_else(soon));
            return self.end_change(outcome, cx);
        }
        let is_alter = matches!(wanted.task, Task::Change(Change::AlterKeyspace { .. }));
        let epoch = wanted.to.and_then(|waiter| waiter.epoch);
        let peers = &*cx.peers;
        let missing = |topology: &Topology| {
            Losses::with_only(topology, |node| peers.is_alive(node)).missing_quorums()
        };
        let raise = wanted.to.and_then(|waiter| waiter.raise);
        let next = match &wanted.task {
            Task::Change(change) => next_topology(present, change),
            Task::Chore(chore) => chore.next_topology(present),
        };
        match next.map(|next| extending::extend(whole, next, raise)) {
            Ok(None) => self.end_change(Outcome::because(Status::Ok, "nothing changes"), cx),
            Err(error) => {
                let outcome = Outcome::because(error.status(), error.to_string());
                self.end_change(outcome, cx);
            }
            Ok(Some(_)) if epoch.is_some_and(|epoch| epoch != present.epoch) => {
                let message = "the topology has changed meanwhile: try again";
                self.end_change(Outcome::because(Status::StaleEpoch, message), cx);
            }
            Ok(Some(next)) if is_alter && missing(&next.topology) > missing(present) => {
                let message = "partitions would have no quorum, because nodes are down: start or replace those first";
                self.end_change(Outcome::because(Status::Unavailable, message), cx);
            }
            Ok(Some(next)) => {
                let value = match extending::encode(&next) {
                    Ok(value) => value,
                    Err(refusal) => return self.end_change(refusal, cx),
                };
                let mutation = Mutation::Put {
                    value,
                    attributes: Attributes::default(),
                    ttl_millis: 0,
                };
                let Some(op_id) = self.draw_for_topology(cx) else {
                    return;
                };
                Mark::ProposesTopology.meet();
                self.steward.step = Step::Writing(Box::new(Proposal { next, op_id }));
                let conditions = vec![condition];
                let action = Action::Write {
                    conditions,
                    mutation,
                };
                self.operate_on_topology(op_id, action, cx);
            }
        }
    }

    /// Answers whoever wanted the first change, and goes on with the next one.
    fn end_change(&mut self, outcome: Outcome, cx: &mut Context<'_>) {
        if let Some(wanted) = self.steward.wanted.pop_front() {
            match wanted.task.drops().zip(wanted.to) {
                Some((id, to)) if outcome.status == Status::Ok => self.await_drop(id, to, cx),
                _ => answer(wanted.to, outcome, cx),
            }
        }
        self.next_change(cx);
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

fn answer(to: Option<Waiter>, outcome: Outcome, cx: &mut Context<'_>) {
    if let Some(Waiter { to, .. }) = to {
        reply::tell(to, outcome, cx);
    } else if outcome.status != Status::Ok {
        tracing::warn!(status = %outcome.status, "the topology did not change: {}", outcome.message);
    }
}
