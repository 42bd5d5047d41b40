//! Machines that run several nodes in one process.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::process::{Child, Stdio};

use dunlin_client::NodeId;
use rustix::process::{Signal, kill_process};
use serde_json::json;

use super::metrics::get;
use super::{Home, LOOKS, pid};

/// Returns the first of three ports that are free.
fn free_ports() -> u16 {
    let bind = |port| UdpSocket::bind(("127.0.0.1", port));
    let found = (0..LOOKS).find_map(|_| {
        let first = bind(0).expect("there is a port");
        let port = first.local_addr().expect("bound").port();
        let others = [port.checked_add(1)?, port.checked_add(2)?];
        others
            .into_iter()
            .all(|port| bind(port).is_ok())
            .then_some(port)
    });
    found.expect("most ports are free")
}

impl Home {
    /// Starts the nodes of a configuration. They end with the test.
    fn serve(&self, config: &str) -> Child {
        let mut program = self.program();
        program.args(["serve", "--stop-with-stdin", "--config", config]);
        program.stdin(Stdio::piped()).stderr(Stdio::null());
        program.spawn().expect("it starts")
    }

    /// Changes where the nodes of a configuration serve HTTP.
    fn set_http(&self, config: &str, address: &str) {
        let file = self.path(config);
        let text = fs::read_to_string(&file).expect("there");
        let mut config: toml::Table = text.parse().expect("TOML");
        config["http"]["listen"] = address.into();
        fs::write(&file, config.to_string()).expect("written");
    }
}

/// Stops the nodes of a process in order.
fn stop(mut process: Child) {
    drop(process.stdin.take());
    assert!(process.wait().expect("it ends").success());
}

#[test]
#[ignore = "long"]
fn machine_joins_with_three_nodes_and_continues_when_one_leaves() {
    let home = Home::new();
    let dev = home.dev(3);
    home.dunlin("put a 1").expect(0);
    let token = home.invite("invite --zone z4");
    let port = free_ports();
    let join = format!("node join {token} --address 127.0.0.1:{port} --nodes 3 --out big --json");
    let told = home.dunlin(&join).expect(0).json();
    assert_eq!(told["nodes"], json!([4, 5, 6]));

    let http = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
    let http = http.expect("there is a port").to_string();
    home.set_http("big/node.toml", &http);
    let mut machine = home.serve("big/node.toml");
    home.dunlin("node wait").expect(0);
    let members = home.await_status(|members| members.iter().all(|m| m["ready"] == true));
    assert_eq!(members[5]["address"], format!("127.0.0.1:{}", port + 2));
    assert_eq!(members[5]["host"], members[3]["host"]);

    home.with_client(async |client| {
        let topology = client.topology();
        let ours = [4, 5, 6].map(NodeId);
        for replicas in topology.assignments.iter().flat_map(|a| &a.partitions) {
            let shared = replicas.target().iter().filter(|r| ours.contains(&r.node));
            assert!(shared.count() <= 1, "two replicas are on one machine");
        }
        client.close().await;
    });
    let shown = get(&http, "/metrics");
    for node in 4..=6 {
        for part in [
            format!("dunlin_health{{node=\"{node}\",state=\"ready\"}} 1"),
            format!("dunlin_thread_cpu_seconds_total{{node=\"{node}\",thread=\"node\"}} "),
        ] {
            assert!(shown.contains(&part), "{part}: {shown}");
        }
    }
    assert_eq!(shown.matches("# TYPE dunlin_health ").count(), 1);

    // The HTTP interface showed the certificate of this node.
    home.dunlin("node leave 4 --yes").expect(0);
    let is_gone = |_: &usize| !get(&http, "/metrics").contains("dunlin_health{node=\"4\"");
    assert!((0..LOOKS).any(|at| is_gone(&at)), "node 4 goes on");
    assert_eq!(get(&http, "/v1/kv/default/a"), "1");
    get(&http, "/readyz");
    assert!(machine.try_wait().expect("ours").is_none());
    stop(machine);

    // The node that has left is still in the configuration, but cannot start.
    fs::remove_dir_all(home.path("big/4")).expect("it is ours");
    let told = home.dunlin("node renew 5 --json").expect(0).json();
    let token = told["token"].as_str().expect("a token");
    home.dunlin(&format!("node join {token} --config big/node.toml"))
        .expect(0);
    machine = home.serve("big/node.toml");
    home.await_status(|members| members.len() == 5 && members.iter().all(|m| m["ready"] == true));

    // Other nodes get these addresses only after the present ones have left.
    let token = home.invite("invite --zone z4");
    let join = format!("node join {token} --address 127.0.0.1:{port} --nodes 2 --out new --json");
    let refused = home.dunlin(&join).expect(2);
    assert!(
        refused.err.contains("dunlin node leave 5"),
        "{}",
        refused.err
    );
    home.dunlin("node leave 5 --yes").expect(0);
    home.dunlin("node leave 6 --yes").expect(0);
    assert!(
        machine
            .wait()
            .expect("it ends with the last node")
            .success()
    );
    let told = home.dunlin(&join).expect(0).json();
    assert_eq!(told["nodes"], json!([7, 8]));

    // A process that cannot serve HTTP leaves the pid file to the one that does.
    let other = TcpListener::bind("127.0.0.1:0").expect("there is a port");
    let address = other.local_addr().expect("bound").to_string();
    home.set_http("new/node.toml", &address);
    fs::write(home.path("pid"), "other").expect("written");
    let refused = home
        .dunlin("serve --config new/node.toml --pid-file pid")
        .expect(1);
    assert!(refused.err.contains("ADDRESS_IN_USE"), "{}", refused.err);
    let pid = fs::read_to_string(home.path("pid")).expect("it is kept");
    assert_eq!(pid, "other");
    dev.stop();
}

