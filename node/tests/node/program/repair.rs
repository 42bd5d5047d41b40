//! What operators see of catch-up: `status`, `repair` and `verify --cluster`.

use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Child;
use std::sync::atomic::{AtomicBool, Ordering};

use dunlin_client::Level;
use serde_json::{Value, json};

use super::members::Over;
use super::metrics::{get, scrape};
use super::releases::unpack;
use super::{Dev, Home};

impl Home {
    /// Kills node 3, and waits until the others know.
    fn lose_third(&self, dev: &Dev) {
        dev.kill(2);
        self.await_status(|members| members[2]["down_millis"].is_u64());
    }

    fn restart_third(&self) -> Child {
        let third = self.restart(2);
        self.await_status(|members| members.iter().all(|m| m["ready"] == true));
        third
    }

    /// Carries out `op` on the keys from `prefix0` to `prefix49`.
    fn each(&self, op: &str, prefix: &str) {
        let item = |i| match op {
            "put" => json!({"op": op, "key": format!("{prefix}{i}"), "value": "v"}),
            _ => json!({"op": op, "key": format!("{prefix}{i}")}),
        };
        let lines: Vec<_> = (0..50).map(|i| item(i).to_string()).collect();
        self.pipe(&lines.join("\n"), "batch").expect(0);
    }
}

fn stop(mut third: Child, dev: Dev) {
    drop(third.stdin.take());
    assert!(third.wait().expect("it ends").success());
    dev.stop();
}

fn of_default(keyspaces: &Value) -> &Value {
    let mut all = keyspaces.as_array().expect("keyspaces").iter();
    all.find(|it| it["keyspace"] == "default").expect("there")
}

#[test]
#[ignore = "long"]
fn node_that_was_away_is_named_and_then_repaired() {
    let home = Home::new();
    let dev = home.dev(3);
    home.each("put", "old");
    home.dunlin("repair").expect(0);
    home.lose_third(&dev);
    home.each("delete", "old");
    home.each("put", "new");

    let status = home.dunlin("status --json").expect(5).json();
    let lag = of_default(&status["keyspaces"]);
    assert_eq!(lag["held_back_by"], json!([3]), "{status}");
    assert_eq!(lag["collection_held_back_by"], json!([3]), "{status}");
    // Two replicas answer. `dunlin dev` has deleted a key of its own.
    assert_eq!(lag["tombstones"], 2 * 51, "{status}");
    home.await_line("node 3 has been out of reach for");
    let held = "dunlin_collection_held_back{node=\"1\",keyspace=\"default\",peer=\"3\"} 1";
    assert!(scrape(&home, 0).contains(held));
    let context = dunlin_client::Context::load(home.path("d/context.toml")).expect("valid");
    let cluster: Value = serde_json::from_str(&get(&context.http[0], "/v1/cluster")).expect("JSON");
    let lag = of_default(&cluster["lags"]);
    assert_eq!(lag["collection_held_back_by"], 3, "{cluster}");
    for line in ["repair --timeout 2s", "verify --cluster --timeout 2s"] {
        let refused = home.dunlin(line).expect(5);
        assert!(
            refused.err.contains("node 3 is unreachable"),
            "{}",
            refused.err
        );
    }

    let third = home.restart_third();
    let repaired = home.dunlin("repair --keyspace default --json").expect(0);
    assert_eq!(repaired.json()["nodes"], json!([1, 2, 3]));
    let compared = home.dunlin("verify --cluster --keyspace default --json");
    assert_eq!(compared.expect(0).json()["keys"], 101);
    // Only the node that was away is left to answer.
    dev.kill(0);
    dev.kill(1);
    home.with_client(async |client| {
        for (prefix, value) in [("old", None), ("new", Some("v"))] {
            for i in 0..50 {
                let read = client.get(format!("{prefix}{i}")).consistency(Level::One);
                assert_eq!(read.text().await.expect("read").as_deref(), value);
            }
        }
        client.close().await;
    });
    stop(third, dev);
}

#[test]
#[ignore = "long"]
fn replicas_are_equal_while_clients_write() {
    let home = Home::new();
    let dev = home.dev(3);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _over = Over(&is_over);
        scope.spawn(|| {
            home.with_client(async |client| {
                for i in (0..).take_while(|_| !is_over.load(Ordering::Acquire)) {
                    let put = client
                        .put(format!("k{}", i % 300), "v")
                        .consistency(Level::One);
                    put.await.expect("a plain write");
                    client.increment("n", 1).await.expect("a serial write");
                }
                client.close().await;
            })
        });
        home.dunlin("repair").expect(0);
        let compared = home.dunlin("verify --cluster").expect(0);
        assert!(compared.text().contains("all replicas are equal"));
    });
    dev.stop();
}

