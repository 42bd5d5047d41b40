//! Compressed tables.

use dunlin_storage::{Disk, MemoryDisk, Options};

use crate::support::{Random, SMALL, key, record, store};
use crate::tables::{Model, check, open_with, settle};

const OPTIONS: Options = Options {
    memtable_bytes: 16 << 10,
    table_bytes: 64 << 10,
    ..SMALL
};

/// Stores 2,000 values, and reads them after an opening. Returns the length of all tables, and the
/// highest version of any.
fn stored(is_allowed: bool, mut value: impl FnMut(u64) -> Vec<u8>) -> (u64, u8) {
    let (disk, mut model) = (MemoryDisk::new(), Model::new());
    let engine = open_with(&disk, OPTIONS);
    if is_allowed {
        engine.allow_compression();
    }
    for n in 0..2_000 {
        let (at, value) = ((n as u16 % 4, format!("key-{n:05}").into_bytes()), value(n));
        store(&engine, key(at.0, &at.1), &record(n + 1, &value)).expect("stores");
        settle(&engine);
        model.insert(at, value);
    }
    drop(engine);
    let engine = open_with(&disk, OPTIONS);
    check(&engine, &model);
    let version = |name: &String| {
        let (file, mut end) = (
            disk.open(&format!("tables/{name}")).expect("a table"),
            [0; 12],
        );
        file.read_at(file.len().expect("a table") - 12, &mut end)
            .expect("a table");
        end[0]
    };
    let names = disk.list("tables").expect("a table");
    let versions = names.iter().filter(|it| it.ends_with(".tbl")).map(version);
    (engine.stats().table_bytes, versions.max().expect("a table"))
}

#[test]
fn tables_are_compressed_only_if_it_is_allowed_and_pays() {
    let text = |n: u64| {
        format!(r#"{{"id":{n},"state":"shipped","city":"Lisbon","currency":"EUR"}}"#).into_bytes()
    };
    let ((plain, old), (compressed, new)) = (stored(false, text), stored(true, text));
    assert_eq!((old, new), (1, 2));
    assert!(compressed < plain * 2 / 3, "{compressed} of {plain}");
    let mut random = Random(1);
    let noise = |_| (0..100).map(|_| random.below(256) as u8).collect();
    assert_eq!(stored(true, noise).1, 1);
}
