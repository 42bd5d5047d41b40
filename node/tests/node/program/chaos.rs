//! Faults of nodes that have joined. `python/tests/` has the other tests of `dunlin chaos`.

use super::Home;

/// A node of another region joins, and the script ends once the schedule has paused it.
const JOINS: &str = r#"
set -e
dunlin() { "$DUNLIN_PROGRAM" "$@"; }
dunlin node invite --region us --yes --json | sed 's/.*"token":"\([^"]*\)".*/\1/' >token
dunlin node join token --address "$1"
dunlin chaos heal
until dunlin chaos list | grep 'node 4 paused'; do sleep 0.2; done
"#;

fn free_address() -> String {
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").expect("a port");
    socket.local_addr().expect("bound").to_string()
}

#[test]
#[ignore = "long"]
fn a_node_that_joins_gets_faults_at_once_and_in_the_next_run() {
    let home = Home::new();
    let start = || home.dev_with("d", 2, &["--chaos", "--regions", "eu"]);
    let dev = start();
    let token = home.invite("invite --region us");
    let join = format!("node join {token} --address {}", free_address());
    home.dunlin(&join).expect(0);
    let refusal = home.dunlin("chaos kill 3").expect(2).err;
    assert!(refusal.contains("`dunlin chaos heal`"), "{refusal}");
    let check = || {
        for fault in ["partition", "kill"] {
            home.dunlin("chaos heal").expect(0);
            let injected = home.dunlin(&format!("chaos {fault} us --json")).expect(0);
            assert_eq!(injected.json()["nodes"], serde_json::json!([3]));
            let put = home.dunlin("put k v --level all --timeout 1s");
            assert!(matches!(put.code, Some(5 | 6)), "{fault}: {}", put.err);
        }
    };
    check();
    dev.stop();
    let dev = start();
    check();
    home.dunlin("chaos heal").expect(0);
    home.dunlin("node leave 3 --yes").expect(0);
    home.dunlin("chaos heal").expect(0);
    let refusal = home.dunlin("chaos kill 3").expect(2).err;
    assert!(!refusal.contains("heal"), "{refusal}");
    dev.stop();
}

#[test]
#[ignore = "long"]
fn the_schedule_reaches_a_node_that_joins() {
    let run = "chaos run --regions eu --faults pause -- timeout 100 sh -c";
    let address = free_address();
    Home::new()
        .run(run.split(' ').chain([JOINS, "sh", &address]))
        .expect(0);
}