/// A cluster of version 1 has no catch-up, so its replicas stay as they are.
#[test]
#[ignore = "long"]
fn differences_are_named_and_stay_until_the_upgrade_is_finished() {
    let home = unpack("2bbb64f");
    let dev = home.dev(3);
    home.dunlin("keyspace create later").expect(0);
    home.dunlin("put --keyspace later same 1 --level all")
        .expect(0);
    home.lose_third(&dev);
    home.dunlin("put --keyspace later a\x1b[2Jb 1").expect(0);
    let third = home.restart_third();
    let (text, object) = std::thread::scope(|scope| {
        let text = scope.spawn(|| home.dunlin("verify --cluster --keyspace later"));
        let object = home.dunlin("verify --cluster --keyspace later --json");
        (
            text.join().expect("it ran").expect(8),
            object.expect(8).json(),
        )
    });
    assert!(text.text().contains("a\\x1b[2Jb"), "{}", text.text());
    let named = json!([{"keyspace": "later", "key": "a\x1b[2Jb", "behind": [3], "ahead": [1, 2]}]);
    assert_eq!(
        (&object["differences"], &object["keys"]),
        (&named, &json!(2))
    );
    let refused = home.dunlin("repair").expect(4);
    assert!(
        refused.err.contains("dunlin upgrade finish"),
        "{}",
        refused.err
    );

    home.dunlin("certificate client reader --read * --authority d --out d")
        .expect(0);
    let context = fs::read_to_string(home.path("d/context.toml")).expect("there");
    fs::write(
        home.path("d/reader.toml"),
        context.replace("\"client", "\"reader"),
    )
    .expect("written");
    home.dunlin("verify --cluster --context d/reader.toml")
        .expect(7);

    home.dunlin("upgrade finish --yes").expect(0);
    home.dunlin("repair").expect(0);
    home.dunlin("verify --cluster").expect(0);
    stop(third, dev);
}

#[test]
#[ignore = "long"]
fn damaged_chunk_counts_until_no_value_needs_it() {
    let home = Home::new();
    let dev = home.dev(1);
    home.pipe(&"film".repeat(100_000), "put film").expect(0);
    for entry in fs::read_dir(home.path("d/n1/data/segments")).expect("there") {
        let path = entry.expect("readable").path();
        let file = fs::File::options()
            .read(true)
            .write(true)
            .open(path)
            .expect("opens");
        let mut byte = [0];
        if file.read_at(&mut byte, 200_000).is_ok() && b"film".contains(&byte[0]) {
            file.write_all_at(b"?", 200_000).expect("written");
        }
    }
    assert!(!home.dunlin("get film --timeout 1s").err.is_empty());
    home.await_line("1 of its chunks");
    home.dunlin("status").expect(5);
    home.dunlin("repair --timeout 1s").expect(5);
    assert_eq!(
        home.dunlin("verify --cluster --json").expect(8).json()["missing_chunks"],
        1
    );
    assert!(scrape(&home, 0).contains("dunlin_missing_chunks{node=\"1\"} 1"));
    home.dunlin("put film other").expect(0);
    home.dunlin("repair").expect(0);
    dev.stop();
}

#[test]
#[ignore = "long"]
fn recover_drops_only_the_record_that_cannot_be_read() {
    let home = Home::new();
    let dev = home.dev(1);
    home.pipe(&"film".repeat(2_000), "put film").expect(0);
    home.dunlin("put kept 1").expect(0);
    for entry in fs::read_dir(home.path("d/n1/data/segments")).expect("there") {
        let path = entry.expect("readable").path();
        let bytes = fs::read(&path).expect("reads");
        if let Some(at) = bytes.windows(8).position(|it| it == b"filmfilm") {
            let file = fs::File::options().write(true).open(path).expect("opens");
            file.write_all_at(b"?", at as u64 + 100).expect("written");
        }
    }
    assert!(!home.dunlin("get film --timeout 1s").err.is_empty());
    home.await_line("cannot heal");
    home.dunlin("recover --accept-loss --yes").expect(0);
    home.dunlin("status").expect(0);
    home.dunlin("get film").expect(3);
    home.dunlin("get kept").expect(0);
    dev.stop();
}
