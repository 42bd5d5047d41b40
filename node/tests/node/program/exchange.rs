//! `dunlin export` and `dunlin import`. The crate `dunlin-exchange` tests the forms of files.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::process::Stdio;

use serde_json::{Value, json};

use super::{Home, bytes};

/// Returns the rows of a keyspace's export, without their versions.
fn exported(home: &Home, keyspace: &str) -> BTreeMap<String, Value> {
    let ran = home
        .dunlin(&format!("export --keyspace {keyspace}"))
        .expect(0);
    let row = |line: &str| {
        let mut row: Value = serde_json::from_str(line).expect("JSON");
        row["version"] = Value::Null;
        (
            format!("{}{}{}", row["key"], row["key_hex"], row["offset"]),
            row,
        )
    };
    ran.text().lines().map(row).collect()
}

#[test]
#[ignore = "long"]
fn an_export_comes_back_the_same() {
    let home = Home::new();
    let dev = home.dev(1);
    fs::write(home.path("chunked"), bytes(300_000, 1)).expect("written");
    home.dunlin("put chunked --file chunked --attr a=1 --attr a=2 --ttl 1h")
        .expect(0);
    home.dunlin("put 007 =1+1 --attr type=text --ttl 2h")
        .expect(0);
    let binary = r#"{"op": "put", "key_base64": "/wA=", "value": ""}"#;
    home.pipe(binary, "batch").expect(0);
    let before = exported(&home, "default");
    assert_eq!(before.len(), 4, "the large value has two rows");
    for (keyspace, file) in [("a", "all.jsonl.gz"), ("b", "all.csv")] {
        // Values that never expire do not take the time to live of their new keyspace.
        home.dunlin(&format!("keyspace create {keyspace} --replicas 1 --ttl 1d"))
            .expect(0);
        assert_eq!(
            home.dunlin(&format!("export {file} --json"))
                .expect(0)
                .json()["count"],
            3
        );
        home.dunlin(&format!("import {file} --keyspace {keyspace}"))
            .expect(0);
        let after = exported(&home, keyspace);
        assert!(after == before, "{file}");
    }

    home.dunlin("put 007 newer --keyspace a").expect(0);
    home.dunlin("delete chunked --keyspace a").expect(0);
    let ran = home.dunlin("import all.csv --keyspace a --if-absent --json");
    let counts = ran.expect(0).json();
    assert!(counts["count"] == 1 && counts["present"] == 2, "{counts}");
    let kept = home.dunlin("get 007 --keyspace a").expect(0);
    assert_eq!(kept.text().trim_end(), "newer");

    // A value that is too large to be held appears only if all its parts come.
    let text = "x".repeat((4 << 20) + 1);
    home.pipe(&text, "put streamed").expect(0);
    let rows = home.dunlin("export --prefix str").expect(0);
    let (cut, _) = rows
        .text()
        .trim_end()
        .rsplit_once('\n')
        .expect("several rows");
    let ran = home.pipe(cut, "import - --keyspace a").expect(2);
    assert!(ran.err.contains("`streamed` ends after"), "{}", ran.err);
    home.dunlin("get streamed --keyspace a").expect(3);
    home.pipe(rows.text(), "import - --keyspace a").expect(0);
    assert!(home.dunlin("get streamed --keyspace a").expect(0).text() == text);

    // An export that fails leaves no file, and makes the import after it fail.
    home.dunlin("export none.csv --keyspace none").expect(7);
    assert!(!home.path("none.csv").exists());
    let failed = home.dunlin("export --keyspace none").expect(7);
    let ran = home.pipe(failed.text(), "import -").expect(2);
    assert!(ran.err.contains("UNKNOWN_KEYSPACE"), "{}", ran.err);
    dev.stop();
}

