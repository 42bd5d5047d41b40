//! The target of `checks/fuzz/`. The ordinary tests call it, too.

use std::io::Cursor;

use dunlin_exchange::{Encoding, Format, Header, Item, ReadOptions, Reader, Row, Writer};

/// Reads any bytes, of which the first chooses the options. Checks that parts follow their row, and
/// that the rows come back from a file in each format.
pub(crate) fn read(bytes: &[u8]) {
    let Some((choice, bytes)) = bytes.split_first() else {
        return;
    };
    let is_set = |bit: u8| (choice >> bit) & 1 == 1;
    let (key, value) = if is_set(2) {
        ("1", "2")
    } else {
        ("key", "value")
    };
    let mut options = ReadOptions::default();
    options.key = is_set(0).then(|| key.to_owned());
    options.value = is_set(1).then(|| value.to_owned());
    if is_set(2) {
        options.header = Header::Absent;
    }
    options.ignores_quotes = is_set(3);
    options.trims = is_set(4);
    options.encoding = Encoding::named("shift_jis").filter(|_| is_set(5));
    options.format = (is_set(6) && !is_set(7)).then_some(Format::JsonLines);
    options.is_listing = is_set(6) && is_set(7);
    let found = rows(bytes.to_vec(), &options);
    let stored = |row: &Row| (row.key.clone(), row.value.clone(), row.attributes.clone());
    for format in [Format::JsonLines, Format::Csv] {
        let mut writer = Writer::new(Vec::new(), format, false);
        for row in &found {
            writer.row(row).expect("memory takes it");
        }
        let back = rows(
            writer.finish().expect("memory takes it"),
            &ReadOptions::default(),
        );
        assert!(
            back.iter().map(stored).eq(found.iter().map(stored)),
            "{format:?}"
        );
    }
}

/// Returns the first whole rows of a file. Gzip can make very many of few bytes.
fn rows(file: Vec<u8>, options: &ReadOptions) -> Vec<Row> {
    let Ok(reader) = Reader::new(Cursor::new(file), options) else {
        return Vec::new();
    };
    let (mut rows, mut left) = (Vec::new(), 0);
    for item in reader.map_while(Result::ok).take(10_000) {
        match item {
            Item::Row(_, row) => {
                assert_eq!(left, 0, "a value has ended without a word");
                left = row.value_len - row.value.len() as u64;
                rows.extend(row.is_whole().then_some(row));
            }
            Item::Part(part) => left = left.checked_sub(part.len() as u64).expect("it has a row"),
            Item::Bad(_) => left = 0,
            _ => assert_eq!(left, 0, "a note is among the parts"),
        }
    }
    rows
}
