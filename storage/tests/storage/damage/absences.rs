//! Files that are missing or unreadable at one opening, and back at the next.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dunlin_protocol::PartitionId;
use dunlin_storage::{Engine, MemoryDisk, OpenError, Options, Recovery};

use crate::intercepted::Intercepted;
use crate::support::{SMALL, flush, key, maintain, record, store};

const EIO: i32 = 5;
const EUCLEAN: i32 = 117;

/// Small files, so that a directory has more of them than an opening puts aside of its leftovers.
const MANY_FILES: Options = Options {
    memtable_bytes: 8 << 10,
    table_bytes: 4 << 10,
    segment_bytes: 8 << 10,
    ..SMALL
};

fn open(disk: &MemoryDisk) -> (Engine, Recovery) {
    Engine::open(Arc::new(disk.clone()), MANY_FILES).expect("opens")
}

/// A closed directory with `count` keys, each fourth of which has a record in a segment.
fn filled(count: u64) -> MemoryDisk {
    let disk = MemoryDisk::new();
    let (engine, _) = open(&disk);
    for n in 0..count {
        let record = record(1, vec![7; if n % 4 == 0 { 600 } else { 90 }]);
        while store(&engine, key((n % 4) as u16, &n.to_be_bytes()), &record).is_err() {
            flush(&engine);
            maintain(&engine);
        }
        flush(&engine);
    }
    maintain(&engine);
    engine.close().expect("closes");
    disk
}

fn copy_of(disk: &MemoryDisk) -> MemoryDisk {
    let copy = MemoryDisk::new();
    for name in disk.names() {
        copy.insert(&name, &disk.contents(&name).expect("there"));
    }
    copy
}

/// The segments or the tables, with their contents.
fn files_in(disk: &MemoryDisk, dir: &str) -> Vec<(String, Vec<u8>)> {
    let names = disk.names().into_iter();
    names
        .filter(|name| name.starts_with(dir) && !name.ends_with(".dig"))
        .map(|name| (name.clone(), disk.contents(&name).expect("there")))
        .collect()
}

/// Returns how many of these files are still there, in use or put aside.
fn count_kept(disk: &MemoryDisk, files: &[(String, Vec<u8>)]) -> usize {
    let is_kept = |(name, contents): &&(String, Vec<u8>)| {
        let aside = format!("{name}.damaged");
        [name, &aside]
            .iter()
            .any(|name| disk.contents(name).as_ref() == Some(contents))
    };
    files.iter().filter(is_kept).count()
}

#[test]
fn files_that_are_newer_than_a_loss_are_not_kept() {
    let disk = filled(2400);
    let away = files_in(&disk, "tables/");
    disk.take(&away[0].0);
    let (engine, _) = open(&disk);
    let all = Vec::from_iter((0..16).map(PartitionId));
    engine.discard(&[], &all).expect("gives up");
    engine.clear_suspects_from(16).expect("clears");
    let mut seen = Vec::new();
    for n in 0..2000_u64 {
        store(
            &engine,
            key(0, &(n % 200).to_be_bytes()),
            &record(n + 2, [7; 90]),
        )
        .expect("stores");
        flush(&engine);
        if n % 20 == 0 {
            maintain(&engine);
            seen.extend(files_in(&disk, "tables/"));
        }
    }
    drop(engine);
    // A crash has kept the inputs of compactions.
    let kept = files_in(&disk, "tables/");
    seen.retain(|it| !away.contains(it) && !kept.contains(it));
    assert!(!seen.is_empty());
    let before = open(&disk).1.files_aside;
    seen.iter().for_each(|(name, it)| disk.insert(name, it));
    assert_eq!(open(&disk).1.files_aside, before);
}

/// A folder is a mount of its own that is missing at one start, or a backup is copied back in two
/// parts, with a start in between.
#[test]
fn files_that_come_back_are_kept() {
    let disk = filled(2400);
    for (dir, is_given_up) in [("segments/", false), ("tables/", false), ("tables/", true)] {
        let copy = copy_of(&disk);
        let away = files_in(&copy, dir);
        assert!(away.len() > 32, "{} files in {dir}", away.len());
        away.iter().for_each(|(name, _)| copy.take(name));
        let (engine, _) = open(&copy);
        if is_given_up {
            let all = Vec::from_iter((0..16).map(PartitionId));
            engine.discard(&[], &all).expect("gives up");
            engine.clear_suspects_from(16).expect("clears");
            assert!(engine.suspect_partitions().is_empty());
        }
        drop(engine);
        for (name, contents) in &away {
            copy.insert(name, contents);
        }
        // The second of these openings finds no damage any more.
        for opening in 0..3 {
            let (_, recovery) = open(&copy);
            assert_eq!(
                count_kept(&copy, &away),
                away.len(),
                "{dir}, opening {opening}"
            );
            assert!(recovery.files_aside >= away.len(), "{dir}: {recovery:?}");
        }
    }
}

/// What a disk cannot read may still be readable with better tools, and be the only copy.
#[test]
fn unreadable_files_are_kept() {
    let disk = filled(2400);
    for dir in ["segments/", "tables/"] {
        let files = files_in(&disk, dir);
        assert!(files.len() > 32, "{} files in {dir}", files.len());
        let copy = copy_of(&disk);
        for (name, contents) in &files {
            copy.break_range(name, 0..contents.len() as u64);
        }
        drop(open(&copy));
        copy.heal();
        assert_eq!(
            count_kept(&copy, &files),
            files.len(),
            "{dir} has broken sectors"
        );

        let copy = copy_of(&disk);
        let lost = Intercepted::refusing(copy.clone(), move |name: &str| {
            name.starts_with(dir).then_some(EUCLEAN)
        });
        let opened = Engine::open(Arc::new(lost), MANY_FILES);
        assert!(opened.is_ok_and(|(_, recovery)| recovery.suspects.is_all()));
        assert_eq!(
            count_kept(&copy, &files),
            files.len(),
            "the file system lost {dir}"
        );
    }
}

/// The path to the disk is switched, or a controller is reset, while a file is opened.
#[test]
fn a_file_that_fails_to_open_once_is_no_damage() {
    let disk = filled(100);
    // This removes what nobody uses any more.
    drop(open(&disk));
    for name in disk.names() {
        // Nobody opens the reserve, and digests are made anew.
        if name == "RESERVE" || name.ends_with(".dig") {
            continue;
        }
        let copy = copy_of(&disk);
        let (refused, is_due) = (name.clone(), AtomicBool::new(true));
        let fails_once = Intercepted::refusing(copy.clone(), move |name: &str| {
            (name == refused && is_due.swap(false, Ordering::Relaxed)).then_some(EIO)
        });
        let opened = Engine::open(Arc::new(fails_once), MANY_FILES);
        let failed = opened.err();
        assert!(
            matches!(&failed, Some(OpenError::Io { file, .. }) if *file == name),
            "{name}: {failed:?}"
        );
        let (engine, recovery) = open(&copy);
        assert_eq!(
            (recovery.damaged, recovery.files_aside),
            (vec![], 0),
            "{name}"
        );
        assert!(engine.suspect_partitions().is_empty(), "{name}");
        assert!(engine.get(key(0, &0u64.to_be_bytes())).is_ok(), "{name}");
    }
}
