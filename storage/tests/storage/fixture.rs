//! Data directories of released format versions can always be opened. A fixture is named after the
//! version of its manifest. Its segments and tables have the versions of that time.

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;

use dunlin_protocol::register::Change;
use dunlin_protocol::{
    Ancestor, Attributes, Content, KeyspaceId, Manifest, Millis, PartitionId, Record, Stamp,
    UploadId,
};
use dunlin_storage::{Disk, Engine, KeyRef, MemoryDisk, Options, load_blob, store_blob, verify};

use crate::digests::check_digests;
use crate::support::{
    SMALL, change, flush, key, look, maintain, open, record, stamp, store, tombstone, value,
};

fn directory(version: impl Display) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("tests/fixtures/v{version}"))
}

/// The options with which the fixtures were written. No others fit them.
const OPTIONS: Options = Options {
    memtable_bytes: 4 << 10,
    ..SMALL
};

fn full_record() -> Record {
    Record {
        stamp: stamp(21),
        version: stamp(21),
        op_id: stamp(20),
        reach: stamp(19),
        expires_at: Millis(1234),
        lineage: vec![
            Ancestor {
                op_id: stamp(18),
                stamp: stamp(17),
            },
            Ancestor {
                op_id: stamp(16),
                stamp: Stamp::ZERO,
            },
        ],
        content: Content::Value(
            b"full".to_vec().into(),
            Attributes(vec![("type".into(), "text".into())]),
        ),
    }
}

/// A record that was decided again, to mark an operation. Version 4 of the manifest is the first
/// one that may have such a record.
fn marked_record() -> Record {
    Record {
        version: stamp(20),
        op_id: Stamp::ZERO,
        ..full_record()
    }
}

/// A value in chunks. Version 5 of the manifest is the first one that may have such a record.
fn chunked_record(chunks: usize) -> Record {
    let len = chunks as u64 * 1024;
    let manifest = Manifest::new(UploadId(9), 1024, len, [1; 32], &vec![[2; 32]; chunks]);
    Record {
        content: Content::Chunked(manifest.expect("it fits"), Attributes::default()),
        ..full_record()
    }
}

/// The numbers of chunks with which a record is part of the index, and in a segment.
const CHUNKS: [usize; 2] = [1, 20];

/// Writes at least one of everything.
fn fill(engine: &Engine) {
    let system = KeyRef {
        keyspace: KeyspaceId::SYSTEM,
        ..key(0, b"topology")
    };
    store(engine, system, &record(1, "system")).expect("stores");
    store(engine, key(1, b"value"), &record(2, "value")).expect("stores");
    store(engine, key(1, b"deleted"), &tombstone(3)).expect("stores");
    flush(engine);
    store(engine, key(2, b"collected"), &tombstone(4)).expect("stores");
    change(engine, key(2, b"collected"), Change::Forget, None).expect("forgets");
    change(
        engine,
        key(2, b"promised"),
        Change::Promise { ballot: stamp(5) },
        None,
    )
    .expect("promises");
    flush(engine);
    for n in 0..20 {
        store(
            engine,
            key(3, &[n]),
            &record(10 + u64::from(n), vec![n; 300]),
        )
        .expect("stores");
        flush(engine);
    }
    let accept = Change::Accept {
        ballot: stamp(30),
        promised: stamp(31),
    };
    change(engine, key(4, b"accepted"), accept, Some(&full_record())).expect("accepts");
    change(engine, key(4, b"committed"), accept, Some(&full_record())).expect("accepts");
    change(
        engine,
        key(4, b"committed"),
        Change::Commit { ballot: stamp(30) },
        None,
    )
    .expect("commits");
    change(engine, key(4, b"committed"), Change::Purge, None).expect("purges");
    flush(engine);
    engine.mark_suspect(PartitionId(77)).expect("marks");
}

/// Makes tables in two levels, cold segments, and a log after them, with at least one of everything
/// in each.
fn fill_cold(engine: &Engine) {
    let churn = |n: u64| {
        // Every fourth record stays where it is. The others are overwritten, so that segments are
        // collected.
        let name = if n.is_multiple_of(4) { n } else { n % 4 };
        while store(
            engine,
            key(5, &name.to_be_bytes()),
            &record(n, vec![n as u8; 150]),
        )
        .is_err()
        {
            flush(engine);
            maintain(engine);
        }
        flush(engine);
    };
    (1..=CHURNED).for_each(churn);
    maintain(engine);
    let stats = engine.stats();
    assert!(
        stats.tables > 1 && stats.merges > 0 && stats.collected > 0 && stats.moved_bytes > 0,
        "{stats:?}"
    );
}

const CHURNED: u64 = 400;

