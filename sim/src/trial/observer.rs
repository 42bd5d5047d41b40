//! Looks into the machines during a run, which repairs nothing, and gathers the facts at its end.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use dunlin_protocol::{OpId, Status, Tick, Times};

use super::invariant::Invariant;
use super::journal::Journal;
use super::journal::facts::{Facts, Look, Move};
use super::journal::op_record::OpRecord;
use crate::faults::{Fault, Kind};
use crate::machine::clock::EPOCH;
use crate::world::World;

/// The time between two looks, and the number of keys in each.
const LOOKS: (Duration, usize) = (Duration::from_millis(100), 6);
/// The number of looks in a grace period in which nothing happens.
const LOOKS_IN_GRACE: u32 = 40;
/// A node accepts a step of its clock after this time at the earliest.
const ACCEPTS_AFTER: Duration = Duration::from_secs(300);
/// A node's time can differ from its clock by this much without being held back.
const CLOCK_ROUNDING: Duration = Duration::from_millis(10);
/// An imposed topology skips at least so many epochs.
const IMPOSED: u64 = 1 << 16;

/// Looks at the clocks, and at one key after another. Never returns.
pub(super) async fn observe(journal: Rc<Journal>) {
    let (mut keys, mut busy_at) = ((0..journal.plan.keys.len()).cycle(), journal.now());
    loop {
        let (before, seldom) = (journal.now(), journal.plan.grace / LOOKS_IN_GRACE);
        if journal.is_busy.get() {
            busy_at = before;
        }
        let idle = journal.rest_left().max(before.since(busy_at) / 100);
        journal.net.sleep(idle.min(seldom).max(LOOKS.0)).await;
        look_at_clocks(&journal, before);
        keys.by_ref()
            .take(LOOKS.1)
            .for_each(|key| look(&journal, key, false));
    }
}

/// Notes what the replicas hold of a key.
pub(super) fn look(journal: &Journal, key: usize, is_verified: bool) {
    let looks = journal.observations(key).into_iter().map(|seen| Look {
        at: journal.stamp(),
        seen,
        is_verified,
    });
    journal.key(key).looks.extend(looks);
}

/// Notes how wrong the cluster's time is. It may exceed `max_clock_skew` only as docs/clocks.md
/// says.
fn look_at_clocks(journal: &Journal, since: Tick) {
    let (world, mut facts) = (journal.net.world(), journal.facts.borrow_mut());
    let (now, skew) = (
        EPOCH + journal.net.elapsed(),
        Times::default().max_clock_skew,
    );
    for node in world.members() {
        let Some(time) = world.machine(node).time() else {
            continue;
        };
        // The node may have had its time since the last look.
        let earliest = Tick(0) + time.minus(journal.now().since(since)).since(EPOCH);
        if let Some(misled_to) = &mut facts.misled_to {
            *misled_to = earliest.min(*misled_to);
            continue;
        }
        let (lead, lag) = (time.since(now), now.since(time));
        let frozen = || {
            let mut times = Vec::from_iter(freezes(world).into_iter().map(|(_, time)| time));
            times.dedup();
            times
                .iter()
                .map(|it| it.end.since(it.start))
                .sum::<Duration>()
        };
        // A region that restarts alone resumes from that time, and extends TTLs by the rest.
        let (machine, last) = (world.machine(node), facts.right_at.get(&node).copied());
        let is_held = !machine.is_confirmed() && last.unwrap_or(EPOCH) <= time + skew;
        if lead <= skew && (lag <= skew || is_held || lag <= skew + frozen()) {
            let mut late = lag;
            if !machine.is_confirmed() {
                let held_back = machine.hardware().clock.read(world.now()).since(time);
                // The extension has whole seconds (docs/protocol.md 2.7).
                late += if held_back > CLOCK_ROUNDING {
                    Duration::from_secs(held_back.as_secs() + 1)
                } else {
                    held_back
                };
            } else if !has_hung_disk(world, node) {
                facts.right_at.insert(node, time);
            }
            (facts.lead, facts.lag) = (facts.lead.max(lead), facts.lag.max(late));
            continue;
        }
        (facts.misled_at, facts.misled_to) = (Some(since), Some(earliest));
        let how = format!("node {node} goes by a time that is {lead:?} ahead and {lag:?} behind");
        if is_misled(world, node, since, since < facts.upgraded_at) {
            world.note(how)
        } else {
            journal.fail(Invariant::TimeHolds.broken(how))
        }
    }
}

fn has_hung_disk(world: &World, node: usize) -> bool {
    let hung = Fault::hung_disk(node).kind;
    (world.played().iter()).any(|it| it.ended.is_none() && it.fault.kind == hung)
}

