//! Nodes join, leave and replace each other while clients write.

use std::fs;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use dunlin_client::{Client, Level, Settled};
use rustix::process::test_kill_process;
use tokio::runtime::Builder;

use super::{Home, pid};

/// Ends the work of the clients, also if the test fails.
pub(super) struct Over<'a>(pub(super) &'a AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

/// What a client was told.
#[derive(Default)]
struct Told {
    /// The keys `k0` to `k(n - 1)` hold their own number.
    written: i64,
    /// The increments that were applied, and those that nobody can know of.
    applied: i64,
    unknown: i64,
}

impl Home {
    pub(super) fn with_client<T>(&self, work: impl AsyncFnOnce(Client) -> T) -> T {
        let runtime = Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let client = Client::from_context(self.path("d/context.toml")).await;
            work(client.expect("connected")).await
        })
    }

    /// Writes keys and counts them until it is over.
    fn work(&self, is_over: &AtomicBool) -> Told {
        self.with_client(async |client| {
            let mut told = Told::default();
            while !is_over.load(Ordering::Acquire) {
                let key = format!("k{}", told.written);
                // A write that is in doubt is simply sent again.
                while client.put(&key, told.written).await.is_err() {}
                told.written += 1;
                match client.increment("n", 1).settle().await {
                    Settled::Applied(_) => told.applied += 1,
                    Settled::NotApplied(_) => {}
                    Settled::Unknowable(_) => told.unknown += 1,
                }
            }
            told
        })
    }

    /// Invites a machine with a command. Returns the token.
    pub(super) fn invite(&self, command: &str) -> String {
        let line = format!("node {command} --yes --json");
        let told = self.dunlin(&line).expect(0).json();
        told["token"].as_str().expect("a token").to_owned()
    }

    /// Lets an invited node join, and starts it.
    pub(super) fn join(&self, token: &str) -> Child {
        let free = std::net::UdpSocket::bind("127.0.0.1:0").and_then(|socket| socket.local_addr());
        let address = free.expect("there is a port");
        let line = format!("node join {token} --address {address} --json");
        let told = self.dunlin(&line).expect(0).json();
        let folder = told["folder"].as_str().expect("a folder");
        // Another test may have taken the port for HTTP.
        let file = self.path(folder).join("node.toml");
        let config = fs::read_to_string(&file).expect("there");
        let mut config: toml::Table = config.parse().expect("TOML");
        assert!(config.remove("http").is_some());
        fs::write(&file, config.to_string()).expect("written");
        let serve = told["serve"].as_str().expect("a command");
        let serve = serve.strip_prefix("dunlin ").expect("ours");
        let mut program = self.program();
        program.args(serve.split(' ')).arg("--stop-with-stdin");
        program.stdin(Stdio::piped()).stderr(Stdio::null());
        program.spawn().expect("it starts")
    }
}

