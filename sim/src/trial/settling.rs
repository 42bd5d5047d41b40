//! What a cluster must reach after its faults: health, and replicas that are in sync.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dunlin_client::Client;
use dunlin_node_core::admin::chunks;
use dunlin_protocol::{NodeId, RecordHead, Tick};
use dunlin_storage::{ScanRange, Visited};

use super::invariant::Invariant;
use super::journal::observation::Observation;
use super::journal::{Journal, RETRY};
use super::observer::look;
use super::users::inserts::{later_keys, time_to_copy};
use crate::cluster::Result;
use crate::machine::Machine;
use crate::machine::facts::Collected;
use crate::machine::member::Role;
use crate::world::World;

/// How long the replicas of a healthy cluster may take to become equal. A list that has failed
/// often waits for half a minute.
const EQUAL_WITHIN: Duration = Duration::from_secs(60);

/// Returns what `status` would say is wrong.
fn complaints(world: &World) -> Vec<String> {
    let complaint = |node: usize| match world.machine(node).complaint() {
        Some(reason) => Some(format!("node {node} says: {reason}")),
        None => (!world.machine(node).is_whole())
            .then(|| format!("node {node} is down, or misses a member")),
    };
    // The others take a moment to miss a machine that was just lost.
    let topology = world.last_topology();
    let lost = (1..=world.machines.len())
        .filter(|it| world.machine(*it).role() == Role::Gone)
        .filter(|it| topology.member(NodeId(*it as u64)).is_some())
        .map(|it| format!("node {it} is lost, but still a member"));
    let epoch = |node: usize| Some(world.machine(node).probe()?.topology()?.epoch);
    let members = || world.members().into_iter();
    let newest = members().filter_map(epoch).max();
    let outdated = members().filter(|it| epoch(*it).is_some_and(|own| Some(own) < newest));
    let outdated = outdated.map(|it| format!("node {it} has an older epoch"));
    let complaints = members().filter_map(complaint);
    complaints.chain(lost).chain(outdated).collect()
}

/// Says why the cluster does not come to rest.
pub(super) fn what_is_left(journal: &Journal) -> String {
    let (topology, complaints) = (journal.topology(), complaints(journal.net.world()));
    let partitions = topology.assignments.iter().flat_map(|it| &it.partitions);
    let moving = partitions
        .chain([&topology.keepers])
        .find(|it| it.new.is_some());
    let members = Vec::from_iter(topology.members.iter().map(|it| (it.id.0, it.is_leaving)));
    format!(
        "{complaints:?}; epoch {} has the members {members:?}, and moves {moving:?}",
        topology.epoch
    )
}

/// Returns the number of keys in the keyspaces of unfinished restores, at the fullest node.
pub(super) fn restored_keys(journal: &Journal) -> u64 {
    let topology = journal.topology();
    let keys = |machine: &Rc<Machine>| {
        let probe = machine.probe()?;
        let sizes = probe.engine()?.sizes_of(|partition, stored| {
            let mut keyspaces = topology.live_keyspaces();
            keyspaces.any(|it| {
                it.name.starts_with("restoring") && probe.stored(it.id, partition) == Some(stored)
            })
        });
        Some(sizes.values().map(|it| it.keys).sum())
    };
    let machines = journal.net.world().machines.iter();
    machines.filter_map(keys).max().unwrap_or(0)
}

/// Waits until `status` says that all is well, after the scrubbers have read all data.
pub(super) async fn await_health(world: &World) {
    world.whole().await;
    world.machines.iter().for_each(|machine| machine.scrub());
    loop {
        tokio::time::sleep(RETRY / 4).await;
        world.whole().await;
        if complaints(world).is_empty() {
            return;
        }
    }
}

/// Runs `verify` on a keyspace until it and `status` say that all is well, and checks that.
pub(super) async fn verify(journal: &Journal, client: &Client, space: usize) {
    let keys = journal.keys_in(space, b"key-");
    // With low limits, a replica keeps shedding some of the inserts.
    let later = journal.plan.is_tight.then_some(later_keys(journal));
    let is_later = |key: &[u8]| later.iter().any(|range| range.contains(&key.to_vec()));
    let attempt = async || -> Result<Vec<usize>> {
        // An acknowledged serial write may exist only as pending proposals, not yet as records.
        let mut decided = keys.clone();
        decided.retain(|key| {
            journal
                .observations(*key)
                .iter()
                .all(|it| it.pending.is_none())
        });
        let found = client
            .compare_replicas(Some(&journal.name_of(space)), |_| ())
            .await?;
        let missing = chunks::missing(client, &found.keyspaces, RETRY * 10).await?;
        let complaints = complaints(journal.net.world());
        // It names only the first differences, so the engines must show what the others are.
        let is_shed = (found.differences.iter()).all(|it| is_later(it.key.as_bytes()))
            && (found.difference_count == found.differences.len() as u64
                || !found.differences.is_empty() && engines_agree(journal, space, is_later));
        if is_shed && missing.is_empty() && complaints.is_empty() {
            Ok(decided)
        } else {
            Err(format!(
                "{:?}, chunks {missing:?}, {complaints:?}",
                found.differences
            )
            .into())
        }
    };
    for key in journal.insist("verify", attempt).await {
        look(journal, key, true);
        check_disks(journal, key);
    }
}