/// Whether half of the members had wrong clocks and no time to go by. Before the upgrade, half of a
/// node's region is enough.
fn is_misled(world: &World, node: usize, since: Tick, is_old: bool) -> bool {
    let faults = world.played();
    let misled = BTreeSet::from_iter(faults.iter().filter_map(|played| {
        let Kind::Clock { node, millis } = played.fault.kind else {
            return None;
        };
        let ended = played.ended.unwrap_or(world.now());
        // One step leaves a confirmed clock confirmed. Another fault of time may not.
        let has_other = faults.iter().any(|it| {
            let is_recent = it
                .ended
                .is_none_or(|at| at + Times::default().max_clock_skew >= played.began);
            matches!(it.fault.kind, Kind::Clock { .. } | Kind::Frozen { .. })
                && it.began != played.began
                && is_recent
        });
        let machine = world.machine(node);
        let is_taken = machine.starting_at() >= played.began
            || has_other && machine.unconfirmed_at() >= played.began
            || ended.since(played.began) >= ACCEPTS_AFTER;
        // If the downtime exceeds a saved step, a correction looks like a shorter downtime.
        let life = machine.last_life();
        let downtime = machine.starting_at().since(life.end);
        let longest = downtime + Times::default().max_clock_skew;
        let is_saved = (played.began..ended).contains(&life.end)
            && downtime < ACCEPTS_AFTER
            && (1..=longest.as_millis() as i64).contains(&millis);
        // A life between two looks may have booted with the wrong time. The next one continues it.
        let is_unseen =
            (played.began..ended).contains(&life.start) && life.end.since(life.start) <= LOOKS.0;
        let until = if is_saved || is_unseen {
            ended.max(machine.starting_at())
        } else {
            ended
        };
        (is_taken && until + Times::default().max_clock_skew >= since).then_some(node)
    }));
    let Some(topology) = world.machine(node).topology() else {
        return false;
    };
    let is_half = |region: Option<String>| {
        let voters = topology
            .staying()
            .filter(|it| region.as_ref().is_none_or(|region| it.region == *region));
        let voters = Vec::from_iter(voters.map(|it| it.id.0 as usize));
        2 * voters.iter().filter(|it| misled.contains(it)).count() >= voters.len()
    };
    is_half(None) || is_old && is_half(Some(world.region_of(node)))
}

fn freezes(world: &World) -> Vec<(usize, Range<Tick>)> {
    let frozen = world
        .played()
        .into_iter()
        .filter_map(|it| match it.fault.kind {
            Kind::Frozen { node } => Some((node, it.began..it.ended.unwrap_or(world.now()))),
            _ => None,
        });
    frozen.collect()
}

/// Adds what the machines have recorded to the facts of a run that has ended.
pub(super) fn gather(journal: &Journal) -> Facts {
    let (world, mut facts) = (journal.net.world(), journal.facts.borrow().clone());
    facts.freezes = freezes(world);
    facts.accidents = world.accidents();
    let (collections, adoptions) = (world.collections(), world.adoptions());
    let errors = world.machines.iter().flat_map(|machine| {
        [Tick(0), world.now()].map(|at| machine.hardware().clock.usual_error(at))
    });
    let (behind, ahead) = (errors.clone().min(), errors.max());
    facts.right_clocks = (behind.unwrap_or(0), ahead.unwrap_or(0));
    let wrong = world
        .played()
        .into_iter()
        .filter_map(|it| match it.fault.kind {
            Kind::Clock { node, .. } | Kind::Drift { node, .. } => {
                Some((node, it.began..it.ended.unwrap_or(world.now())))
            }
            _ => None,
        });
    facts.wrong_clocks = wrong.collect();
    let clocks = adoptions.iter().map(|it| it.after.active().count());
    facts.fewest_clocks = clocks.fold(journal.plan.layout.founders, usize::min);
    for (number, key) in facts.keys.iter_mut().enumerate() {
        let own = collections
            .iter()
            .filter(|it| it.key == key.subject.name && it.keyspace == journal.keyspace_of(number));
        key.collections = own.map(|it| (it.at, it.head)).collect();
        for adoption in &adoptions {
            let skipped = adoption.after.epoch.0.abs_diff(adoption.before.epoch.0);
            let both = journal
                .replicas(number, &adoption.before)
                .zip(journal.replicas(number, &adoption.after));
            if let Some((before, after)) = both
                && (&before.old, &before.new) != (&after.old, &after.new)
            {
                let step =
                    (skipped == 1 || skipped > IMPOSED).then(|| [before.clone(), after.clone()]);
                key.moves.push(Move {
                    at: adoption.at,
                    step,
                });
            }
        }
    }
    if let Some(interval) = journal.plan.sync_interval {
        for node in 1..=world.machines.len() {
            let losses = world.machine(node).power_losses().into_iter();
            facts
                .unsynced
                .extend(losses.map(|at| unsynced_since(world, node, at, interval)..at));
        }
    }
    facts
}

/// Returns since when a node may not have synced. A pause or a bad disk puts the sync off.
fn unsynced_since(world: &World, node: usize, at: Tick, interval: Duration) -> Tick {
    let before =
        |time: Tick, by: Duration| Tick(0) + time.since(Tick(0) + by + Duration::from_millis(10));
    let mut since = before(at, interval);
    for played in world.played().iter().rev().filter(|it| it.began <= at) {
        let has_lasted = |by| played.ended.is_none_or(|ended| ended + by >= since);
        since = match played.fault.kind {
            Kind::SlowDisk { node: slow, by }
                if slow == node && by < Duration::MAX && has_lasted(by) =>
            {
                before(since, by * 2)
            }
            Kind::Pause { node: still }
            | Kind::Frozen { node: still }
            | Kind::FullDisk { node: still }
            | Kind::SlowDisk {
                node: still,
                by: Duration::MAX,
            } if still == node && has_lasted(Duration::ZERO) => {
                since.min(before(played.began, interval))
            }
            _ => since,
        };
    }
    since
}

/// Checks that no replica holds a write that its only proposer has just refused. That replica could
/// survive alone (docs/protocol.md 1.5).
pub(super) fn check_withdrawn(journal: &Journal, write: &OpRecord, id: OpId) {
    let status = write.outcome.status;
    if write.mutation().is_none()
        || status == Status::Ok
        || status.is_indefinite()
        || write.may_be_retried
        || id.is_zero()
    {
        return;
    }
    let seen = journal.observations(write.intent.key).into_iter();
    for holder in seen.filter(|it| it.pending.is_some_and(|(_, head)| head.op_id == id)) {
        let how = format!("node {} still holds it: {write}", holder.node);
        journal.fail(Invariant::RefusalsHold.broken(how));
    }
}
