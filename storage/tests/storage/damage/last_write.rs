//! Rot in the last synced write, of which no later batch says that it was synced.

use dunlin_protocol::PartitionId;
use dunlin_storage::{Engine, MemoryDisk, verify};

use crate::support::{flush, key, open, record, store, value};

const LAST: &[u8] = b"the last value that was written";

/// Returns an engine that has written and synced two batches.
fn written(disk: &MemoryDisk) -> Engine {
    let (engine, _) = open(disk);
    for (n, value) in [(1, &b"the first value"[..]), (2, LAST)] {
        store(&engine, key(3, b"k"), &record(n, value)).expect("stores");
        flush(&engine);
    }
    engine
}

/// Returns the file that has the last value, and where in it.
fn last_value(disk: &MemoryDisk) -> (String, u64) {
    let find = |name: String| {
        let bytes = disk.contents(&name)?;
        let at = bytes.windows(LAST.len()).position(|part| part == LAST)?;
        Some((name, at as u64))
    };
    disk.names().into_iter().find_map(find).expect("written")
}

fn is_suspect_after_opening(disk: &MemoryDisk) -> bool {
    open(disk).0.suspect_partitions().contains(PartitionId(3))
}

#[test]
fn rot_after_a_kill_is_damage() {
    // From the value back to the head of its batch.
    for before in (0..90).step_by(6) {
        let disk = MemoryDisk::new();
        let engine = written(&disk);
        disk.kill();
        drop(engine);
        let (name, at) = last_value(&disk);
        disk.flip_bit(&name, (at - before) * 8);
        assert!(verify(&disk).expect("checks").damage_count > 0, "{before}");
        let (engine, recovery) = open(&disk);
        let is_whole = value(&engine, key(3, b"k")).as_deref() == Some(LAST);
        let is_suspect = recovery.suspects.contains(PartitionId(3));
        assert!(is_whole || is_suspect, "{before}");
    }
}

#[test]
fn lost_last_write_is_damage() {
    let disk = MemoryDisk::new();
    let engine = written(&disk);
    disk.kill();
    drop(engine);
    let (name, at) = last_value(&disk);
    let mut bytes = disk.contents(&name).expect("there");
    bytes[at as usize - 60..].fill(0);
    disk.insert(&name, &bytes);
    assert!(is_suspect_after_opening(&disk));
}
