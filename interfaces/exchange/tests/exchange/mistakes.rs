//! Input whose rows are mostly wasted, or that has none.

use std::io::{self, Cursor, Read, Write};

use super::{check, named, told};
use dunlin_exchange::{Event, Format, Reader, Writer, dry_run};

/// Repeats its bytes for ever.
struct Endless(Cursor<Vec<u8>>);

impl Read for Endless {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.0
            .set_position(self.0.position() % self.0.get_ref().len() as u64);
        self.0.read(out)
    }
}

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), Default::default());
    encoder.write_all(text.as_bytes()).expect("in memory");
    encoder.finish().expect("in memory")
}

#[test]
fn endless_input_without_rows_is_refused() {
    let mut options = named("", "");
    options.max_skipped = Some(200);
    let refuses = |start: Vec<u8>, rest: Vec<u8>, why: &str| {
        let found = told(
            Cursor::new(start).chain(Endless(Cursor::new(rest))),
            &options,
        );
        assert!(
            found
                .last()
                .is_some_and(|it| it.starts_with("stop") && it.contains(why)),
            "{found:?}"
        );
    };
    let (table, json) = ("key,value\na,1\n", "{\"key\":\"a\",\"value\":1}\n");
    let page = "{\"complete\":false,\"cursor\":\"x\"}";
    for (start, rests) in [
        (table, ["\n", ",\r\n", "key,value\n", "y\n"]),
        (json, [" \n", "[]", page, "y\n"]),
    ] {
        for rest in rests {
            refuses(start.into(), rest.into(), "200 consecutive rows");
            refuses(gzip(start), gzip(&rest.repeat(100)), "200 consecutive rows");
        }
    }
    refuses(Vec::new(), "{}".into(), "the first 201 rows are all bad");
    refuses(
        json.into(),
        ("y".repeat(1 << 20) + "\n").into(),
        "MiB have no good row",
    );
    // A header, and then stored blocks of no bytes.
    refuses(
        gzip("")[..10].into(),
        b"\0\0\0\xff\xff".repeat(100),
        "gzip has no data",
    );
    let gap = "\n".repeat(200);
    check(format!("{table}{gap}b,2\n{gap}"), &options, &["a=1", "b=2"]);
    for file in ["key,value\n", "[]"] {
        check(file, &options, &["note it is empty"]);
    }
}

#[test]
fn wasted_rows_get_one_early_note() {
    let rows = String::from_iter((0..1_000).map(|n| format!("{n},{},\n", n % 7)));
    for (key, value, note) in [
        ("id", "day", None),
        ("day", "id", Some("93 of the first 100 rows repeat the key")),
        (
            "id",
            "none",
            Some("100 of the first 100 rows have an empty value"),
        ),
    ] {
        let reader = Reader::new(
            Cursor::new(format!("id,day,none\n{rows}")),
            &named(key, value),
        );
        let (writer, mut notes) = (
            Writer::new(io::sink(), Format::JsonLines, false),
            Vec::new(),
        );
        let ended = dry_run(reader.expect("a table"), writer, |event| {
            if let Event::Note(note) = event {
                notes.push(note.text);
            }
        });
        assert_eq!(ended.expect("written").expect("read").rows, 1_000);
        assert_eq!(notes.len(), usize::from(note.is_some()));
        assert!(note.is_none_or(|it| notes[0].starts_with(it)), "{notes:?}");
    }
}

#[test]
fn a_code_fence_is_no_row() {
    let mut options = named("k", "k");
    check(
        "```csv\nk\na\n```\n",
        &options,
        &["note line 2..", "a=a", "note line 4.."],
    );
    options.likely_format = Some(Format::JsonLines);
    check("```json\n{\"k\":\"a\"}\n```\n", &options, &["a=a"]);
}
