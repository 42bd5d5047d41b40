//! Old promises leave the disk, so that a key costs less once it rests.

use dunlin_protocol::register::Change;
use dunlin_protocol::{Ancestor, Ballot, Millis, Record, Stamp};
use dunlin_storage::{Engine, MemoryDisk};

use crate::support::{change, flush, key, look, maintain, open, record, stamp, store, value};

const KEYS: u64 = 800;
const VALUE: [u8; 60] = [7; 60];

/// Replaces a key's plain record by a serial one, as a compare-and-set does.
fn replace(engine: &Engine, name: &[u8], n: u64) {
    let old = record(n, VALUE);
    let new = Record {
        stamp: stamp(n + 2),
        version: stamp(n + 2),
        op_id: stamp(n + 1),
        reach: old.stamp,
        lineage: vec![Ancestor {
            op_id: old.op_id,
            stamp: old.stamp,
        }],
        ..old
    };
    let (ballot, promised) = (stamp(n + 1), stamp(n + 3));
    let changes = [
        (Change::Promise { ballot }, None),
        (Change::Accept { ballot, promised }, Some(&new)),
        (Change::Commit { ballot }, None),
    ];
    for (step, record) in changes {
        change(engine, key(1, name), step, record).expect("stores");
    }
}

/// Writes many keys, lets upkeep merge all tables, and returns the engine with the bytes that a key
/// takes there.
fn bytes_per_key(is_serial: bool, promises_before: Millis) -> (Engine, u64) {
    let (engine, _) = open(&MemoryDisk::new());
    engine.forget_promises_before(promises_before);
    for part in 0..4 {
        for n in (part..KEYS).step_by(4) {
            let (name, at) = (n.to_be_bytes(), 1_000 + 10 * n);
            store(&engine, key(1, &name), &record(at, VALUE)).expect("stores");
            if is_serial {
                replace(&engine, &name, at);
            }
            flush(&engine);
            maintain(&engine);
        }
        assert!(engine.snapshot("s").expect("flushes"));
        engine.remove_snapshot("s").expect("removes");
    }
    maintain(&engine);
    let bytes = engine.stats().table_bytes / KEYS;
    (engine, bytes)
}

#[test]
fn a_key_that_was_compared_and_set_does_not_keep_its_promise_when_idle() {
    let (_, plain) = bytes_per_key(false, Millis(0));
    let (engine, promised) = bytes_per_key(true, Millis(0));
    let name = 5u64.to_be_bytes();
    let before = look(&engine, key(1, &name)).register;
    let (engine, purged) = bytes_per_key(true, Millis(1_000_000));
    println!("bytes per key: {plain} plain, {promised} with a promise, {purged} without");
    assert!(
        purged + 16 <= promised,
        "{purged} bytes, and {promised} before"
    );
    let after = look(&engine, key(1, &name)).register;
    assert_eq!((after.ballot, after.promised), (before.ballot, Stamp::ZERO));
    assert_eq!(
        (after.head(), after.stored_at),
        (before.head(), before.stored_at)
    );
    assert_eq!(value(&engine, key(1, &name)), Some(VALUE.to_vec()));
    // Younger promises stay.
    let (engine, _) = bytes_per_key(true, Millis(1_000 + 10 * 400));
    let promise = |n: u64| look(&engine, key(1, &n.to_be_bytes())).register.promised;
    assert_eq!(promise(300), Ballot::ZERO);
    assert_eq!(promise(500), stamp(1_000 + 10 * 500 + 3));
}
