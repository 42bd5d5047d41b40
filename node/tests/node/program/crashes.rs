//! Nodes that are killed and restarted.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rustix::process::{Signal, kill_process};

use super::{Home, pid};

#[test]
#[ignore = "long"]
fn nothing_that_was_acknowledged_is_lost_when_all_nodes_are_killed() {
    let home = Home::new();
    let dev = home.dev(3);
    let written = AtomicU64::new(0);
    let acknowledged = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut acknowledged = Vec::new();
            for i in 0.. {
                let put = home.dunlin(&format!("put k{i} {i}"));
                let ended = if put.code == Some(0) {
                    acknowledged.push(i);
                    home.dunlin("incr n")
                } else {
                    put
                };
                if ended.code != Some(0) {
                    // Another cluster may have taken the ports meanwhile.
                    let is_expected = matches!(ended.code, Some(5 | 6))
                        || ended.err.ends_with("(UNAUTHENTICATED)\n");
                    assert!(is_expected, "{:?} {}", ended.code, ended.err);
                    return (acknowledged, i);
                }
                written.fetch_add(1, Ordering::Relaxed);
            }
            unreachable!("the nodes are killed");
        });
        while written.load(Ordering::Relaxed) < 10 {
            assert!(
                !writer.is_finished(),
                "it goes on until the nodes are killed"
            );
            std::thread::yield_now();
        }
        for node in 0..3 {
            dev.kill(node);
        }
        writer.join().expect("it ends")
    });
    dev.stop();

    let dev = home.dev(3);
    let (keys, counted) = acknowledged;
    for i in keys {
        assert_eq!(
            home.dunlin(&format!("get k{i}")).expect(0).text(),
            i.to_string()
        );
    }
    let number: u64 = home
        .dunlin("get n --level serial")
        .expect(0)
        .text()
        .parse()
        .expect("a number");
    // The last increment may have been applied without an acknowledgement.
    assert!(
        (counted..=counted + 1).contains(&number),
        "{number} after {counted}"
    );
    dev.stop();
}

/// After a restart, a node generates stamps above all that it generated before. A client that does
/// not know those stamps must not write below them.
#[test]
#[ignore = "long"]
fn a_write_is_not_older_than_what_was_there_before_it() {
    let home = Home::new();
    for round in 0..3 {
        let dev = home.dev(3);
        for i in 0..25 {
            let value = format!("{round}.{i}");
            home.dunlin(&format!("put k {value}")).expect(0);
            assert_eq!(home.dunlin("get k").expect(0).text(), value);
        }
        (0..3).for_each(|node| dev.kill(node));
        dev.stop();
    }
}

#[test]
#[ignore = "long"]
fn two_nodes_of_three_continue_and_the_third_one_comes_back() {
    let home = Home::new();
    let dev = home.dev(3);
    home.dunlin("put early 1").expect(0);
    let killed = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let (home, killed) = (&home, &killed);
        for client in 0..2 {
            scope.spawn(move || {
                let mut left = 6;
                for i in 0.. {
                    left -= u32::from(killed.load(Ordering::Acquire));
                    home.dunlin(&format!("put c{client}-{i} {i}")).expect(0);
                    home.dunlin(&format!("incr count{client}")).expect(0);
                    if left == 0 {
                        assert_eq!(
                            home.dunlin(&format!("get count{client}")).expect(0).text(),
                            format!("{}", i + 1)
                        );
                        return;
                    }
                }
            });
        }
        dev.kill(1);
        killed.store(true, Ordering::Release);
    });
    home.await_status(|members| members[1]["alive"] == false);
    let refused = home.dunlin("put x 1 --level all --json").expect(5).json();
    assert_eq!(
        (&refused["code"], &refused["alive"]),
        (&"UNAVAILABLE".into(), &2.into())
    );
    assert_eq!(
        home.dunlin("get early --level serial").expect(0).text(),
        "1"
    );

    let mut node = home.restart(1);
    let members = home.await_status(|members| {
        members
            .iter()
            .all(|m| m["ready"] == true && m["alive"] == true)
    });
    assert_eq!(members[1]["boot"], 2);
    home.dunlin("put x 1 --level all").expect(0);
    assert_eq!(home.dunlin("get c0-0 --level all").expect(0).text(), "0");
    kill_process(pid(node.id()), Signal::TERM).expect("it ran");
    assert!(node.wait().expect("it ends").success());
    dev.stop();
}
