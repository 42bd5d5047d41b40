//! Operating a node: its files, its log, its configuration and the default context.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

use dunlin_protocol::{Level, NodeId, Status};

use crate::program::{Home, LOOKS, Ran};
use crate::server::{Cluster, ask, put};
use crate::transport::run;

#[test]
fn only_their_owner_reads_data_files() {
    let home = Home::new();
    let dev = home.dev(1);
    home.dunlin("put a 1").expect(0);
    check_private(&home.path("d/n1/data"));
    dev.stop();
    // In earlier versions, the folders were readable by everybody.
    let segments = home.path("d/n1/data/segments");
    fs::set_permissions(&segments, fs::Permissions::from_mode(0o755)).expect("ours");
    home.dev(1).stop();
    check_private(&segments);
}

fn check_private(path: &Path) {
    let found = fs::metadata(path).expect("there");
    assert_eq!(found.permissions().mode() & 0o077, 0, "{}", path.display());
    if found.is_dir() {
        fs::read_dir(path)
            .expect("a folder")
            .for_each(|entry| check_private(&entry.expect("readable").path()));
    }
}

#[test]
#[ignore = "long"]
fn a_node_whose_directory_was_deleted_takes_no_writes() {
    let home = Home::new();
    let dev = home.dev(1);
    home.dunlin("put a 1").expect(0);
    fs::remove_dir_all(home.path("d/n1/data")).expect("ours");
    // The node checks every few seconds whether its directory still exists.
    while home.dunlin("put a 2 --timeout 1s").code == Some(0) {}
    let status = home.await_line("data directory was deleted");
    assert!(status.contains("there is no other replica"), "{status}");
    dev.stop();
}

#[test]
#[ignore = "long"]
fn a_restart_does_not_help_a_node_whose_directory_was_deleted() {
    let home = Home::new();
    let dev = home.dev(3);
    home.dunlin("put a 1 --level all").expect(0);
    fs::remove_dir_all(home.path("d/n3/data")).expect("ours");
    let status = home.await_line("data directory was deleted");
    assert!(
        status.contains("node 3 is failed: ") && status.contains("a restart does not help"),
        "{status}"
    );
    assert!(!status.contains("until the node is restarted"), "{status}");
    // Do what the message says.
    dev.kill(2);
    let refused = home.serve_until_it_ends("d/n3/config.toml").expect(1);
    assert!(refused.err.ends_with("(OLD_COPY)\n"), "{}", refused.err);
    assert_eq!(home.dunlin("get a").expect(0).text(), "1");
    dev.stop();
}

#[test]
fn a_log_in_a_file_has_no_colours() {
    let home = Home::new();
    home.dev(1).stop();
    // Another test may have taken the port for HTTP by now.
    let text = fs::read_to_string(home.path("d/n1/config.toml")).expect("there");
    let mut config: toml::Table = text.parse().expect("TOML");
    assert!(config.remove("http").is_some());
    fs::write(home.path("d/n1/quic.toml"), config.to_string()).expect("written");
    // Stdin is closed, so the node stops as soon as it runs.
    let ran = home
        .dunlin("serve --config d/n1/quic.toml --listen 127.0.0.1:0 --stop-with-stdin")
        .expect(0);
    assert!(
        ran.err.contains("serving") && !ran.err.contains('\x1b'),
        "{}",
        ran.err
    );
}

#[test]
fn a_certificate_is_renewed_while_the_node_runs() {
    let home = Home::new();
    let dev = home.dev(1);
    // A new certificate that expires soon. The warning must appear where an operator looks.
    let made = home
        .dunlin("certificate node 1 --authority d --out new --days 5 --json")
        .expect(0)
        .json();
    assert_eq!(
        (&made["cert"], &made["key"]),
        (&"new/node-1.pem".into(), &"new/node-1-key.pem".into())
    );
    assert_eq!(
        fs::metadata(home.path("new/node-1-key.pem"))
            .expect("there")
            .permissions()
            .mode()
            & 0o777,
        0o600
    );
    let again = home
        .dunlin("certificate node 1 --authority d --out new")
        .expect(1);
    assert!(
        again
            .err
            .contains("new/node-1-key.pem exists and is not overwritten"),
        "{}",
        again.err
    );
    assert!(
        home.dunlin("certificate client")
            .expect(1)
            .err
            .contains("dunlin certificate authority")
    );

    assert!(!home.dunlin("status").expect(0).err.contains("certificate"));
    fs::rename(home.path("new/node-1.pem"), home.path("d/n1/cert.pem")).expect("moved");
    fs::rename(home.path("new/node-1-key.pem"), home.path("d/n1/key.pem")).expect("moved");
    dev.hang_up(0);
    let noted = |status: &Ran| status.err.contains("the certificate of node 1 expires on");
    assert!(
        (0..LOOKS).any(|_| noted(&home.dunlin("status").expect(0))),
        "the node goes on with the old certificate"
    );
    let log = fs::read_to_string(home.path("d/n1/log")).expect("there");
    assert!(
        log.contains("dunlin certificate node 1") && log.contains("in 4 days"),
        "{log}"
    );
    dev.stop();
    // The next start replaces the certificate.
    let dev = home.dev(1);
    assert!(!home.dunlin("status").expect(0).err.contains("certificate"));
    dev.stop();
}

