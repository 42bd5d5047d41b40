//! Rot in what only an opening reads. The scrubber has to repair it before the next opening.

use std::sync::{Arc, Mutex, Once};

use dunlin_protocol::PartitionId;
use dunlin_storage::{Affected, Damage, Engine, MemoryDisk, Options, verify};

use super::healing::to_table;
use crate::intercepted::{Call, Intercepted};
use crate::support::{SMALL, key, look, maintain, open, record, store, value};

/// Four tables are merged, and the fifth stays in level 0.
const KEYS: u8 = 5;

/// Returns an engine with a table in level 0 and one in level 1.
fn filled() -> (MemoryDisk, Engine) {
    let disk = MemoryDisk::new();
    let (engine, _) = open(&disk);
    for n in 0..KEYS {
        store(&engine, key(n.into(), b"k"), &record(1, [n; 200])).expect("stores");
        to_table(&engine);
        maintain(&engine);
    }
    assert_eq!(tables(&disk).len(), 2);
    (disk, engine)
}

fn tables(disk: &MemoryDisk) -> Vec<String> {
    let names = disk.names().into_iter();
    names.filter(|name| name.ends_with(".tbl")).collect()
}

fn scrub(engine: &Engine) -> Vec<Damage> {
    let scrubbed = engine.scrub(u64::MAX).expect("reads");
    assert!(scrubbed.ended);
    scrubbed.damaged
}

#[track_caller]
fn assert_repaired(disk: &MemoryDisk, engine: Engine) {
    assert!(engine.suspect_partitions().is_empty());
    if engine.wants_upkeep() {
        maintain(&engine);
    }
    assert!(!engine.wants_upkeep());
    drop(engine);
    let (engine, recovery) = open(disk);
    assert_eq!(recovery.damaged, []);
    for n in 0..KEYS {
        assert_eq!(value(&engine, key(n.into(), b"k")), Some(vec![n; 200]));
    }
}

#[test]
fn the_scrubber_finds_every_flipped_byte_of_a_table_or_the_manifest() {
    let (disk, _) = filled();
    for name in tables(&disk).into_iter().chain(["MANIFEST".to_owned()]) {
        for byte in 0..disk.contents(&name).expect("there").len() as u64 {
            let (disk, engine) = filled();
            disk.flip_bit(&name, 8 * byte + byte % 8);
            let [damage] = &scrub(&engine)[..] else {
                panic!("{name} at {byte}");
            };
            assert_eq!(damage.file, name);
            match damage.affected {
                Affected::Nothing => assert_repaired(&disk, engine),
                // Only a block has data that is not in memory.
                _ => assert!(name != "MANIFEST" && damage.offset == 0, "{damage}"),
            }
        }
    }
}

#[test]
fn several_tables_with_a_rotten_footer_are_rewritten() {
    let (disk, engine) = filled();
    for name in tables(&disk) {
        let len = disk.contents(&name).expect("there").len() as u64;
        disk.flip_bit(&name, 8 * (len - 30));
    }
    assert_eq!(scrub(&engine).len(), 2);
    assert_repaired(&disk, engine);
}

#[test]
fn a_missing_manifest_is_stored_again() {
    let (disk, engine) = filled();
    disk.take("MANIFEST");
    assert_eq!(scrub(&engine).len(), 1);
    assert_repaired(&disk, engine);
}

#[test]
fn the_page_cache_hides_no_rot_from_the_scrubber() {
    let (disk, engine) = filled();
    let held = look(&engine, key(2, b"k")).register.record.expect("there");
    let segment = held.place.segment().expect("large").file_name();
    let table = tables(&disk).remove(0);
    let footer = disk.contents(&table).expect("there").len() as u64 - 30;
    for (name, byte) in [
        ("MANIFEST".to_owned(), 20),
        (table.clone(), 10),
        (table, footer),
        (segment, held.place.offset() + 150),
    ] {
        let (disk, _) = filled();
        let (device, rotten, once) = (disk.clone(), name.clone(), Once::new());
        let cached = Intercepted::new(disk, move |call, file| {
            if matches!(call, Call::Evict(..)) && file == rotten {
                once.call_once(|| device.flip_bit(file, 8 * byte));
            }
            Ok(())
        });
        let (engine, _) = Engine::open(Arc::new(cached), SMALL).expect("opens");
        let files = Vec::from_iter(scrub(&engine).into_iter().map(|damage| damage.file));
        assert_eq!(files, [name]);
    }
}

#[test]
fn the_page_cache_hides_no_loss_in_a_later_slice_of_a_segment() {
    let (disk, rot) = (MemoryDisk::new(), Arc::new(Mutex::new(Vec::<u64>::new())));
    let (device, hidden) = (disk.clone(), rot.clone());
    let cached = Intercepted::new(disk, move |call, file| {
        if let (Call::Evict(offset, len), true) = (call, file.starts_with("segments")) {
            let is_evicted = |byte: &mut u64| *byte >= offset && *byte - offset < len;
            for byte in hidden.lock().expect("no panic").extract_if(.., is_evicted) {
                device.flip_bit(file, 8 * byte);
            }
        }
        Ok(())
    });
    let options = Options {
        compresses: false,
        ..Options::default()
    };
    let (engine, _) = Engine::open(Arc::new(cached), options).expect("opens");
    for n in 0..200u8 {
        store(&engine, key(n.into(), b"k"), &record(1, vec![n; 40_000])).expect("stores");
    }
    to_table(&engine);
    let held = |n| look(&engine, key(n, b"k")).register.record.expect("there");
    let bytes = [0, 199].map(|n| held(n).place.offset() + 150);
    rot.lock().expect("no panic").extend(bytes);
    while !engine.scrub(64 << 10).expect("reads").ended {}
    let suspects = engine.suspect_partitions();
    assert!(suspects.contains(PartitionId(0)) && suspects.contains(PartitionId(199)));
}

#[test]
fn wrong_reads_of_the_whole_disk_rewrite_no_table() {
    let (disk, engine) = filled();
    let before = tables(&disk);
    disk.garble_reads(u64::MAX);
    scrub(&engine);
    disk.heal();
    maintain(&engine);
    assert_eq!(tables(&disk), before);
}

#[test]
fn a_rotten_live_record_is_never_reported_as_harmless() {
    let (disk, engine) = filled();
    // The log leaves the segment, so that only tables refer to it.
    for n in 0..30 {
        store(&engine, key(9, &[n]), &record(1, [n; 200])).expect("stores");
        to_table(&engine);
        maintain(&engine);
    }
    let held = look(&engine, key(2, b"k")).register.record.expect("there");
    let segment = held.place.segment().expect("large").file_name();
    disk.flip_bit(&segment, 8 * (held.place.offset() + 150));
    for found in [verify(&disk).expect("reads").damaged, scrub(&engine)] {
        let affected = Vec::from_iter(found.iter().map(|damage| damage.affected));
        assert_eq!(affected, [Affected::Partition(PartitionId(2))]);
    }
}
