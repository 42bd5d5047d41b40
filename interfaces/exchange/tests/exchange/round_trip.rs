//! What is written comes back, and what has failed does not look complete.

use std::io::Cursor;

use dunlin_protocol::{Attributes, Key, Millis, Stamp, Status};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use super::{fuzzing, named, told};
use dunlin_exchange::{Expiry, Format, Item, ReadOptions, Reader, Row, Writer};

const FORMATS: [Format; 3] = [Format::JsonLines, Format::Csv, Format::Tsv];
/// Pieces of text that a reader or a spreadsheet could take for something else.
const TRICKY: [&str; 24] = [
    "\"", "'", ",", ";", "\t", "\n", "\r", "\r\n", " ", "\\", "=", "007", "key", "value", "sep=",
    "\u{feff}", "\0", "\u{1a}", "ä", "🐦", "\u{2028}", "{", "]", "Total",
];

fn text() -> impl Strategy<Value = String> {
    prop::collection::vec(select(&TRICKY[..]), 0..5).prop_map(|pieces| pieces.concat())
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![3 => text().prop_map(String::into_bytes), 1 => prop::collection::vec(any::<u8>(), 0..9)]
}

fn row() -> impl Strategy<Value = Row> {
    let key = bytes().prop_filter_map("empty", |bytes| Key::new(bytes).ok());
    let attributes = prop::collection::vec((text(), text()), 0..3);
    let time = prop_oneof![
        Just(Expiry::Never),
        (1u64 << 40..1 << 48).prop_map(|at| Expiry::At(Millis(at)))
    ];
    (key, bytes(), attributes, time).prop_map(|(key, value, attributes, time)| {
        let mut row = Row::new(key, value);
        (row.attributes, row.expiry) = (Attributes(attributes), time);
        row
    })
}

fn plain(key: &str, value: impl Into<Vec<u8>>) -> Row {
    let key = Key::new(key.as_bytes().to_vec()).expect("a key");
    let mut row = Row::new(key, value.into());
    row.expiry = Expiry::Never;
    row
}

fn write_to<W: std::io::Write>(writer: &mut Writer<W>, rows: &[Row]) {
    for row in rows {
        let mut row = row.clone();
        row.version = Some(Stamp::ZERO);
        writer.row(&row).expect("in memory");
    }
}

fn written(rows: &[Row], format: Format, is_gzip: bool) -> Vec<u8> {
    let mut writer = Writer::new(Vec::new(), format, is_gzip);
    write_to(&mut writer, rows);
    writer.finish().expect("in memory")
}

/// Reads a file that gives no cause for any remark.
fn read(file: Vec<u8>) -> Vec<Row> {
    let mut rows: Vec<(Row, Vec<u8>)> = Vec::new();
    for item in Reader::new(Cursor::new(file), &ReadOptions::default()).expect("readable") {
        match item.expect("readable") {
            Item::Row(_, row) => rows.push((row.clone(), row.value.into())),
            Item::Part(part) => rows.last_mut().expect("a row").1.extend_from_slice(&part),
            Item::Note(note) if rows.is_empty() && note.text == "it is empty" => {}
            other => panic!("{other:?}"),
        }
    }
    let join = |(mut row, value): (Row, Vec<u8>)| {
        row.value = value.into();
        row
    };
    rows.into_iter().map(join).collect()
}