fn check_cold(engine: &Engine) {
    let newest = |name: u64| {
        if name < 4 {
            (1..=CHURNED).rfind(|n| n % 4 == name).unwrap_or(0)
        } else {
            name
        }
    };
    for name in (1..4).chain((4..=CHURNED).step_by(4)) {
        let n = newest(name);
        assert_eq!(
            value(engine, key(5, &name.to_be_bytes())),
            Some(vec![n as u8; 150]),
            "{name}"
        );
    }
}

/// The partition of a discarded keyspace. Version 6 of the manifest is the first one that may have
/// one.
const DISCARDED: (PartitionId, KeyspaceId) = (PartitionId(7), KeyspaceId(99));

/// Writes the fixture of the current version, once for each version:
/// `cargo test -p dunlin-storage fixture::write_fixture -- --ignored`.
#[test]
#[ignore = "writes the fixture of a new format version"]
fn write_fixture() {
    let disk = MemoryDisk::new();
    let open = || {
        Engine::open(Arc::new(disk.clone()), OPTIONS)
            .expect("opens")
            .0
    };
    {
        let engine = open();
        fill(&engine);
        fill_cold(&engine);
        store(&engine, key(6, b"marked"), &marked_record()).expect("stores");
        for chunks in CHUNKS {
            let record = chunked_record(chunks);
            store(&engine, key(6, &[chunks as u8]), &record).expect("stores");
        }
        flush(&engine);
        // The log after the tables gets one of everything, too.
        fill(&engine);
        let (partition, keyspace) = DISCARDED;
        let discarded = KeyRef {
            partition,
            keyspace,
            key: b"discarded",
        };
        store(&engine, discarded, &record(1, "discarded")).expect("stores");
        flush(&engine);
        engine
            .discard(&[DISCARDED], &[partition])
            .expect("discards");
    }
    // Opening again adds a segment with frames that were rewritten.
    drop(open());
    store_blob(&disk, "TOPOLOGY", b"a topology").expect("stores");
    let manifest = disk.contents("MANIFEST").expect("there");
    freeze(&disk, version_of(&manifest));
}

/// Writes the files of a disk as a fixture.
pub(crate) fn freeze(disk: &MemoryDisk, version: impl Display) {
    let directory = directory(version);
    assert!(
        !directory.exists(),
        "{} was written already",
        directory.display()
    );
    for sub in ["segments", "tables"] {
        std::fs::create_dir_all(directory.join(sub)).expect("creates");
    }
    for name in disk.names() {
        std::fs::write(directory.join(&name), disk.contents(&name).expect("there"))
            .expect("writes");
    }
}

/// Returns the version of a manifest. It follows the blob's header.
fn version_of(manifest: &[u8]) -> u32 {
    let word = |at: usize| u32::from_le_bytes(manifest[at..at + 4].try_into().expect("four bytes"));
    if word(16) == u32::MAX { word(20) } else { 1 }
}

/// Returns the files of a fixture.
pub(crate) fn fixture(version: impl Display) -> MemoryDisk {
    let (disk, directory) = (MemoryDisk::new(), directory(version));
    for dir in ["", "segments/", "tables/"] {
        let Ok(entries) = std::fs::read_dir(directory.join(dir)) else {
            continue;
        };
        for entry in entries {
            let entry = entry.expect("an entry");
            if entry.file_type().expect("a type").is_file() {
                let name = format!("{dir}{}", entry.file_name().into_string().expect("a name"));
                disk.insert(&name, &std::fs::read(entry.path()).expect("reads"));
            }
        }
    }
    disk
}

#[test]
fn version_6_opens() {
    let disk = fixture(6);
    let engine = Engine::open(Arc::new(disk.clone()), OPTIONS)
        .expect("opens")
        .0;
    assert_eq!(engine.discarded(), [DISCARDED]);
    drop(engine);
    let engine = opens_and_works(&disk, 3);
    assert_eq!(engine.discarded(), []);
    check_chunked(&engine);
}

#[test]
fn version_5_opens() {
    check_chunked(&opens_and_works(&fixture(5), 3));
}

fn check_chunked(engine: &Engine) {
    for chunks in CHUNKS {
        let (name, record) = ([chunks as u8], chunked_record(chunks));
        let held = look(engine, key(6, &name)).register.record;
        let held = held.expect("there");
        assert_eq!(held.head, record.head());
        assert_eq!(held.head.full_len(), chunks as u64 * 1024);
        let stored = engine.load(key(6, &name), &held).expect("loads");
        assert_eq!(stored.content, record.content);
    }
}

#[test]
fn version_4_opens() {
    let disk = fixture(4);
    let engine = opens_and_works(&disk, 1);
    assert_eq!(
        look(&engine, key(6, b"marked")).register.head(),
        marked_record().head()
    );
}

