//! Nodes that are drained, that move, and that are lost for good.

use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};

use dunlin_client::Level;
use rustix::process::{Signal, kill_process, test_kill_process};

use super::members::Over;
use super::{Dev, Home, pid};

impl Dev {
    /// Stops a node in order, given by its index.
    fn stop_node(&self, node: usize) {
        kill_process(pid(self.nodes[node]), Signal::TERM).expect("it ran");
        while test_kill_process(pid(self.nodes[node])).is_ok() {
            std::thread::yield_now();
        }
    }
}

impl Home {
    /// Writes and reads until it is over. No request may fail. Returns how many there were.
    fn use_without_errors(&self, is_over: &AtomicBool) -> i64 {
        self.with_client(async |client| {
            let mut count = 0;
            while !is_over.load(Ordering::Acquire) {
                count += 1;
                let key = format!("k{}", count % 100);
                client.put(&key, count).await.expect("a plain write");
                let read = client.get(&key).number().await;
                assert_eq!(read, Ok(Some(count)));
                client.increment("n", 1).await.expect("a serial write");
            }
            count
        })
    }
}

#[test]
#[ignore = "long"]
fn drained_node_stops_without_an_error_for_anybody() {
    let home = Home::new();
    let dev = home.dev(3);
    let is_over = AtomicBool::new(false);
    let (count, mut second) = std::thread::scope(|scope| {
        let over = Over(&is_over);
        let user = scope.spawn(|| home.use_without_errors(&is_over));
        let drained = home.dunlin("node drain 2").expect(0);
        assert!(drained.text().contains("can be stopped"));
        home.await_line("node 2 is drained");
        let refused = home.dunlin("node drain 3").expect(5);
        assert!(
            refused.err.contains("end their drain: 2"),
            "{}",
            refused.err
        );
        home.dunlin("node drain 2 --undo").expect(0);
        home.await_status(|members| members[1]["ready"] == true);
        home.dunlin("node drain 2").expect(0);
        dev.stop_node(1);
        home.await_status(|members| members[1]["alive"] == false);
        let second = home.restart(1);
        home.await_status(|members| members.iter().all(|m| m["ready"] == true));
        drop(over);
        (user.join().expect("no request fails"), second)
    });
    home.with_client(async |client| {
        let sum = client.get("n").consistency(Level::Serial).number().await;
        assert_eq!(sum, Ok(Some(count)));
        client.close().await;
    });
    drop(second.stdin.take());
    assert!(second.wait().expect("it ends").success());
    dev.stop();
}

#[test]
#[ignore = "long"]
fn node_is_found_at_its_new_address() {
    let home = Home::new();
    let dev = home.dev(3);
    let free = std::net::UdpSocket::bind("127.0.0.1:0").and_then(|socket| socket.local_addr());
    let address = free.expect("there is a port").to_string();
    dev.stop_node(2);
    let set = format!("node set 3 --address {address} --zone elsewhere --yes");
    home.dunlin(&set).expect(0);
    let mut third = home
        .program()
        .args(["serve", "--stop-with-stdin", "--config", "d/n3/config.toml"])
        .args(["--listen", &address])
        .stdin(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("it starts");
    let is_there = |members: &[serde_json::Value]| {
        let third = &members[2];
        (third["address"].as_str(), third["zone"].as_str()) == (Some(&address), Some("elsewhere"))
            && members.iter().all(|m| m["ready"] == true)
    };
    home.await_status(is_there);
    drop(third.stdin.take());
    assert!(third.wait().expect("it ends").success());
    dev.stop();
}

#[test]
#[ignore = "long"]
fn cluster_whose_members_have_changed_moves_to_other_ports() {
    let home = Home::new();
    let dev = home.dev(3);
    home.dunlin("put a 1").expect(0);
    home.dunlin("node set 3 --zone elsewhere --yes").expect(0);
    let before = home.await_status(|members| members[2]["zone"] == "elsewhere");
    dev.stop();
    let address = before[0]["address"].as_str().expect("an address");
    let _taken = std::net::UdpSocket::bind(address).expect("free again");
    let dev = home.dev(3);
    let after = home.await_status(|members| members.iter().all(|m| m["ready"] == true));
    assert_ne!(after[0]["address"], before[0]["address"]);
    assert_eq!(home.dunlin("get a").expect(0).text(), "1");
    dev.stop();
}

#[test]
#[ignore = "long"]
fn last_node_continues_without_the_lost_ones() {
    let home = Home::new();
    let dev = home.dev(3);
    home.dunlin("put a 1 --level all").expect(0);
    let nothing = home.dunlin("recover --accept-loss --yes").expect(0);
    assert!(nothing.text().contains("nothing has to be recovered"));
    dev.kill(1);
    dev.kill(2);
    home.await_status(|members| members[1]["alive"] == false && members[2]["alive"] == false);
    let told = home.dunlin("recover").expect(0);
    assert!(
        told.text()
            .contains("256 partitions have lost the majority"),
        "{}",
        told.text()
    );
    home.dunlin("put a 2 --timeout 1s").expect(5);
    home.dunlin("recover --accept-loss --yes").expect(0);
    assert_eq!(home.dunlin("get a").expect(0).text(), "1");
    home.dunlin("cas a 2 --if-value 1").expect(0);
    home.dunlin("node wait").expect(0);

    // A node that was given up stops as soon as it hears of that.
    let returned = home.serve_until_it_ends("d/n2/config.toml").expect(0);
    assert!(
        returned.err.contains("Its data directory is kept") && !returned.err.contains("deleted"),
        "{}",
        returned.err
    );
    assert_eq!(home.dunlin("get a --level serial").expect(0).text(), "2");
    dev.stop();
}