#[test]
fn the_last_row_of_a_key_wins_and_bad_rows_are_counted() {
    let home = Home::new();
    let rows: String = (0..3_000).map(|n| format!("k{};{n}\n", n % 7)).collect();
    let file = format!("Counts\nid;n\n{rows}short\nlong;{}\n", "9".repeat(2_000));
    fs::write(home.path("my.csv"), file).expect("written");
    let ran = home.dunlin("import my.csv --key id --dry-run").expect(2);
    let first: Value = serde_json::from_str(ran.text().lines().next().expect("one")).expect("JSON");
    assert_eq!(
        first,
        json!({"key": "k0", "value": r#"{"id":"k0","n":"0"}"#})
    );
    assert!(
        ran.err.contains("my.csv, line 3003: it has 1 cell"),
        "{}",
        ran.err
    );

    let dev = home.dev(1);
    home.dunlin("keyspace create small --replicas 1 --max-value 1KiB")
        .expect(0);
    let import = "import my.csv --key id --value n --ttl 1h --keyspace small --json";
    let told = home.dunlin(import).expect(2).json();
    assert_eq!([&told["count"], &told["bad"]], [3_000, 2]);
    assert_eq!(told["errors"][1]["line"], 3_004);
    assert_eq!(told["errors"][1]["code"], "VALUE_TOO_LARGE");
    let list = home.dunlin("scan --keyspace small --json").expect(0);
    home.pipe(list.text(), "import -").expect(0);
    let stored = exported(&home, "default");
    let mut values: Vec<_> = stored.values().map(|row| row["value"].as_str()).collect();
    values.sort();
    let last: Vec<_> = (2_993..3_000).map(|n| n.to_string()).collect();
    assert!(values.iter().flatten().eq(&last), "{values:?}");
    assert!(stored.values().all(|row| row["expires_at_millis"].is_u64()));

    // A row that is refused supersedes none.
    let long = format!("a,{}\n", "9".repeat(2_000));
    let rows = format!("key,value\na,1\na,2\na,3\n{long}{long}");
    let ran = home.pipe(&rows, "import - --keyspace small --json");
    let told = ran.expect(7).json();
    assert_eq!([&told["count"], &told["bad"]], [3, 2]);
    assert_eq!(home.dunlin("get a --keyspace small").text().trim(), "3");

    let old = r#"{"key": "old", "value": "", "expires_at_millis": 1000000000000}"#;
    assert_eq!(
        home.pipe(old, "import - --json").expect(0).json()["expired"],
        1
    );
    let ran = home.pipe(&old.repeat(300), "import -").expect(0);
    assert_eq!(ran.err.matches("rows have expired").count(), 1);
    let rows = String::from_iter((0..50).map(|n| format!("{n}{long}")));
    let ran = home.pipe(
        &rows,
        "import - --no-header --key-template k:{1} --keyspace small",
    );
    assert!(ran.expect(7).err.contains("50 rows failed like line"));
    home.dunlin("get old").expect(3);
    dev.stop();
}

#[test]
#[ignore = "long"]
fn an_export_and_an_import_fail_if_their_keyspace_is_swapped() {
    let home = Home::new();
    let dev = home.dev(1);
    fs::write(home.path("chunked"), bytes(2_000_000, 1)).expect("written");
    for name in ["live", "restored"] {
        home.dunlin(&format!("keyspace create {name}")).expect(0);
    }
    // More than an export reads ahead.
    for key in 0..14 {
        home.dunlin(&format!("put {key} --file chunked --keyspace live"))
            .expect(0);
    }
    let start = |line: &str| {
        let mut command = home.program();
        command.args(line.split(' ')).stdin(Stdio::piped());
        command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts")
    };
    // Both wait for their pipes during the swap.
    let mut export = start("export --keyspace live");
    export
        .stdout
        .as_mut()
        .expect("piped")
        .read_exact(&mut [0])
        .expect("it has begun");
    let mut import = start("import - --keyspace live");
    let mut rows = import.stdin.take().expect("piped");
    let row = |key: u32| {
        format!(
            "{}\n",
            json!({"key": format!("row{key}"), "value": "v".repeat(500)})
        )
    };
    let mut keys = 0..;
    while home
        .dunlin("scan row --limit 1 --keyspace live")
        .text()
        .is_empty()
    {
        let some: String = keys.by_ref().take(100).map(row).collect();
        rows.write_all(some.as_bytes()).expect("it reads");
    }
    home.dunlin("keyspace rename live old").expect(0);
    home.dunlin("keyspace rename restored live").expect(0);
    // The import may have failed already.
    let _ = rows.write_all(row(keys.start).as_bytes());
    drop(rows);
    for command in [export, import] {
        let ended = command.wait_with_output().expect("it ends");
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(
            !ended.status.success() && said.contains("was renamed"),
            "{said}"
        );
    }
    assert!(exported(&home, "live").is_empty());
    dev.stop();
}

#[test]
fn a_mistake_in_most_rows_is_told_once() {
    let home = Home::new();
    let row = |n| json!({"id": n, "v": (n % 100 > 0).then_some(n)}).to_string() + "\n";
    fs::write(
        home.path("a.jsonl"),
        String::from_iter((1..=1_000).map(row)),
    )
    .expect("written");
    for (options, shown, total) in [
        ("--key ID", 3, "1000 bad rows"),
        ("--key ID --all-errors", 1_000, "1000 bad rows"),
        ("--key ID --max-skipped 20", 3, "the first 21 rows"),
        ("--key id --value v", 10, "10 bad rows"),
    ] {
        let ran = home
            .dunlin(&format!("import a.jsonl --dry-run {options}"))
            .expect(2);
        let errors = ran.err.lines().filter(|it| it.contains('`')).count();
        assert!(
            errors == shown && ran.err.replace(',', "").contains(total),
            "{}",
            ran.err
        );
    }
}