#[test]
#[ignore = "long"]
fn members_come_and_go_while_clients_write() {
    let home = Home::new();
    let dev = home.dev(3);
    let ring = home.dunlin("ring --json").expect(0).json();
    let members = ring["members"].as_array().expect("a list");
    assert!(members.iter().all(|m| m["rebuilders"] == 2), "{members:?}");
    let arcs: f64 = members.iter().filter_map(|m| m["ring"].as_f64()).sum();
    assert!((arcs - 1.0).abs() < 1e-6, "{members:?}");
    assert_eq!(ring["orders"][255].as_array().map(Vec::len), Some(3));
    let table = home.dunlin("ring").expect(0);
    assert!(table.text().contains("REBUILDERS"), "{}", table.text());
    let plan = home
        .dunlin("ring plan join --zone z4 --json")
        .expect(0)
        .json();
    assert_eq!(plan["members"][3]["then"], 192, "{plan}");
    let refused = home.dunlin("node replace 2 --yes").expect(4);
    assert!(refused.err.contains("node 2 is alive"), "{}", refused.err);
    let refused = home.dunlin("node leave 9 --yes").expect(2);
    assert!(refused.err.contains("not a member"), "{}", refused.err);
    let refused = home.dunlin("node leave 3").expect(2);
    assert!(refused.err.contains("--yes"), "{}", refused.err);

    let is_over = AtomicBool::new(false);
    let (told, new) = std::thread::scope(|scope| {
        let over = Over(&is_over);
        let clients = [(); 2].map(|()| scope.spawn(|| home.work(&is_over)));
        let token = home.invite("invite --zone z4");
        let join = |address: &str| home.dunlin(&format!("node join {token} --address {address}"));
        let members = home.await_status(|members| members.len() == 3);
        let refused = join(members[0]["address"].as_str().expect("text")).expect(2);
        assert!(refused.err.contains("has the address"), "{}", refused.err);
        // The same machine may try again, but no other.
        let fourth = home.join(&token);
        let refused = join("127.0.0.1:1").expect(7);
        assert!(refused.err.contains("INVITATION_USED"), "{}", refused.err);
        home.dunlin("node wait").expect(0);

        dev.kill(1);
        home.await_status(|members| members[1]["alive"] == false);
        let fifth = home.join(&home.invite("replace 2"));
        home.dunlin("node wait").expect(0);
        let left = home.dunlin("node leave 1 --yes").expect(0);
        assert!(left.text().contains("node 1 has left"), "{}", left.text());
        while test_kill_process(pid(dev.nodes[0])).is_ok() {
            std::thread::yield_now();
        }
        drop(over);
        let told = clients.map(|client| client.join().expect("it ends"));
        (told, [fourth, fifth])
    });

    let members = home.await_status(|members| members.iter().all(|m| m["ready"] == true));
    let ids: Vec<_> = members.iter().map(|m| m["node"].as_u64()).collect();
    assert_eq!(ids, [Some(3), Some(4), Some(5)]);
    home.with_client(async |client| {
        let written = told.iter().map(|told| told.written).max();
        for i in 0..written.expect("two clients") {
            let found = client.get(format!("k{i}")).number().await;
            assert_eq!(found, Ok(Some(i)));
        }
        let sum = client.get("n").consistency(Level::Serial).number().await;
        let sum = sum.expect("read").expect("a number");
        let applied: i64 = told.iter().map(|told| told.applied).sum();
        let unknown: i64 = told.iter().map(|told| told.unknown).sum();
        assert!(
            (applied..=applied + unknown).contains(&sum),
            "{sum}: {applied}, {unknown}"
        );
        client.close().await;
    });
    // Every new node has copied its part, although it was started after it had joined. A replica
    // may lack a few of the latest writes, which needed only two others.
    let keys: Vec<_> = members.iter().filter_map(|m| m["keys"].as_u64()).collect();
    let most = keys.iter().max().expect("three nodes");
    assert!(keys.iter().all(|held| held * 10 > most * 9), "{keys:?}");

    let [mut fourth, mut fifth] = new;
    fourth.kill().expect("it runs");
    fourth.wait().expect("it ends");
    home.await_status(|members| members[1]["alive"] == false);
    let refused = home.dunlin("node leave 3 --yes").expect(5);
    assert!(refused.err.contains("no quorum"), "{}", refused.err);
    drop(fifth.stdin.take());
    assert!(fifth.wait().expect("it ends").success());
    dev.stop();

    // The next start includes those that joined, and leaves out those that left.
    let dev = home.dev(3);
    home.await_status(|members| members.len() == 3 && members.iter().all(|m| m["ready"] == true));
    assert_eq!(home.dunlin("get k0").expect(0).text(), "0");
    dev.stop();
}

#[test]
#[ignore = "long"]
fn a_dead_node_is_removed_without_a_command() {
    let home = Home::new();
    let dev = home.dev_with("d", 4, &["--partition-bits", "6"]);
    let show = |line| home.dunlin(line).json()["auto_remove"].clone();
    assert_eq!(show("node auto-remove --json")["state"], "off");
    for (after, advice) in [("1s", "10s to 30d"), ("0", "--off"), ("5", "unit")] {
        let refused = home
            .dunlin(&format!("node auto-remove --after {after}"))
            .expect(2);
        assert!(refused.err.contains(advice), "{}", refused.err);
    }
    assert_eq!(show("node auto-remove --after 10s --json")["state"], "idle");

    let written = home.with_client(async |client| {
        let mut written = 0;
        let mut pace = tokio::time::interval(std::time::Duration::from_millis(50));
        while client.topology().members.len() == 4 {
            assert!(written < 4_000, "{}", show("status --json"));
            pace.tick().await;
            let key = format!("k{written}");
            while client.put(&key, written).await.is_err() {}
            written += 1;
            if written == 20 {
                dev.kill(1);
            }
            client.refresh_topology().await.ok();
        }
        written
    });
    home.await_status(|all| all.len() == 3 && all.iter().all(|it| it["keys"] == written));
    home.dunlin("verify --cluster").expect(0);
    home.await_line("It has removed node 2");
    assert_eq!(show("status --json")["removed"][0], 2);
    let log = |node| fs::read_to_string(home.path(&format!("d/n{node}/log"))).expect("a log");
    let logs = [1, 3, 4].map(log).concat();
    for part in ["auto-remove.set", "will remove node 2 in", "member.leave"] {
        assert!(logs.contains(part), "{part}: {logs}");
    }

    let returned = home.serve_until_it_ends("d/n2/config.toml");
    assert!(
        returned.err.contains("dunlin node invite"),
        "{}",
        returned.err
    );
    assert_eq!(show("node auto-remove --off --json")["state"], "off");
    dev.stop();
}

#[test]
fn a_dev_cluster_keeps_the_partitions_with_which_it_was_made() {
    let home = Home::new();
    for options in [&["--partition-bits", "6"][..], &[]] {
        let dev = home.dev_with("d", 1, options);
        let ring = home.dunlin("ring --json").expect(0).json();
        assert_eq!(ring["partitions"].as_array().map(Vec::len), Some(64));
        dev.stop();
    }
}
