//! `dunlin region apply`, after a failover that has lost writes.

use std::fs;

use super::settings::until;
use super::{Home, bytes};

#[test]
#[ignore = "long"]
fn lost_writes_spare_later_ones_and_split_no_transaction() {
    let home = Home::new();
    let dev = home.dev_with("d", 3, &["--regions", "eu,us,third"]);
    let run = |line: &str| home.dunlin(line).expect(0);
    let pay = |keyspace: &str, from: &str, to: &str| {
        let item = |key, by| format!(r#"{{"op": "incr", "key": "{key}", "by": {by}}}"#);
        let items = format!("{}\n{}", item(from, -10), item(to, 10));
        home.pipe(&items, &format!("transact --keyspace {keyspace}"))
            .expect(0);
    };
    let get = |keyspace: &str, key: &str| home.dunlin(&format!("get {key} --keyspace {keyspace}"));
    let balances =
        |keyspace| ["ada", "bob", "cy"].map(|it| get(keyspace, it).text().trim().to_owned());
    // The new home changes `early` before the export, and `late` after it.
    let keyspaces = ["whole", "early", "late"];
    let redeem = |key: &str| {
        let items = format!(
            "{{\"op\": \"delete\", \"key\": \"coupon\", \"if_present\": true}}\n{{\"op\": \"put\", \"key\": \"{key}\", \"value\": \"50\"}}"
        );
        home.pipe(&items, "transact --keyspace once").expect(0);
    };
    run("keyspace create once --replicas eu=1,us=1 --serial eu");
    run("put coupon 50 --keyspace once --level all");
    for name in keyspaces {
        run(&format!(
            "keyspace create {name} --replicas eu=1,us=1 --serial eu"
        ));
        for key in ["ada", "bob", "cy", "gone"] {
            run(&format!("put {key} 100 --keyspace {name} --level all"));
        }
    }
    run("put clip old --keyspace whole --level all");
    dev.kill(1);
    let film = bytes(300 << 10, 1);
    fs::write(home.path("film"), &film).expect("it is written");
    for name in keyspaces {
        pay(name, "ada", "bob");
        run(&format!("put note old --keyspace {name}"));
        run(&format!("delete gone --keyspace {name}"));
    }
    redeem("ada");
    run("put film --file film --keyspace whole");
    run("put clip --file film --keyspace whole --ttl 1h");
    dev.kill(0);
    let us = home.restart(1);
    let fail_over = "region failover eu --to us --accept-loss --region-is-stopped --yes";
    until(|| home.dunlin(fail_over).code == Some(0));
    run("node wait");
    pay("early", "bob", "cy");
    redeem("bob");
    let eu = home.restart(0);
    until(|| home.dunlin("status").code == Some(0));
    let folder = run("region restore eu --json").json()["folder"].take();
    let apply = format!("region apply {}", folder.as_str().expect("a path"));
    pay("late", "bob", "cy");
    run("put note new --keyspace late");
    run("keyspace rename whole renamed");

    let summary = format!("{}/early/.summary.json", folder.as_str().expect("a path"));
    let text = fs::read_to_string(&summary).expect("it is there");
    let old = text.replace("\"safe_until_millis\":", "\"safe_until_millis\":1,\"was\":");
    fs::write(&summary, old).expect("it is written");
    let plan = run(&format!("{apply}/early --dry-run --json")).json();
    assert_eq!(plan["keyspaces"][0]["too_late"], 1);
    fs::write(&summary, text).expect("it is written");

    // The only value with a TTL expires before it is applied.
    let puts = format!("{}/whole/puts.jsonl", folder.as_str().expect("a path"));
    let text = fs::read_to_string(&puts).expect("it is there");
    let (before, after) = text.split_once("\"expires_at_millis\":").expect("a TTL");
    let expired = format!(
        "{before}\"expires_at_millis\":1000000000000{}",
        &after[13..]
    );
    fs::write(&puts, expired).expect("it is written");

    assert!(home.dunlin(&apply).expect(2).err.contains("held back"));
    for _ in 0..2 {
        home.dunlin(&format!("{apply} --yes")).expect(4);
        get("once", "ada").expect(3);
        get("renamed", "clip").expect(3);
        assert_eq!(balances("renamed"), ["90", "110", "100"]);
        assert_eq!(get("renamed", "film").out, film);
        for (name, note) in [("early", "old"), ("late", "new")] {
            assert_eq!(balances(name), ["100", "90", "110"]);
            assert_eq!(get(name, "note").text().trim(), note);
            get(name, "gone").expect(3);
        }
    }
    run(&format!("{apply}/whole --yes"));
    let rest = fs::read_to_string(format!(
        "{}/late/not-applied.jsonl",
        folder.as_str().expect("a path")
    ));
    assert!(
        rest.expect("it is there")
            .contains(r#""key":"ada","reason":"held_back""#)
    );
    home.dunlin(&format!("{apply}/late --yes --key-by-key"))
        .expect(4);
    assert_eq!(balances("late"), ["90", "90", "110"]);
    dev.stop();
    for node in [us, eu] {
        node.wait_with_output().expect("it ends with its stdin");
    }
}
