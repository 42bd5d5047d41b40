//! Keyspaces from the command line.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

use super::{Home, bytes};

#[test]
#[ignore = "long"]
fn keyspaces_are_created_altered_listed_and_dropped() {
    let home = Home::new();
    let _dev = home.dev(3);
    home.dunlin("token create old --read logs").expect(0);
    let created = home.dunlin("keyspace create logs --replicas 2 --write-level one");
    let created = created.expect(0);
    assert!(created.err.contains("`old`"), "{}", created.err);
    let taken = home.dunlin("keyspace create logs").expect(4);
    assert!(taken.err.contains("`logs`"), "{}", taken.err);
    for key in ["a", "b", "c"] {
        home.dunlin(&format!("put {key} 1 --keyspace logs"))
            .expect(0);
    }
    home.dunlin("get a").expect(3);
    let listed = home.dunlin("keyspace list").expect(0);
    let lines: Vec<_> = listed.text().lines().collect();
    let titles = "KEYSPACE  REPLICAS  PARTITION BY  READS   WRITES  TTL  MAX VALUE  MAX REQUESTS  KEYS  SIZE";
    assert_eq!(lines[0], titles);
    let logs =
        "logs      2         -             quorum  one     -    -          -             3     6 B";
    assert_eq!(lines[3], logs);

    home.dunlin("keyspace alter logs --replicas 3 --ttl 36h --max-value 1KiB")
        .expect(0);
    home.dunlin("node wait").expect(0);
    let listed = home.dunlin("keyspace list").expect(0);
    let lines: Vec<_> = listed.text().lines().collect();
    let logs =
        "logs      3         -             quorum  one     36h  1.0 KiB    -             3     6 B";
    assert_eq!(lines[3], logs);
    home.dunlin("put d 1 --keyspace logs").expect(0);
    home.dunlin("put e 1 --keyspace logs --ttl never").expect(0);
    for (key, expires) in [("a", false), ("d", true), ("e", false)] {
        let found = home.dunlin(&format!("get {key} --keyspace logs --json"));
        let found = found.expect(0).json();
        assert_eq!(found["expires_at_millis"].is_u64(), expires, "{found}");
    }

    home.dunlin("keyspace alter logs --max-requests 1")
        .expect(0);
    let listed = home.dunlin("keyspace list").expect(0);
    assert!(listed.text().contains(" 1/s "), "{}", listed.text());
    let mut answers = (0..9).map(|_| home.dunlin("get a --keyspace logs --timeout 100ms"));
    // On a busy machine, a request may get no answer in that time.
    let refused = answers.find(|answer| !matches!(answer.code, Some(0 | 5)));
    let refused = refused.expect("more than one a second").expect(7);
    assert!(refused.err.contains("TOO_MANY_REQUESTS"), "{}", refused.err);
    home.dunlin("keyspace alter logs --max-requests 0 --max-keys 5 --max-bytes 1GiB")
        .expect(0);
    let listed = home.dunlin("keyspace list").expect(0);
    let size = " 5 of 5  10 B of 1.0 GiB";
    assert!(listed.text().contains(size), "{}", listed.text());
    // The nodes tell each other once a second how much they have.
    let mut puts = (0..1000).map(|n| home.dunlin(&format!("put f{n} 1 --keyspace logs")));
    let refused = puts.find(|put| put.code != Some(0));
    let refused = refused.expect("it is full").expect(7);
    assert!(refused.err.contains("KEYSPACE_FULL"), "{}", refused.err);
    home.dunlin("delete a --keyspace logs").expect(0);

    home.dunlin("keyspace alter logs --keep-deleted 48h")
        .expect(0);
    home.dunlin("keyspace rename logs old").expect(0);
    let shown = home.dunlin("keyspace show old").expect(0);
    assert!(
        shown.text().contains("keep deleted  2d"),
        "{}",
        shown.text()
    );
    home.dunlin("keyspace rename old logs").expect(0);

    let refused = home.dunlin("keyspace drop logs").expect(2);
    assert!(refused.err.contains("--yes"), "{}", refused.err);
    home.dunlin("keyspace drop logs --yes").expect(0);
    let gone = home.dunlin("get a --keyspace logs").expect(7);
    assert!(gone.err.contains("dunlin keyspace list"), "{}", gone.err);
    home.dunlin("keyspace create logs").expect(0);
    home.dunlin("get a --keyspace logs").expect(3);
}

