//! Measures the bytes that deleted and expired keys take, in the engines and on the disks.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_protocol::{Key, KeyspaceId, Tick};
use dunlin_storage::{Options, ScanRange, Visited};

use super::invariant::Invariant;
use crate::cluster::Net;
use crate::machine::clock::EPOCH;
use crate::world::World;

/// For how many grace periods an idle cluster may keep a tombstone. A value expires and gets its
/// stub, that ages, and a replica that is not the first one may have to sweep it.
const COLLECTED_WITHIN_GRACES: u32 = 4;
/// The number of looks in a grace period.
const LOOKS_IN_GRACE: u32 = 24;
/// The number of bytes at the end of a key by which it is found in a file.
const TAIL_BYTES: usize = 16;
/// With more entries for each delete marker, an idle engine does not compact (docs/storage.md).
const ENTRIES_PER_MARKER: u64 = 256;
/// How long a healthy disk may take for the pending writes.
const WRITTEN_WITHIN: Duration = Duration::from_secs(1);

/// Lets the cluster rest until no member keeps anything of a key without a value, and all say so.
/// Returns a violation if that takes too long. If a node has used a wrong time (`is_misled`),
/// tombstones may stay whose stamps lie beyond the end of the wait.
pub(super) async fn await_collection(
    net: &Net,
    keyspaces: &[KeyspaceId],
    grace: Duration,
    is_misled: bool,
) -> Option<String> {
    let (world, began) = (net.world(), net.elapsed());
    let beyond = is_misled.then_some(grace * COLLECTED_WITHIN_GRACES);
    loop {
        let mut members = world.members().into_iter();
        let left = members.find_map(|node| left_at(world, node, keyspaces, beyond))?;
        let waited = net.elapsed() - began;
        if waited > grace * COLLECTED_WITHIN_GRACES {
            let how = format!("after {} s at rest, {left}", waited.as_secs());
            return Some(Invariant::BytesReturn.broken(how));
        }
        net.sleep(grace / LOOKS_IN_GRACE).await;
    }
}

/// Says what a node's engine keeps of keys without a value, or else what its status shows. It
/// leaves out tombstones whose stamps are further ahead than `beyond`.
fn left_at(
    world: &World,
    node: usize,
    keyspaces: &[KeyspaceId],
    beyond: Option<Duration>,
) -> Option<String> {
    let probe = world.machine(node).probe()?;
    let (engine, now) = (probe.engine()?, EPOCH + world.now().since(Tick(0)));
    let horizon = beyond.and_then(|it| Some(world.machine(node).time()? + it));
    let (mut keys, mut bytes, mut example, mut future) = (0, 0, None, 0);
    let mut count = |visited: &Visited<'_>| {
        let register = visited.entry.register;
        // A value with a time to live is about to become a tombstone.
        let is_permanent = !register.head().tombstone && !register.head().expires_at.is_some();
        let is_future = horizon.is_some_and(|it| register.head().stamp.wall() > it);
        if register.head().tombstone && is_future {
            future += 1;
        } else if !register.is_absent() && !is_permanent {
            let body = register.record.map_or(0, |held| held.place.frame_len());
            (keys, bytes) = (keys + 1, bytes + visited.key.len() + body as usize);
            example.get_or_insert_with(|| (visited.key.to_vec(), register));
        }
        true
    };
    let partitioning = probe.topology()?.partitioning;
    for (keyspace, partition) in keyspaces
        .iter()
        .flat_map(|id| partitioning.all().map(move |it| (*id, it)))
    {
        let stored = probe.stored(keyspace, partition)?;
        let range = ScanRange::all(stored, partition, partition);
        if let Err(error) = engine.scan_with(range, usize::MAX, &mut count) {
            return Some(format!("node {node} cannot read its keys: {error}"));
        }
    }
    if let Some((key, register)) = example {
        let key = String::from_utf8_lossy(&key);
        return Some(format!(
            "node {node} keeps {bytes} bytes of {keys} keys without a value, such as {key} at the time {now}: {register:?}"
        ));
    }
    let mut keyspaces = probe.repair_status()?.keyspaces;
    keyspaces.retain(|it| it.tombstones > 0);
    let reported: u64 = keyspaces.iter().map(|it| it.tombstones).sum();
    (reported > future).then(|| format!("node {node} reports tombstones: {keyspaces:?}"))
}

/// Returns a violation if a member's files have anything of these keys, although its engine has
/// come to rest. All of them must have been collected.
pub(super) async fn check_files(net: &Net, keys: &[Key]) -> Option<String> {
    let world = net.world();
    for node in world.members() {
        // The collection of the last key is a write, and an engine rests only after its last one.
        let until = net.elapsed() + WRITTEN_WITHIN;
        while world.machine(node).has_pending_write() && net.elapsed() < until {
            net.sleep(Duration::from_millis(1)).await;
        }
        if let Some(left) = left_on_disk(world, node, keys) {
            return Some(Invariant::BytesReturn.broken(left));
        }
    }
    None
}

fn left_on_disk(world: &World, node: usize, keys: &[Key]) -> Option<String> {
    let machine = world.machine(node);
    machine.tidy();
    // A segment that is mostly alive is not worth copying. The topology may keep one alive.
    let stats = machine.engine()?.stats();
    let garbage_bytes = stats.segment_bytes * u64::from(Options::default().garbage_percent) / 100;
    let mut tolerated = stats.dead_segment_bytes.min(garbage_bytes) as usize;
    // Among many live keys, a few delete markers may stay in the tables, and a few in the log.
    let (most, mut spared) = (
        2 * (stats.table_entries / ENTRIES_PER_MARKER),
        BTreeSet::new(),
    );
    let disk = machine.hardware().disk().clone();
    let is_in_use = |name: &String| !is_evidence(name, machine.has_flipped());
    disk.names().into_iter().filter(is_in_use).find_map(|name| {
        let file = disk.contents(&name)?;
        let is_in_file = |key: &&Key| {
            let tail = key.as_bytes().last_chunk::<TAIL_BYTES>();
            tail.is_some_and(|tail| file.windows(TAIL_BYTES).any(|bytes| bytes == tail))
        };
        let left: Vec<&Key> = keys.iter().filter(is_in_file).collect();
        let bytes: usize = left.iter().map(|key| key.as_bytes().len()).sum();
        if name.starts_with("segments/") && bytes <= tolerated {
            tolerated -= bytes;
            return None;
        }
        spared.extend(left.iter().copied());
        let first = left.first().filter(|_| spared.len() as u64 >= most)?;
        let len = file.len();
        Some(format!(
            "{name} of node {node} has {bytes} bytes of collected keys among its {len}, such as {first}"
        ))
    })
}

/// Returns whether a file is one that docs/storage.md promises to keep after damage.
fn is_evidence(name: &str, has_flipped: bool) -> bool {
    has_flipped && name.ends_with(".damaged")
}

#[cfg(test)]
mod tests {
    use super::is_evidence;

    #[test]
    fn only_files_set_aside_after_real_damage_may_keep_collected_keys() {
        assert!(is_evidence("tables/1.tbl.damaged", true));
        assert!(!is_evidence("tables/1.tbl.damaged", false));
        assert!(!is_evidence("tables/1.tbl", true));
    }
}
