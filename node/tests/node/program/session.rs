//! The session in the README, and requests that are refused.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use super::Home;

fn is_version(text: &str) -> bool {
    text.len() == 27 && text.ends_with('\n') && text.starts_with('0')
}

#[test]
#[ignore = "long"]
fn the_readmes_session() {
    let home = Home::new();
    home.dunlin("get a").expect(5);
    let dev = home.dev(3);
    assert!(is_version(home.dunlin("put a 1").expect(0).text()));
    assert_eq!(home.dunlin("get a").expect(0).text(), "1");
    assert!(is_version(
        home.dunlin("cas a 2 --if-value 1").expect(0).text()
    ));
    assert_eq!(home.dunlin("get a --level serial").expect(0).text(), "2");
    assert_eq!(home.dunlin("incr n 5").expect(0).text(), "5\n");
    // A node that has just started is said to be catching up until it has heard from the others.
    home.dunlin("repair").expect(0);
    let status = home.dunlin("status").expect(0);
    let lines: Vec<_> = status.text().lines().collect();
    assert!(
        lines.len() >= 9 && lines[0].ends_with(", epoch 1, as node 1 sees it"),
        "{lines:?}"
    );
    assert!(lines[1] == "keyspaces: system, default", "{lines:?}");
    let (lines, lags) = lines.split_at(6);
    assert!(lags[0].starts_with("KEYSPACE  FRESH"), "{lags:?}");
    // Only background jobs may follow the two keyspaces.
    let is_job = |line: &&str| line.starts_with("background jobs: ");
    assert!(lags[3..].iter().all(is_job), "{lags:?}");
    assert!(
        lines[2].starts_with("NODE  ADDRESS") && lines[2].ends_with("CERT ENDS"),
        "{lines:?}"
    );
    assert!(
        lines[3..]
            .iter()
            .all(|line| line.contains("  ready  ") && line.contains("  0        20")),
        "{lines:?}"
    );

    // Refusals explain the reason in text and in JSON, and set the exit code.
    let version = home
        .dunlin("get a --version")
        .expect(0)
        .text()
        .trim()
        .to_owned();
    assert!(
        home.dunlin("cas a 3 --if-value 1")
            .expect(4)
            .err
            .contains(&version)
    );
    let refused = home.dunlin("cas a 3 --if-absent --json").expect(4).json();
    assert_eq!(
        (&refused["code"], &refused["version"]),
        (&"PRECONDITION_FAILED".into(), &version.into())
    );
    assert_eq!(
        home.dunlin("get b --json").expect(3).json()["code"],
        "NOT_FOUND"
    );
    for (line, code, status) in [
        ("put a 1 --level four", 2, "INVALID_LEVEL"),
        ("put a 1 --level 4", 2, "INVALID_LEVEL"),
        ("frobnicate", 2, "INVALID_ARGUMENT"),
        ("get a --keyspace nowhere", 7, "UNKNOWN_KEYSPACE"),
        ("scan --keyspace nowhere", 7, "UNKNOWN_KEYSPACE"),
        ("incr a --at 127.0.0.1", 2, "INVALID_ARGUMENT"),
        ("dev --data d", 1, "DATA_DIR_IN_USE"),
        ("serve --config d/dev.toml", 2, "INVALID_CONFIG"),
        ("serve --config d/n1/config.toml", 1, "ADDRESS_IN_USE"),
        (
            "serve --config d/n1/config.toml --listen 127.0.0.1:0",
            1,
            "DATA_DIR_IN_USE",
        ),
        (
            "serve --config d/n1/config.toml --listen 127.0.0.1:0 --data d/n2",
            1,
            "IDENTITY_MISMATCH",
        ),
    ] {
        if line.ends_with("d/n2") {
            // Another node's directory, which no process uses.
            fs::create_dir(home.path("other")).expect("made");
            let identity = home.path("d/n2/data/IDENTITY");
            fs::copy(identity, home.path("other/IDENTITY")).expect("copied");
        }
        let ran = home.dunlin(&line.replace("d/n2", "other")).expect(code);
        assert!(
            ran.err.starts_with("error: ")
                && ran
                    .err
                    .lines()
                    .next()
                    .is_some_and(|line| line.ends_with(&format!("({status})"))),
            "{line}: {}",
            ran.err
        );
        assert!(
            !line.starts_with("serve") || !ran.err.contains("--port"),
            "`serve` has no such flag: {}",
            ran.err
        );
    }

    // Keys may contain any bytes, up to 4,096 of them.
    let odd = OsString::from_vec([&b"\xff\n\t"[..], &[b'k'; 4093]].concat());
    home.run([OsStr::new("put"), &odd, OsStr::new("\u{fffd}")])
        .expect(0);
    assert_eq!(
        home.run([OsStr::new("get"), &odd]).expect(0).out,
        "\u{fffd}".as_bytes()
    );
    let longer = OsString::from_vec([odd.as_bytes(), b"k"].concat());
    assert!(
        home.run([OsStr::new("get"), &longer])
            .expect(2)
            .err
            .contains("INVALID_KEY")
    );
    home.run([OsStr::new("delete"), &odd]).expect(0);
    assert_eq!(
        home.dunlin("scan --prefix a --keys-only").expect(0).text(),
        "a\n"
    );

    dev.stop();
    assert!(!home.path("d/n1/pid").exists() && home.path("d/n1/data").exists());
    let log = fs::read_to_string(home.path("d/n1/log")).expect("there");
    assert!(
        !log.contains("peer refused") && !log.contains(" ERROR "),
        "nothing went wrong: {log}"
    );
    home.dunlin("get a").expect(5);
}

#[test]
fn a_batch_has_a_result_for_each_line() {
    let home = Home::new();
    let dev = home.dev(1);
    let items = r#"{"op": "put", "key": "a", "value": "1"}

{"op": "put", "key": "b", "value": "2", "if_absent": true}
{"op": "delete", "key": "c"}"#;
    let done = home.pipe(items, "batch").expect(0);
    assert_eq!(done.text().lines().count(), 3);
    let gets =
        (0..500).map(|at| format!("{{\"op\": \"get\", \"key\": \"{}\"}}\n", ["a", "b"][at % 2]));
    let found = home.pipe(&gets.collect::<String>(), "batch").expect(0);
    for (at, line) in found.text().lines().enumerate() {
        assert!(
            line.contains(&format!("\"value\":\"{}\"", at % 2 + 1)),
            "{line}"
        );
    }
    assert_eq!(found.text().lines().count(), 500);

    let items =
        "{\"op\": \"get\", \"key\": \"c\"}\n{\"op\": \"get\", \"key\": \"a\"}\n{\"op\": \"add\"}";
    std::fs::write(home.path("items"), items).expect("written");
    let ended = home.dunlin("batch items").expect(2);
    assert!(ended.err.contains("line 3"), "{}", ended.err);
    let lines: Vec<_> = ended.text().lines().collect();
    assert!(lines[0].contains("NOT_FOUND") && lines[1].contains("\"value\":\"1\""));
    home.pipe(items.lines().next().expect("one"), "batch")
        .expect(3);
    dev.stop();
}
