//! Compressed tables.

use dunlin_storage::{Disk, MemoryDisk, Options, verify};

use crate::fixture::{fixture, freeze};
use crate::support::{Random, SMALL, key, record, store};
use crate::tables::{Model, check, open_with, settle};

const OPTIONS: Options = Options {
    memtable_bytes: 16 << 10,
    table_bytes: 64 << 10,
    ..SMALL
};

/// The fixture with tables of version 2.
const FIXTURE: &str = "6-compressed";

fn text(n: u64) -> Vec<u8> {
    format!(r#"{{"id":{n},"state":"shipped","city":"Lisbon","currency":"EUR"}}"#).into_bytes()
}

fn model(count: u64, mut value: impl FnMut(u64) -> Vec<u8>) -> Model {
    let entry = |n| ((n as u16 % 4, format!("key-{n:05}").into_bytes()), value(n));
    (0..count).map(entry).collect()
}

fn stored(is_allowed: bool, model: &Model) -> MemoryDisk {
    let disk = MemoryDisk::new();
    let engine = open_with(&disk, OPTIONS);
    if is_allowed {
        engine.allow_compression();
    }
    // In the order of the names, so that each flush has keys of all partitions.
    let mut entries: Vec<_> = model.iter().collect();
    entries.sort_by_key(|((_, name), _)| name);
    for (n, ((partition, name), value)) in (1..).zip(entries) {
        store(&engine, key(*partition, name), &record(n, value)).expect("stores");
        settle(&engine);
    }
    disk
}

/// Opens a disk and reads all values. Returns the length of all tables, and the highest version of
/// any.
fn read(disk: &MemoryDisk, model: &Model) -> (u64, u8) {
    let engine = open_with(disk, OPTIONS);
    check(&engine, model);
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
    let tables = |is_allowed, model: &Model| read(&stored(is_allowed, model), model);
    let texts = model(2_000, text);
    let ((plain, old), (compressed, new)) = (tables(false, &texts), tables(true, &texts));
    assert_eq!((old, new), (1, 2));
    assert!(compressed < plain * 2 / 3, "{compressed} of {plain}");
    let mut random = Random(1);
    let noise = |_| (0..100).map(|_| random.below(256) as u8).collect();
    assert_eq!(tables(true, &model(2_000, noise)).1, 1);
}

#[test]
#[ignore = "writes the fixture of a new format version"]
fn write_fixture() {
    freeze(&stored(true, &model(600, text)), FIXTURE);
}

#[test]
fn released_compressed_tables_open() {
    let disk = fixture(FIXTURE);
    assert_eq!(verify(&disk).expect("reads").damaged, []);
    assert_eq!(read(&disk, &model(600, text)).1, 2);
}