#[test]
#[ignore = "long"]
fn keys_with_one_prefix_are_scanned_in_order() {
    let home = Home::new();
    let _dev = home.dev(3);
    home.dunlin("keyspace create chat --partition-by /")
        .expect(0);
    let mut expected = Vec::new();
    let mut items = String::new();
    for number in (100..150).rev() {
        for room in ["room1", "room2"] {
            let item =
                format!("{{\"op\":\"put\",\"key\":\"{room}/{number}\",\"value\":\"{number}\"}}\n");
            items.push_str(&item);
        }
        expected.insert(0, format!("room1/{number}"));
    }
    home.pipe(&items, "batch --keyspace chat").expect(0);
    let scan = |keyspace: &str, bounds: &str| {
        let line = format!("scan {bounds} --keys-only --keyspace {keyspace}");
        let scanned = home.dunlin(&line).expect(0);
        let keys: Vec<String> = scanned.text().lines().map(str::to_owned).collect();
        (keys, scanned.err)
    };
    assert_eq!(scan("chat", "room1/").0, expected);
    let (some, notes) = scan("chat", "room1/ --start room1/120 --end room1/130");
    assert_eq!((&some[..], &notes[..]), (&expected[20..30], ""));
    let (mut all, notes) = scan("chat", "--start room1 --end room2");
    assert!(notes.contains("do not sort"), "{notes}");
    all.sort();
    assert_eq!(all, expected);
    let (all, notes) = scan("chat", "--start room1 --end room2 --sorted");
    assert_eq!((&all, &notes[..]), (&expected, ""));
    let (last, _) = scan("chat", "--reverse --limit 2");
    assert_eq!(last, ["room2/149", "room2/148"]);
    assert_eq!(scan("chat", "room1/ --reverse --limit 1").0, ["room1/149"]);
    assert_eq!(scan("chat", "--count").0, ["100"]);
    assert_eq!(scan("chat", "--count --limit 7").0, ["7"]);
    let counted = home.dunlin("scan room2/ --count --keyspace chat --json");
    assert_eq!(counted.expect(0).json()["count"], 50);

    home.dunlin("keyspace create dash --partition-by - --partition-depth 2")
        .expect(0);
    let listed = home.dunlin("keyspace list").expect(0);
    let lines: Vec<_> = listed.text().lines().collect();
    for (line, shown) in [(1, " -  "), (3, " '/'  "), (4, " '-' depth 2  ")] {
        assert!(lines[line].contains(shown), "{}", lines[line]);
    }
    let refused = home.dunlin("keyspace alter chat --partition-by :");
    let refused = refused.expect(2).err;
    assert!(refused.contains("create another keyspace"), "{refused}");
    let help = home.dunlin("keyspace alter --help").expect(0);
    assert!(!help.text().contains("--partition"), "{}", help.text());

    // This is how keys get into a keyspace that is partitioned in another way. The chunks of large
    // values lie with their keys in both.
    std::fs::write(home.path("large"), bytes(3 << 20, 1)).expect("written");
    home.dunlin("put room1/large --file large --keyspace chat")
        .expect(0);
    home.dunlin("keyspace create deep --partition-by / --partition-depth 2")
        .expect(0);
    home.dunlin("cp -r dunlin://chat/ all").expect(0);
    home.dunlin("cp -r all/ dunlin://deep/").expect(0);
    home.dunlin("cp dunlin://deep/room1/large copy").expect(0);
    assert!(std::fs::read(home.path("copy")).expect("copied") == bytes(3 << 20, 1));
    let (mut all, _) = scan("deep", "room1/1");
    all.sort();
    assert_eq!(all, expected);
}

#[test]
#[ignore = "long"]
fn a_scan_resumes_at_a_cursor_and_says_what_it_leaves_out() {
    let home = Home::new();
    let dev = home.dev(3);
    home.dunlin("keyspace create chat --partition-by /")
        .expect(0);
    std::fs::write(home.path("large"), bytes(300 << 10, 1)).expect("written");
    for line in ["put r/a 1", "put r/b 2", "put r/c --file large"] {
        home.dunlin(&format!("{line} --keyspace chat")).expect(0);
    }
    // This is the place after `r/a` in the first partition, and in each other one.
    let behind = |partition: u16| {
        let after = Some(dunlin_protocol::Key::new("r/a").expect("a key"));
        let partition = dunlin_protocol::PartitionId(partition);
        dunlin_http::Cursor::from(dunlin_client::ScanCursor { partition, after })
    };
    let scan = |partition| format!("scan r/ --keyspace chat --cursor {}", behind(partition));
    let all = home.dunlin(&format!("{} --json", scan(0))).expect(0).json();
    let entries = all["entries"].as_array().expect("a list");
    let omitted: Vec<_> = entries.iter().map(|e| e["value_omitted"] == true).collect();
    assert!(omitted.ends_with(&[false, true]), "{all}");
    let last = home
        .dunlin(&format!("{} --json", scan(63)))
        .expect(0)
        .json();
    assert!(last["count"].as_u64() < Some(3), "{last}");

    dev.kill(1);
    dev.kill(2);
    let failed = home.dunlin(&format!("{} --timeout 2s", scan(0))).expect(5);
    let advice = format!("--cursor {}", behind(0));
    assert!(failed.err.contains(&advice), "{}", failed.err);
}

#[test]
#[ignore = "long"]
fn waiting_for_rebalancing_outlasts_a_short_outage() {
    let home = Home::new();
    let dev = home.dev(3);
    home.dunlin("keyspace create logs --replicas 1").expect(0);
    dev.pause(2);
    home.await_status(|members| members[2]["alive"] == false);
    home.dunlin("keyspace alter logs --replicas 3").expect(0);
    let mut command = home.program();
    command.args(["node", "wait", "--timeout", "1s"]);
    command.stdout(Stdio::null()).stderr(Stdio::piped());
    let mut waiting = command.spawn().expect("it starts");
    let stderr = BufReader::new(waiting.stderr.take().expect("piped"));
    let mut notes = stderr.lines().map_while(Result::ok);
    assert!(notes.any(|it| it.contains("node 3 has to copy")));
    (0..2).for_each(|node| dev.pause(node));
    #[expect(clippy::disallowed_methods, reason = "the outage outlasts the timeout")]
    std::thread::sleep(Duration::from_secs(4));
    (0..3).for_each(|node| dev.resume(node));
    let rest = Vec::from_iter(notes);
    assert!(waiting.wait().expect("it ends").success(), "{rest:?}");
    dev.stop();
}