fn records(file: &[u8]) -> Vec<csv::StringRecord> {
    let mut reader = csv::ReaderBuilder::new()
        .has_headers(false)
        .from_reader(file);
    reader.records().collect::<Result<_, _>>().expect("CSV")
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 128,
        rng_seed: RngSeed::Fixed(31),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn rows_come_back(rows in prop::collection::vec(row(), 0..6), is_gzip: bool) {
        for format in FORMATS {
            prop_assert_eq!(&read(written(&rows, format, is_gzip)), &rows);
        }
    }

    #[test]
    fn rows_come_back_after_another_program_has_saved_them(
        rows in prop::collection::vec(row(), 0..6),
        delimiter in select(&b",;\t"[..]),
    ) {
        let mut other = csv::WriterBuilder::new().delimiter(delimiter).from_writer(Vec::new());
        for record in records(&written(&rows, Format::Csv, false)) {
            other.write_record(&record).expect("in memory");
        }
        let saved = String::from_utf8(other.into_inner().expect("in memory")).expect("text");
        prop_assert_eq!(read(saved.replace('\n', "\r\n").into_bytes()), rows);
    }

    #[test]
    fn damaged_files_cause_no_panic(
        rows in prop::collection::vec(row(), 1..4),
        format in select(&FORMATS[..]),
        choice in prop_oneof![Just(0), any::<u8>()],
        edits in prop::collection::vec((any::<Index>(), 0..3usize, bytes()), 0..4),
    ) {
        let mut file = written(&rows, format, false);
        for (place, len, bytes) in edits {
            let at = place.index(file.len());
            file.splice(at..file.len().min(at + len), bytes);
        }
        file.insert(0, choice);
        fuzzing::read(&file);
    }
}

#[test]
fn large_values_come_back_in_parts() {
    let binary: Vec<u8> = (0..300_000u32).map(|n| (n % 251) as u8).collect();
    let mut rows = [
        plain("a", "🐦x".repeat(60_000)),
        plain("b", binary),
        plain("c", ""),
    ];
    rows[0].attributes.0.push(("type".into(), "text".into()));
    rows[1].expiry = Expiry::At(Millis(1 << 41));
    for format in FORMATS {
        assert!(read(written(&rows, format, false)) == rows, "{format:?}");
    }
    for record in records(&written(&rows, Format::Csv, false)) {
        assert!(record.iter().all(|cell| cell.len() <= 32_767));
        assert!(&record[0] != "a" || record[3].is_empty(), "text stays text");
    }
    let streamed = [plain("d", vec![b'x'; (4 << 20) + 1])];
    assert!(read(written(&streamed, Format::JsonLines, false)) == streamed);
}

#[test]
fn cells_stay_text_in_a_spreadsheet() {
    let converted = [
        "=1+1",
        "+1",
        "-1",
        "@x",
        "\t=1",
        " =1",
        "＝1",
        "007",
        "12345678901234567890",
        "1e5",
        ".5",
        "1/2",
        "2024-01-02",
        "12:30",
        "(5)",
        "$5",
        "5%",
        "#N/A",
        "TRUE",
        "Mar-24",
        "SEPT2",
        "'x",
        "{=1+1}",
        "Mon Jan 5 2024",
        "Sun 1/2/2024",
        "Montag, 5 Jan",
        "maj-24",
        "XII 2024",
        "январь 2024",
        "H31.4.30",
        "Jan ５",
        "PRAWDA",
        "ИСТИНА",
        "zł 5",
        "NT$5",
        &format!("TRUE{:70}", ""),
    ];
    for (texts, mark) in [
        (&converted[..], "'"),
        (
            &[
                "user:1",
                "hello",
                "{\"a\":1}",
                "Zoë 2",
                "v1",
                "product-1",
                "ключ:1",
            ],
            "",
        ),
    ] {
        let rows: Vec<_> = texts.iter().map(|text| plain(text, *text)).collect();
        let file = written(&rows, Format::Csv, false);
        for (record, text) in records(&file)[1..].iter().zip(texts) {
            assert_eq!([&record[0], &record[1]], [&format!("{mark}{text}"); 2]);
        }
        assert_eq!(read(file), rows);
    }
}

#[test]
fn an_export_that_has_not_ended_cannot_be_read_to_its_end() {
    let rows = vec![plain("a", "x".repeat(20_000)); 5];
    for format in FORMATS {
        let mut killed = Vec::new();
        write_to(&mut Writer::new(&mut killed, format, false), &rows);
        let failed = [0, 5].map(|count| {
            let mut writer = Writer::new(Vec::new(), format, false);
            write_to(&mut writer, &rows[..count]);
            writer
                .fail(Status::Unavailable, "too \"few\"\n")
                .expect("in memory")
        });
        for file in failed.into_iter().chain([killed]) {
            let last = told(Cursor::new(file), &named("", "")).pop();
            assert!(
                last.is_some_and(|last| last.starts_with("stop line")),
                "{format:?}"
            );
        }
    }
}
