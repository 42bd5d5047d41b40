//! How `dunlin status` and the logs describe a node in trouble.

use std::fs;
use std::process::{Child, Stdio};
use std::time::{Duration, SystemTime};

use dunlin_node::transport::tls::{ANY_NODE, node_name};
use dunlin_protocol::NodeId;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use rustix::process::{Pid, Signal, kill_process};

use crate::program::Home;

/// Starts a node of a dev cluster separately, and writes its log to `log`. The node stops when its
/// stdin closes, so also when the test fails.
fn serve(home: &Home, config: &str, data: &str, log: &str) -> Child {
    let log = fs::File::create(home.path(log)).expect("made");
    let mut command = home.program();
    command.args([
        "serve",
        "--stop-with-stdin",
        "--config",
        config,
        "--data",
        data,
    ]);
    command
        .stdin(Stdio::piped())
        .stderr(log)
        .spawn()
        .expect("it starts")
}

fn stop(mut node: Child) {
    drop(node.stdin.take());
    assert!(node.wait().expect("it ends").success());
}

/// Returns the warnings in a log that contain `part`.
fn warnings(home: &Home, log: &str, part: &str) -> Vec<String> {
    let text = fs::read_to_string(home.path(log)).expect("there");
    text.lines()
        .filter(|line| line.contains(" WARN ") && line.contains(part))
        .map(str::to_owned)
        .collect()
}

#[test]
#[ignore = "long"]
fn a_hung_node_is_no_reason_to_check_its_address() {
    let home = Home::new();
    let dev = home.dev(3);
    dev.pause(2);
    let status = home.await_line("node 3 is ");
    assert!(
        status.contains("no answer") && status.contains("though nodes 1 and 2 still reach it"),
        "{status}"
    );
    let status = home.await_line("node 3 is down: ");
    assert!(
        status.contains("1 of 3 nodes is not ready; writes at quorum work (NOT_READY)"),
        "{status}"
    );
    dev.pause(1);
    home.await_line("node 2 is down: ");
    let status = home.dunlin("status --json").expect(5).json();
    assert_eq!(status["quorum_writes"], "fail", "{status}");
    assert_eq!(home.dunlin("put a 1 --timeout 1s").code, Some(5));
    dev.resume(1);
    dev.resume(2);
    dev.stop();
}

/// Gives node 3 a certificate that expires after `seconds`. `dunlin certificate` cannot issue one
/// for less than a day.
#[expect(
    clippy::disallowed_methods,
    reason = "the nodes are processes, and judge certificates by the wall clock"
)]
fn certify_for(home: &Home, seconds: u64) {
    let read = |name| fs::read_to_string(home.path(name)).expect("there");
    let authority = KeyPair::from_pem(&read("d/ca-key.pem")).expect("a key");
    let issuer = Issuer::from_ca_cert_pem(&read("d/ca.pem"), &authority).expect("an authority");
    let mut params =
        CertificateParams::new([node_name(NodeId(3)), ANY_NODE.to_owned()]).expect("names");
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let now = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .expect("after 1970");
    params.not_before = rcgen::date_time_ymd(2000, 1, 1);
    params.not_after = rcgen::date_time_ymd(1970, 1, 1) + now + Duration::from_secs(seconds);
    let key = KeyPair::generate().expect("made");
    let cert = params.signed_by(&key, &issuer).expect("signed");
    fs::write(home.path("d/n3/cert.pem"), cert.pem()).expect("written");
    fs::write(home.path("d/n3/key.pem"), key.serialize_pem()).expect("written");
}

#[test]
#[ignore = "long"]
fn an_expired_certificate_is_named_and_logged_once() {
    let home = Home::new();
    let dev = home.dev(3);
    dev.kill(2);
    // A node does not start with an expired certificate. On a busy machine, the start may take
    // longer than the certificate is valid.
    let node = [3, 10, 30].into_iter().find_map(|seconds| {
        certify_for(&home, seconds);
        let mut node = serve(&home, "d/n3/config.toml", "d/n3/data", "log-3");
        while node.try_wait().expect("ours").is_none() {
            if fs::read_to_string(home.path("log-3"))
                .expect("there")
                .contains("serving")
            {
                return Some(node);
            }
            std::thread::yield_now();
        }
        None
    });
    let node = node.expect("it starts");
    let status = home.await_line("node 3 is untrusted: the certificate of 127.0.0.1:");
    assert!(
        status.contains("has expired: check its certificate"),
        "{status}"
    );
    assert!(
        status.contains("1 of 3 nodes is not ready; writes at quorum work"),
        "{status}"
    );
    kill_process(Pid::from_child(&node), Signal::HUP).expect("it runs");
    while warnings(&home, "log-3", "d/n3/cert.pem expired on ").is_empty() {
        home.dunlin("status").expect(5);
    }

    // Peers that connect again are refused each time, but that is logged once.
    dev.kill(0);
    let first = serve(&home, "d/n1/config.toml", "d/n1/data", "log-1");
    let expired = || warnings(&home, "log-1", "the peer's certificate has expired").len();
    while expired() == 0 {
        home.dunlin("status");
    }
    // Each status takes about a second, and so does each attempt to connect.
    (0..4).for_each(|_| drop(home.dunlin("status").expect(5)));
    assert_eq!(expired(), 1);
    stop(node);
    stop(first);
    dev.stop();
}

#[test]
#[ignore = "long"]
fn a_misspelt_cluster_name_is_named_and_logged_once() {
    let home = Home::new();
    let dev = home.dev(3);
    dev.kill(2);
    let config = fs::read_to_string(home.path("d/n3/config.toml")).expect("there");
    fs::write(
        home.path("d/n3/wrong.toml"),
        config.replace("name = \"dev-", "name = \"dve-"),
    )
    .expect("written");
    let node = serve(&home, "d/n3/wrong.toml", "new", "log-3");
    let part = "compare `name`, `partition_bits` and the founders' ids under [cluster]";
    while warnings(&home, "log-3", part).is_empty() || warnings(&home, "d/n1/log", part).is_empty()
    {
        home.dunlin("status").expect(5);
    }
    (0..4).for_each(|_| drop(home.dunlin("status").expect(5)));
    // Each of the two nodes dials the other one, and refuses its connections.
    for (log, peers) in [("d/n1/log", 1), ("log-3", 2)] {
        let told = warnings(&home, log, part);
        assert!(told.len() <= 2 * peers, "{log}: {told:#?}");
    }
    stop(node);
    dev.stop();
}