/// Returns whether the replicas hold the same record of each key that is not exempt.
fn engines_agree(journal: &Journal, space: usize, is_exempt: impl Fn(&[u8]) -> bool) -> bool {
    let (topology, keyspace) = (journal.topology(), journal.ids.borrow()[space]);
    let stamps = |node: NodeId, partition| {
        let probe = journal.net.world().machine(node.0 as usize).probe()?;
        let range = ScanRange::all(probe.stored(keyspace, partition)?, partition, partition);
        let mut stamps = BTreeMap::new();
        let mut note = |visited: &Visited<'_>| {
            let register = visited.entry.register;
            let stamp = register.head().stamp;
            if !stamp.is_zero() && !is_exempt(visited.key) {
                stamps.insert(visited.key.to_vec(), (register.ballot, stamp));
            }
            true
        };
        let engine = probe.engine()?;
        engine.scan_with(range, usize::MAX, &mut note).ok()?;
        Some(stamps)
    };
    topology.partitioning.all().all(|partition| {
        let voters = topology.replicas(keyspace, partition).into_iter();
        let voters = voters.flat_map(|it| it.voters());
        let held = Vec::from_iter(voters.map(|it| stamps(it.node, partition)));
        held.iter().all(|it| it.is_some() && *it == held[0])
    })
}

/// Checks that each replica can read the record of a key, and all its chunks.
pub(super) fn check_disks(journal: &Journal, key: usize) {
    let (topology, subject) = (journal.topology(), &journal.plan.keys[key]);
    for holder in journal
        .replicas(key, &topology)
        .into_iter()
        .flat_map(|it| it.voters())
    {
        let machine = journal.net.world().machine(holder.node.0 as usize);
        if let Some(lack) = machine.lacks(journal.keyspace_of(key), &subject.name) {
            journal.fail(
                Invariant::AllIsWell.broken(format!("{subject}, node {}: {lack}", holder.node)),
            );
        }
    }
}

/// Waits until the replicas of each key hold the same and know it, and notes what they hold. Nobody
/// reads meanwhile. Returns `None` if that takes too long.
pub(super) async fn await_equality(journal: &Journal) -> Option<()> {
    let (since, limit) = (journal.now(), EQUAL_WITHIN + time_to_copy(journal));
    loop {
        let collected = journal.net.world().collections();
        let agreed = |key| agreed(journal, key, since, &collected).ok_or(key);
        match (0..journal.plan.keys.len())
            .map(agreed)
            .collect::<Result<Vec<_>, _>>()
        {
            Ok(heads) => {
                let (now, mut facts) = (journal.stamp(), journal.facts.borrow_mut());
                facts.close_losses(now);
                facts
                    .keys
                    .iter_mut()
                    .zip(heads)
                    .for_each(|(key, head)| key.calms.push((now, head)));
                return Some(());
            }
            Err(key) if journal.now().since(since) > limit => {
                let (name, seen) = (&journal.plan.keys[key], journal.observations(key));
                journal.fail(Invariant::BecomeEqual.broken(format!("{name}: {seen:?}")));
                return None;
            }
            Err(_) => journal.net.sleep(RETRY / 2).await,
        }
    }
}

/// Returns what all replicas of a key hold, if their `complete` has passed a time.
fn agreed(
    journal: &Journal,
    key: usize,
    since: Tick,
    collected: &[Collected],
) -> Option<RecordHead> {
    let (seen, topology) = (journal.observations(key), journal.topology());
    // The replicas drop a record one after the other.
    let is_gone = |it: &Observation| {
        it.head.stamp.is_zero()
            || collected
                .iter()
                .any(|gone| gone.head.stamp == it.head.stamp)
    };
    let is_same = |it: &Observation| {
        (it.head.stamp, it.ballot) == (seen[0].head.stamp, seen[0].ballot)
            || is_gone(it) && is_gone(&seen[0])
    };
    let agrees = |it: &Observation| it.is_up_to_date && it.complete >= Some(since) && is_same(it);
    (journal.replicas(key, &topology)?.nodes().count() == seen.len() && seen.iter().all(agrees))
        .then(|| seen[0].head)
}
