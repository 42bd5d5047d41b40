//! Tests of the reader, the writer and the import. The binary has more tests on a real cluster.

mod clocks;
mod columns;
mod conditions;
mod fuzzing;
mod json;
mod mistakes;
mod round_trip;
mod tables;

use std::io::{self, Cursor, Read};

use dunlin_exchange::{Item, ReadOptions, Reader};

/// A pipe that delivers single bytes.
struct Trickle(Cursor<Vec<u8>>);

impl Read for Trickle {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = out.len().min(1);
        self.0.read(&mut out[..len])
    }
}

/// Returns the options for `--key` and `--value`. An empty name is left out.
fn named(key: &str, value: &str) -> ReadOptions {
    let name = |name: &str| (!name.is_empty()).then(|| name.to_owned());
    let mut options = ReadOptions::default();
    (options.key, options.value) = (name(key), name(value));
    options
}

/// Describes each item of a file.
fn told(file: impl Read + Send + 'static, options: &ReadOptions) -> Vec<String> {
    let describe = |item| match item {
        Ok(Item::Row(_, row)) => {
            let text = String::from_utf8_lossy;
            format!("{}={}", text(row.key.as_bytes()), text(&row.value))
        }
        Ok(Item::Part(part)) => format!("part of {}", part.len()),
        Ok(Item::Bad(remark)) => format!("bad {remark}"),
        Ok(Item::Note(remark)) => format!("note {remark}"),
        Ok(other) => panic!("{other:?}"),
        Err(error) => format!("stop {error}"),
    };
    match Reader::new(file, options) {
        Ok(reader) => reader.map(describe).collect(),
        Err(error) => vec![describe(Err(error))],
    }
}

/// Checks the items of a file, also if it trickles in. `..` stands for the rest of a message.
#[track_caller]
fn check(file: impl AsRef<[u8]>, options: &ReadOptions, expected: &[&str]) {
    let file = Cursor::new(file.as_ref().to_vec());
    let found = told(file.clone(), options);
    let is_like = |(found, expected): (&String, &&str)| match expected.strip_suffix("..") {
        Some(start) => found.starts_with(start),
        None => found == expected,
    };
    let is_right = found.len() == expected.len() && found.iter().zip(expected).all(is_like);
    let shown = file.get_ref().escape_ascii();
    assert!(
        is_right,
        "{shown}\n  found {found:?}\n  expected {expected:?}"
    );
    assert_eq!(told(Trickle(file), options), found);
}

/// Returns a text as different programs save it.
fn saved(text: &str) -> Vec<Vec<u8>> {
    let windows = text.replace('\n', "\r\n");
    let marked = format!("\u{feff}{windows}");
    let mut all = vec![
        text.into(),
        text.replace('\n', "\r").into(),
        text.trim_end_matches('\n').into(),
    ];
    for text in [windows, marked] {
        all.push(text.encode_utf16().flat_map(u16::to_le_bytes).collect());
        all.push(text.encode_utf16().flat_map(u16::to_be_bytes).collect());
        let mut packed = Vec::new();
        let mut encoder = flate2::read::GzEncoder::new(text.as_bytes(), Default::default());
        encoder.read_to_end(&mut packed).expect("in memory");
        all.extend([packed, text.into()]);
    }
    all
}

#[test]
fn an_endless_row_ends_at_the_limit() {
    for (start, byte, line) in [
        ("{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"", b'x', 2),
        ("key,value\na,1\nb,\"", b'x', 3),
    ] {
        let found = told(Cursor::new(start).chain(io::repeat(byte)), &named("", ""));
        let stop = format!("stop line {line}: the row has more than 8 MiB");
        assert!(
            found.len() == 2 && found[0] == "a=1" && found[1].starts_with(&stop),
            "{found:?}"
        );
    }
}

#[test]
fn other_files_are_refused_with_the_cause() {
    let own = named("", "");
    check(b"PK\x03\x04....", &own, &["stop it is a workbook.."]);
    check(
        b"\x28\xb5\x2f\xfd",
        &own,
        &["stop it is compressed with zstd.."],
    );
    check("", &own, &["note it is empty"]);
    check("\u{feff}\r\n", &own, &["note it is empty"]);
    let packed = &saved("{\"key\":\"a\",\"value\":\"1\"}\n")[5];
    let found = told(Cursor::new(packed[..packed.len() - 4].to_vec()), &own);
    assert!(
        found
            .last()
            .is_some_and(|last| last.contains("gzip is cut off")),
        "{found:?}"
    );
}

#[test]
fn a_listing_is_read_byte_for_byte() {
    let file = "a\t\"1\"\t2\r\nb\t\nc\nd\t4";
    let mut options = named("", "");
    options.is_listing = true;
    let expected = [
        "a=\"1\"\t2\r",
        "b=",
        "bad line 3: the line has no tab..",
        "stop line 4..",
    ];
    check(file, &options, &expected);
    let found = told(Cursor::new("a\t1\nb\t2\n"), &named("", ""));
    assert!(found[0].ends_with("--format scan"), "{found:?}");
}