#[test]
fn the_plan_counts_all_nodes_of_a_machine() {
    let home = Home::new();
    let dev = home.dev(3);
    let ask = |line: &str| home.dunlin(&format!("{line} --json")).expect(0).json();
    let told = ask("node invite --nodes 3 --yes");
    let members = told["members"].as_array().expect("a list");
    assert_eq!(members.len(), 6);
    assert!(members.iter().all(|it| it["then"] != 0), "{told}");
    assert_eq!(ask("ring plan join --nodes 3")["members"], told["members"]);
    assert!(told["join"].to_string().contains(" --nodes 3 "), "{told}");

    // The machine may choose another number than the invitation.
    let (token, port) = (home.invite("invite --host big"), free_ports());
    let join = format!("node join {token} --address 127.0.0.1:{port} --nodes 3 --out big");
    let note = home.dunlin(&join).expect(0).err;
    let moves = format!("3 nodes run, {} replicas", told["copied_replicas"]);
    assert!(note.contains(&moves), "{moves}: {note}");
    dev.stop();
}

#[test]
#[ignore = "long"]
fn a_failed_node_starts_again_beside_the_others() {
    let home = Home::new();
    let port = prepare_founders(&home);
    let machine = home.serve("node.toml");
    await_all(&home);
    stop(machine);

    let taken = UdpSocket::bind(("127.0.0.1", port)).expect("it is free again");
    fs::rename(home.path("data-3/CLOCK"), home.path("CLOCK")).expect("moved");
    let mut program = home.program();
    program.args(["serve", "--stop-with-stdin", "--config", "node.toml"]);
    let log = fs::File::create(home.path("log")).expect("created");
    let machine = program.stdin(Stdio::piped()).stderr(log).spawn();
    let machine = machine.expect("it starts");
    let await_log = |part: &str, count: usize| {
        let is_logged = |_| {
            home.dunlin("--context context.toml status --timeout 100ms");
            let log = fs::read_to_string(home.path("log")).expect("there");
            log.matches(part).count() == count
        };
        assert!((0..LOOKS / 4).any(is_logged), "no `{part}` in the log");
    };
    await_log("a node has stopped", 2);
    fs::rename(home.path("CLOCK"), home.path("data-3/CLOCK")).expect("moved");
    drop(taken);
    await_log("serving node=1", 1);
    // Damaged data waits for the operator.
    await_log("serving node=3", 0);
    kill_process(pid(machine.id()), Signal::HUP).expect("it runs");
    await_log("serving node=3", 1);
    await_all(&home);
    stop(machine);
}

#[test]
fn one_process_founds_a_cluster() {
    let home = Home::new();
    prepare_founders(&home);
    let machine = home.serve("node.toml");
    await_all(&home);
    stop(machine);
}

/// Waits until all nodes accept a write.
fn await_all(home: &Home) {
    let put = || home.dunlin("--context context.toml put a 1 --level all");
    assert!((0..LOOKS).any(|_| put().code == Some(0)), "{}", put().err);
}

/// Writes the files of three founders in one process. Returns the port of the first one.
fn prepare_founders(home: &Home) -> u16 {
    home.dunlin("certificate authority").expect(0);
    home.dunlin("certificate client").expect(0);
    let port = free_ports();
    let address = |at: u16| format!("127.0.0.1:{}", port + at);
    let mut founders = String::new();
    for id in 1..=3 {
        home.dunlin(&format!("certificate node {id}")).expect(0);
        founders += &format!("{{ id = {id}, address = \"{}\" }},", address(id - 1));
    }
    let config = format!(
        r#"
        id = [1, 2, 3]
        data = "data-{{id}}"
        cluster = {{ name = "machine", partition_bits = 6, founders = [{founders}] }}
        tls = {{ ca = "ca.pem", cert = "node-{{id}}.pem", key = "node-{{id}}-key.pem" }}
        "#
    );
    fs::write(home.path("node.toml"), config).expect("written");
    let context = format!(
        "nodes = [\"{}\"]\nca = \"ca.pem\"\ncert = \"client.pem\"\nkey = \"client-key.pem\"\n",
        address(1)
    );
    fs::write(home.path("context.toml"), context).expect("written");
    port
}
