//! What an engine does if nothing goes wrong.

use std::sync::Arc;

use dunlin_protocol::register::Change;
use dunlin_protocol::{
    Ancestor, Attributes, Ballot, Content, KeyspaceId, Millis, PartitionId, Record, Status,
};
use dunlin_storage::{
    Engine, FileDisk, KeyRef, MAX_VALUE_LEN, MemoryDisk, OpenError, Options, Position, ReadError,
    ScanRange, WriteError,
};

use crate::support::{
    SMALL, change, flush, key, look, open, record, stamp, store, tombstone, value,
};

#[test]
fn a_write_can_be_read_at_once_and_after_a_restart() {
    let disk = MemoryDisk::new();
    let (engine, recovery) = open(&disk);
    assert!(recovery.is_new && recovery.damaged.is_empty() && recovery.suspects.is_empty());
    let position = store(&engine, key(1, b"a"), &record(5, "hello")).expect("stores");
    assert!(position > engine.durable_upto());
    let entry = look(&engine, key(1, b"a"));
    assert_eq!(entry.position, position);
    assert_eq!(value(&engine, key(1, b"a")), Some(b"hello".to_vec()));
    flush(&engine);
    assert!(position <= engine.durable_upto());
    assert_eq!(value(&engine, key(1, b"a")), Some(b"hello".to_vec()));
    assert!(!engine.write_pending().expect("nothing to write"));
    drop(engine);
    let (engine, recovery) = open(&disk);
    assert!(!recovery.is_new);
    assert_eq!(
        (
            recovery.frames,
            recovery.rewritten_frames,
            recovery.torn_bytes
        ),
        (1, 0, 0)
    );
    let entry = look(&engine, key(1, b"a"));
    assert_eq!(entry.position, Position::ZERO);
    assert_eq!(entry.register.head(), record(5, "hello").head());
    assert_eq!(value(&engine, key(1, b"a")), Some(b"hello".to_vec()));
    assert!(look(&engine, key(1, b"b")).register.is_absent());
    assert!(look(&engine, key(2, b"a")).register.is_absent());
}

#[test]
fn a_record_comes_back_whole() {
    let disk = MemoryDisk::new();
    let (engine, _) = open(&disk);
    let lineage = (1..5)
        .map(|n| Ancestor {
            op_id: stamp(n),
            stamp: stamp(n + 1),
        })
        .collect::<Vec<_>>();
    let attributes = Attributes(vec![
        ("type".into(), "text".into()),
        (String::new(), "ä".into()),
    ]);
    let record = Record {
        stamp: stamp(9),
        version: stamp(7),
        op_id: stamp(8),
        reach: stamp(3),
        expires_at: Millis(77),
        lineage: lineage.clone(),
        content: Content::Value(b"v".to_vec().into(), attributes),
    };
    let accept = Change::Accept {
        ballot: stamp(10),
        promised: stamp(12),
    };
    change(&engine, key(3, b"k"), accept, Some(&record)).expect("accepts");
    flush(&engine);
    let check = |engine: &Engine, expected_ballot: Ballot| {
        let register = look(engine, key(3, b"k")).register;
        let held = register
            .pending
            .map(|(_, held)| held)
            .or(register.record)
            .expect("held");
        assert_eq!(
            (held.head, register.promised, register.ballot),
            (record.head(), stamp(12), expected_ballot)
        );
        let stored = engine.load(key(3, b"k"), &held).expect("loads");
        assert_eq!(
            (&stored.lineage, &stored.content),
            (&lineage, &record.content)
        );
    };
    check(&engine, Ballot::ZERO);
    drop(engine);
    let (engine, _) = open(&disk);
    check(&engine, Ballot::ZERO);
    let committed = engine.update(key(3, b"k"), None, Millis(6), |register| {
        (
            register.pending.map(|(ballot, _)| ballot),
            Some(Change::Commit { ballot: stamp(10) }),
        )
    });
    assert_eq!(committed.expect("commits").reply, Some(stamp(10)));
    flush(&engine);
    drop(engine);
    let (engine, _) = open(&disk);
    check(&engine, stamp(10));
    assert_eq!(look(&engine, key(3, b"k")).register.stored_at, Millis(6));
}