#[test]
fn version_3_opens() {
    let disk = fixture(3);
    assert!(
        disk.list("tables")
            .expect("lists")
            .iter()
            .any(|name| name.ends_with(".dig"))
    );
    opens_and_works(&disk, 0);
}

/// The digests are made from the tables.
#[test]
fn version_2_opens() {
    let disk = fixture(2);
    assert!(
        !disk
            .list("tables")
            .expect("lists")
            .iter()
            .any(|name| name.ends_with(".dig"))
    );
    opens_and_works(&disk, 0);
}

fn check_digests_of_all(engine: &Engine) {
    for keyspace in [KeyspaceId::DEFAULT, KeyspaceId::SYSTEM] {
        check_digests(engine, keyspace, PartitionId(100));
    }
}

/// Checks a fixture, also after more writes. `more` is the number of keys that earlier versions did
/// not have.
fn opens_and_works(disk: &MemoryDisk, more: u64) -> Engine {
    check_blob(disk);
    assert!(disk.list("tables").expect("lists").len() > 1);
    assert_eq!(verify(disk).expect("reads").damaged, []);
    let (engine, recovery) = Engine::open(Arc::new(disk.clone()), OPTIONS).expect("opens");
    assert_eq!(
        (recovery.damaged, recovery.torn_bytes, recovery.is_new),
        (vec![], 0, false)
    );
    assert!(recovery.suspects.named().eq([PartitionId(77)]) && !recovery.suspects.is_all());
    check_filled(&engine);
    check_cold(&engine);
    check_digests_of_all(&engine);
    assert_eq!(engine.stats().keys, 26 + 3 + CHURNED / 4 + more);
    // The engine continues. After flushes, merges and collections, everything is the same.
    store(&engine, key(9, b"new"), &record(500, "new")).expect("stores");
    flush(&engine);
    maintain(&engine);
    check_filled(&engine);
    check_cold(&engine);
    check_digests_of_all(&engine);
    // There is a file with the same digests now.
    drop(engine);
    let (engine, recovery) = Engine::open(Arc::new(disk.clone()), OPTIONS).expect("opens");
    assert_eq!(recovery.damaged, []);
    check_digests_of_all(&engine);
    engine
}

fn check_blob(disk: &MemoryDisk) {
    assert_eq!(
        load_blob(disk, "TOPOLOGY").expect("loads").as_deref(),
        Some(&b"a topology"[..])
    );
}

#[test]
fn version_1_opens() {
    let disk = fixture(1);
    check_blob(&disk);
    let segments = disk.list("segments").expect("lists").len();
    assert!(segments > 2);

    let (engine, recovery) = open(&disk);
    assert_eq!(
        (recovery.damaged, recovery.torn_bytes, recovery.is_new),
        (vec![], 0, false)
    );
    assert!(recovery.suspects.named().eq([PartitionId(77)]) && !recovery.suspects.is_all());
    assert_eq!(engine.stats().keys, 26);
    check_filled(&engine);
}

/// Checks what [`fill`] has written.
fn check_filled(engine: &Engine) {
    let system = KeyRef {
        keyspace: KeyspaceId::SYSTEM,
        ..key(0, b"topology")
    };
    assert_eq!(value(engine, system), Some(b"system".to_vec()));
    assert_eq!(value(engine, key(1, b"value")), Some(b"value".to_vec()));
    assert_eq!(
        look(engine, key(1, b"deleted")).register.head(),
        tombstone(3).head()
    );
    assert!(look(engine, key(2, b"collected")).register.is_absent());
    assert_eq!(
        look(engine, key(2, b"promised")).register.promised,
        stamp(5)
    );
    for n in 0..20 {
        assert_eq!(value(engine, key(3, &[n])), Some(vec![n; 300]));
    }
    let full = full_record();
    let check = |name: &[u8], held: dunlin_protocol::register::Held<_>| {
        assert_eq!(held.head, full.head());
        let stored = engine.load(key(4, name), &held).expect("loads");
        assert_eq!(
            (stored.lineage, stored.content),
            (full.lineage.clone(), full.content.clone())
        );
    };
    let accepted = look(engine, key(4, b"accepted")).register;
    let (ballot, held) = accepted.pending.expect("pending");
    assert_eq!(
        (ballot, accepted.promised, accepted.record),
        (stamp(30), stamp(31), None)
    );
    check(b"accepted", held);
    let committed = look(engine, key(4, b"committed")).register;
    assert_eq!(
        (committed.ballot, committed.promised, committed.pending),
        (stamp(30), Stamp::ZERO, None)
    );
    check(b"committed", committed.record.expect("committed"));
}