/// Runs the commands of the section on three hosts in docs/reference/manual-setup.md. Each host is
/// a loopback address.
#[test]
fn the_three_hosts_of_the_documentation() {
    let page = include_str!("../../../docs/reference/manual-setup.md");
    let (_, section) = page.split_once("## Three hosts").expect("there");
    let block = |after: &str| {
        let (_, rest) = section.split_once(after).expect("there");
        rest.split_once("\n```").expect("a block ends").0.to_owned()
    };
    let home = Home::new();
    let port = std::net::UdpSocket::bind("127.0.0.1:0")
        .and_then(|socket| socket.local_addr())
        .expect("free")
        .port();
    let here = |text: String| {
        text.replace("10.0.0.", "127.0.0.")
            .replace("/var/lib/dunlin/", "")
            .replace(":7400", &format!(":{port}"))
            // The hosts of this test share their ports.
            .replace("0.0.0.0:7480", "127.0.0.1:0")
    };
    let mut shell = home.command("sh");
    let program = Path::new(env!("CARGO_BIN_EXE_dunlin"))
        .parent()
        .expect("a folder");
    let path = format!(
        "{}:{}",
        program.display(),
        std::env::var("PATH").unwrap_or_default()
    );
    let made = shell
        .args(["-euc", &here(block("```sh\n"))])
        .env("PATH", path)
        .status()
        .expect("it runs");
    assert!(made.success());

    let serve = block("```sh\ndunlin serve");
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let line = format!(
            "serve{} --listen 127.0.0.{id}:{port} --stop-with-stdin",
            serve.replace('1', &id.to_string())
        );
        nodes.push(
            home.program()
                .args(line.split(' '))
                .stdin(Stdio::piped())
                .stderr(Stdio::null())
                .spawn()
                .expect("it starts"),
        );
    }
    let put = || home.dunlin("--context context.toml put a 1 --level all");
    assert!((0..LOOKS).any(|_| put().code == Some(0)), "{}", put().err);
    // A certificate of another CA is refused.
    home.dunlin("certificate authority --out other").expect(0);
    home.dunlin("certificate client --authority other --out other")
        .expect(0);
    let context = fs::read_to_string(home.path("context.toml"))
        .expect("there")
        .replace("\"client", "\"other/client");
    fs::write(home.path("wrong.toml"), context).expect("written");
    let refused = home.dunlin("--context wrong.toml get a").expect(7);
    assert!(
        refused
            .err
            .contains("the client's certificate was issued by another CA"),
        "{}",
        refused.err
    );
    for mut node in nodes {
        drop(node.stdin.take());
        assert!(node.wait().expect("it ends").success());
    }
}

#[test]
#[ignore = "long"]
fn the_default_context_is_that_of_the_last_cluster_that_still_runs() {
    let home = Home::new();
    let first = home.dev(1);
    home.dunlin("put name first").expect(0);
    let second = home.dev_in("e", 1);
    home.dunlin("put name second").expect(0);
    let third = home.dev_in("f", 1);
    home.dunlin("get name").expect(3);
    second.stop();
    home.dunlin("get name").expect(3);
    third.stop();
    assert_eq!(home.dunlin("get name").expect(0).text(), "first");
    first.stop();
    assert!(
        home.dunlin("get name")
            .expect(5)
            .err
            .contains("no cluster is known")
    );
}

#[test]
fn a_founder_corrects_its_configuration_before_anything_is_founded() {
    run(async {
        let mut cluster = Cluster::new(2);
        let right = cluster.config(0);
        let mut wrong = right.clone();
        wrong.founders.name = "tset".to_owned();
        let mistaken = cluster.start_with(0, &wrong).await;
        mistaken.stop().await;

        // With other settings than the rest, the node pledges itself to a cluster that the others
        // never found.
        let mut other = cluster.config(1);
        other.replication = 1;
        let first = cluster.start_with(0, &right).await;
        let second = cluster.start_with(1, &other).await;
        let mut asker = cluster.asker(0).await;
        while !asker
            .refusal(&put("a", "1", Level::Quorum))
            .await
            .contains("different settings")
        {}
        second.stop().await;
        let second = cluster.start(1).await;
        while ask(&mut asker, &put("a", "1", Level::All)).await.status != Status::Ok {}
        first.stop().await;
        second.stop().await;

        // From now on, the directory belongs to this node of this cluster.
        cluster.bind(0).await;
        let environment = cluster.environment(0, &wrong);
        let refused = dunlin_node::Server::open(&wrong, environment)
            .err()
            .map(|error| error.status());
        assert_eq!(
            (refused, wrong.id),
            (Some(Status::IdentityMismatch), NodeId(1))
        );
    });
}