#[test]
fn a_rule_that_changes_nothing_appends_nothing() {
    let disk = MemoryDisk::new();
    let (engine, _) = open(&disk);
    let position = store(&engine, key(1, b"a"), &record(5, "x")).expect("stores");
    let updated = engine.update(key(1, b"a"), None, Millis(1), |register| {
        (register.head().stamp, None)
    });
    let updated = updated.expect("does not fail");
    assert_eq!(
        (updated.reply, updated.entry.position),
        (stamp(5), position)
    );
    assert_eq!((engine.stats().writes, engine.stats().keys), (1, 1));
}

#[test]
fn a_reply_about_a_forgotten_key_waits_until_that_is_durable() {
    let disk = MemoryDisk::new();
    let (engine, _) = open(&disk);
    store(&engine, key(1, b"a"), &tombstone(5)).expect("stores");
    flush(&engine);
    let forgotten = change(&engine, key(1, b"a"), Change::Forget, None)
        .expect("forgets")
        .entry;
    assert!(forgotten.register.is_absent());
    // A reply that says "absent" has to wait for the frame.
    assert_eq!(look(&engine, key(1, b"a")).position, forgotten.position);
    assert_eq!(engine.stats().keys, 0);
    flush(&engine);
    assert_eq!(
        (look(&engine, key(1, b"a")).position, engine.stats().keys),
        (Position::ZERO, 0)
    );
    drop(engine);
    let (engine, _) = open(&disk);
    assert_eq!(
        (
            look(&engine, key(1, b"a")).register.is_absent(),
            engine.stats().keys
        ),
        (true, 0)
    );
}

#[test]
fn a_key_written_again_while_it_is_being_forgotten_stays() {
    let disk = MemoryDisk::new();
    let (engine, _) = open(&disk);
    store(&engine, key(1, b"a"), &tombstone(5)).expect("stores");
    change(&engine, key(1, b"a"), Change::Forget, None).expect("forgets");
    store(&engine, key(1, b"a"), &record(6, "again")).expect("stores");
    flush(&engine);
    assert_eq!(value(&engine, key(1, b"a")), Some(b"again".to_vec()));
}

#[test]
fn segments_rotate_and_positions_rise() {
    let disk = MemoryDisk::new();
    let (mut engine, _) = open(&disk);
    let mut last = engine.end();
    for n in 1..=60u64 {
        let position = store(
            &engine,
            key(n as u16 % 5, &n.to_be_bytes()),
            &record(n, [n as u8; 300]),
        )
        .expect("stores");
        assert!(position > last);
        last = position;
        if n % 3 == 0 {
            flush(&engine);
        }
        if n % 20 == 0 {
            flush(&engine);
            engine = open(&disk).0;
            assert!(engine.end() >= last && engine.durable_upto() == engine.end());
        }
    }
    assert!(engine.stats().segments > 5, "{:?}", engine.stats());
    for n in 1..=60u64 {
        assert_eq!(
            value(&engine, key(n as u16 % 5, &n.to_be_bytes())),
            Some(vec![n as u8; 300])
        );
    }
    // Opening the engine again and again without writing adds no segments.
    drop(engine);
    engine = open(&disk).0;
    let segments = engine.stats().segments;
    for _ in 0..5 {
        drop(engine);
        engine = open(&disk).0;
    }
    assert_eq!(engine.stats().segments, segments);
}

#[test]
fn scans_are_ordered_and_stop_at_their_bounds() {
    let disk = MemoryDisk::new();
    let (engine, _) = open(&disk);
    let mut all = Vec::new();
    for partition in 0..6u16 {
        for n in 0..150u32 {
            let name = format!("{}{n:03}", if n < 75 { "a" } else { "b" });
            store(&engine, key(partition, name.as_bytes()), &record(5, "")).expect("stores");
            all.push((partition, name));
            if n % 8 == 0 {
                flush(&engine);
            }
        }
        flush(&engine);
    }
    let other = KeyRef {
        keyspace: KeyspaceId::SYSTEM,
        ..key(2, b"a000")
    };
    store(&engine, other, &record(5, "")).expect("stores");
    let scan = |range: ScanRange<'_>, limit: usize| {
        let mut seen = Vec::new();
        let ended = engine.scan(range, limit, &mut |partition, key, entry| {
            assert!(!entry.register.is_absent());
            seen.push((
                partition.0,
                String::from_utf8(key.to_vec()).expect("a name"),
            ));
            true
        });
        (seen, ended.expect("reads"))
    };
    let whole = ScanRange::all(KeyspaceId::DEFAULT, PartitionId(0), PartitionId(u16::MAX));
    assert_eq!(scan(whole, usize::MAX), (all.clone(), true));
    let mut pages = Vec::new();
    let mut range = whole;
    let mut after = String::new();
    loop {
        let (page, ended) = scan(range, 37);
        pages.extend(page);
        if ended {
            break;
        }
        let (partition, name) = pages.last().expect("a page that did not end has keys");
        after.clone_from(name);
        range = ScanRange {
            first: PartitionId(*partition),
            after: Some(after.as_bytes()),
            ..whole
        };
    }
    assert_eq!(pages, all);
    let expect = |range: ScanRange<'_>, is_in: &dyn Fn(u16, &str) -> bool| {
        let expected: Vec<_> = all
            .iter()
            .filter(|(p, name)| is_in(*p, name))
            .cloned()
            .collect();
        assert_eq!(scan(range, usize::MAX), (expected, true), "{range:?}");
    };
    expect(
        ScanRange {
            prefix: b"b",
            ..whole
        },
        &|_, name| name.starts_with('b'),
    );
    expect(
        ScanRange {
            start: b"a070",
            end: b"b080",
            ..whole
        },
        &|_, name| ("a070".."b080").contains(&name),
    );
    expect(
        ScanRange {
            start: b"a070",
            prefix: b"b",
            ..whole
        },
        &|_, name| name.starts_with('b'),
    );
    expect(
        ScanRange {
            prefix: b"c",
            ..whole
        },
        &|_, _| false,
    );
    let (first, last) = (PartitionId(2), PartitionId(3));
    expect(
        ScanRange {
            first,
            last,
            after: Some(b"b100"),
            ..whole
        },
        &|p, name| p == 2 && name > "b100" || p == 3,
    );
    expect(
        ScanRange {
            first,
            last,
            after: Some(b"a"),
            prefix: b"b",
            ..whole
        },
        &|p, name| (2..=3).contains(&p) && name.starts_with('b'),
    );
    let mut visits = 0;
    let ended = engine.scan(whole, usize::MAX, &mut |_, _, _| {
        visits += 1;
        visits < 3
    });
    assert!(!ended.expect("reads"));
    assert_eq!(visits, 3);
    assert!(
        !engine
            .scan(whole, 0, &mut |_, _, _| panic!("no visit"))
            .expect("reads")
    );
}

#[test]
fn oversized_keys_and_records_are_refused() {
    let disk = MemoryDisk::new();
    let (engine, _) = Engine::open(Arc::new(disk.clone()), Options::default()).expect("opens");
    let too_large = |record: &Record, key: KeyRef<'_>| {
        let error = store(&engine, key, record).expect_err("too large");
        assert!(
            matches!(error, WriteError::TooLarge { .. }) && error.status() == Status::ValueTooLarge
        );
        assert!(look(&engine, key).register.is_absent());
    };
    too_large(&record(5, vec![0; MAX_VALUE_LEN + 1]), key(1, b"a"));
    too_large(&record(5, ""), key(1, &[0; 4097]));
    let attributes = Attributes(vec![("x".repeat(4097), String::new())]);
    too_large(
        &Record {
            content: Content::Value(b"".to_vec().into(), attributes),
            ..record(5, "")
        },
        key(1, b"a"),
    );
    let ancestor = Ancestor {
        op_id: stamp(1),
        stamp: stamp(1),
    };
    too_large(
        &Record {
            lineage: vec![ancestor; 1025],
            ..record(5, "")
        },
        key(1, b"a"),
    );
    let largest = Record {
        lineage: vec![ancestor; 1024],
        content: Content::Value(
            vec![1; MAX_VALUE_LEN].into(),
            Attributes(vec![(String::new(), String::new()); Attributes::MAX_LEN]),
        ),
        ..record(5, "")
    };
    store(&engine, key(1, &[1; 4096]), &largest).expect("fits");
    flush(&engine);
    drop(engine);
    let (engine, _) = Engine::open(Arc::new(disk), Options::default()).expect("opens");
    let held = look(&engine, key(1, &[1; 4096]))
        .register
        .record
        .expect("held");
    assert_eq!(
        engine
            .load(key(1, &[1; 4096]), &held)
            .expect("loads")
            .content,
        largest.content
    );
    let (small, _) = open(&MemoryDisk::new());
    assert!(matches!(
        store(&small, key(1, b"a"), &record(5, [0; 4096])),
        Err(WriteError::TooLarge { .. })
    ));
}

#[test]
fn a_directory_in_use_and_invalid_options_are_refused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let disk = Arc::new(FileDisk::open(dir.path()).expect("opens"));
    let (engine, _) = Engine::open(disk, Options::default()).expect("opens");
    let error = FileDisk::open(dir.path()).expect_err("in use");
    assert!(
        matches!(error, OpenError::DataDirInUse { .. }) && error.status() == Status::DataDirInUse
    );
    drop(engine);
    let disk = Arc::new(FileDisk::open(dir.path()).expect("opens again"));
    for options in [
        Options {
            segment_bytes: 100,
            ..SMALL
        },
        Options {
            segment_bytes: 1 << 31,
            ..SMALL
        },
        Options { shards: 0, ..SMALL },
    ] {
        assert!(matches!(
            Engine::open(disk.clone(), options),
            Err(OpenError::InvalidOption { .. })
        ));
    }
}

#[test]
fn the_engine_works_on_real_files() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options {
        segment_bytes: 1 << 20,
        pending_limit_bytes: 1 << 20,
        ..Options::default()
    };
    for round in 0..4u64 {
        let disk = Arc::new(FileDisk::open(dir.path()).expect("opens"));
        let (engine, recovery) = Engine::open(disk, options).expect("opens");
        assert_eq!((recovery.damaged, recovery.frames), (vec![], round * 200));
        for n in 0..200 * round {
            assert_eq!(
                value(&engine, key((n % 50) as u16, &n.to_be_bytes())),
                Some(vec![n as u8; (n * 37 % 9000) as usize])
            );
        }
        for n in 200 * round..200 * (round + 1) {
            let record = record(n, vec![n as u8; (n * 37 % 9000) as usize]);
            store(&engine, key((n % 50) as u16, &n.to_be_bytes()), &record).expect("stores");
            if n % 16 == 0 {
                flush(&engine);
            }
        }
        flush(&engine);
        if round % 2 == 0 {
            engine.close().expect("closes");
        }
    }
}

#[test]
fn a_stale_or_foreign_place_is_an_error() {
    let disk = MemoryDisk::new();
    let (engine, _) = open(&disk);
    let (small, large) = (key(1, b"a"), key(1, b"b"));
    store(&engine, small, &record(5, "x")).expect("stores");
    store(&engine, large, &record(5, [1; 300])).expect("stores");
    flush(&engine);
    let held = |key| look(&engine, key).register.record.expect("held");
    let (other, _) = open(&MemoryDisk::new());
    assert!(matches!(
        other.load(small, &held(small)),
        Err(ReadError::Superseded)
    ));
    assert!(matches!(
        other.load(large, &held(large)),
        Err(ReadError::Damaged(_))
    ));
    // The index no longer has the record that was overwritten meanwhile.
    let before = held(small);
    store(&engine, small, &record(6, "y")).expect("stores");
    assert!(matches!(
        engine.load(small, &before),
        Err(ReadError::Superseded)
    ));
}

#[test]
fn many_keys_are_stored_like_single_ones() {
    let (disk, (singly, _)) = (MemoryDisk::new(), open(&MemoryDisk::new()));
    let (engine, _) = open(&disk);
    let keys = [
        key(1, b"a"),
        key(2, b"b"),
        key(1, b"c"),
        key(1, b"a"),
        key(3, b"unwanted"),
    ];
    let records = [
        record(5, "small"),
        record(6, [7; 600]),
        tombstone(7),
        record(8, "repeated"),
        record(9, ""),
    ];
    store(&engine, keys[0], &record(1, "old")).expect("stores");
    let results = engine.store_many(&keys, &records.each_ref(), Millis(1), &mut |at, _| at < 4);
    assert!(matches!(
        results[..],
        [
            Some(Ok(_)),
            Some(Ok(_)),
            Some(Ok(_)),
            None,
            Some(Ok(Position::ZERO))
        ]
    ));
    for (key, record) in keys.iter().zip(&records).take(3) {
        store(&singly, *key, record).expect("stores");
    }
    let mut visited = 0;
    engine.visit_many(&keys, &mut |at, it| {
        assert_eq!(
            it.entry.register.head(),
            look(&singly, keys[at]).register.head()
        );
        visited += 1;
        false
    });
    assert_eq!(visited, keys.len());
    assert_eq!(engine.sizes_of(|_, _| true), singly.sizes_of(|_, _| true));
    flush(&engine);
    drop(engine);
    let (engine, _) = open(&disk);
    assert_eq!(
        keys.map(|key| value(&engine, key)),
        keys.map(|key| value(&singly, key))
    );
}
