//! Follows the runbooks of docs/backup.md, with an S3 server that fails, stalls and pages.

mod encryption;
mod garage;
mod proxy;
mod schedule;
mod servers;

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

use dunlin_protocol::Status;
use rustix::process::{Signal, kill_process};
use serde_json::Value;

use self::garage::Garage;
use self::proxy::Proxy;
use super::metrics::scrape;
use super::{Home, Ran, bytes, pid};
use crate::hosts::guide::blocks;

/// Runs scripts with no other environment than that of the test.
struct Operator<'a> {
    home: &'a Home,
    /// The address of S3. Without it, a folder takes its place.
    endpoint: Option<String>,
}

impl Operator<'_> {
    fn command(&self, script: &str) -> Command {
        let programs = Path::new(env!("CARGO_BIN_EXE_dunlin")).parent();
        let mut command = self.home.command("bash");
        command
            .env_clear()
            .env(
                "PATH",
                format!("{}:/usr/bin:/bin", programs.expect("a folder").display()),
            )
            .envs(["HOME", "XDG_RUNTIME_DIR"].map(|name| (name, self.home.path(""))))
            .args(["-euo", "pipefail", "-c"]);
        match &self.endpoint {
            Some(endpoint) => command.arg(script).envs([
                ("AWS_ENDPOINT_URL", endpoint.as_str()),
                ("AWS_ACCESS_KEY_ID", Garage::KEY_ID),
                ("AWS_SECRET_ACCESS_KEY", Garage::SECRET),
                ("AWS_REGION", "garage"),
                ("AWS_TIMEOUT", "1s"),
            ]),
            None => command.arg(script.replace("s3://", "")),
        };
        command
    }

    #[track_caller]
    fn run(&self, script: &str, code: i32) -> Ran {
        Ran::from(self.command(script).output().expect("it runs")).expect(code)
    }

    /// Returns the keys of a keyspace with their values and attributes.
    fn export(&self, keyspace: &str) -> Vec<[Value; 3]> {
        let ran = self.run(&format!("dunlin export --keyspace {keyspace} | sort"), 0);
        let row = |line| {
            let mut row: Value = serde_json::from_str(line).expect("it is JSON");
            ["key", "value", "attributes"].map(|field| row[field].take())
        };
        ran.text().lines().map(row).collect()
    }
}

#[test]
#[ignore = "needs outside programs"]
fn the_runbooks_undo_a_delete_and_bring_a_lost_cluster_back_on_fewer_nodes() {
    let home = Home::new();
    let garage = Garage::start(&home.path("garage"), "backups");
    let proxy = garage.as_ref().map(|garage| Proxy::start(garage.address));
    if garage.is_none() {
        dunlin_tidy::skip("S3, because Garage is not installed. The runbooks use a folder");
    }
    let endpoint = proxy.as_ref().map(|it| format!("http://{}", it.address));
    let operator = Operator {
        home: &home,
        endpoint,
    };
    let dev = home.dev(3);
    let film = bytes((2 << 20) + 5, 1);
    fs::write(home.path("film"), &film).expect("it is written");
    operator.run(
        "for n in 1 2 3; do dunlin put user:$n name$n --attr n=$n; done
        dunlin keyspace create films --max-keys 5
        dunlin put --keyspace films film --file film
        dunlin token create shop --write default",
        0,
    );
    let users = operator.export("default");

    let mut following =
        operator.command("exec dunlin backup create s3://backups/shop -f --every 1s");
    let mut following = Stopped(following.stdout(Stdio::piped()).spawn().expect("it starts"));
    let mut runs = BufReader::new(following.0.stdout.take().expect("piped")).lines();
    let mut next_run = || runs.next().expect("a run").expect("it is text");
    let first = next_run();
    let ended = first.split(' ').nth(4).and_then(|it| it.strip_suffix(':'));
    // No run that may have the delete must end within the same second.
    while next_run().contains(ended.expect("a time")) {}
    let deleted = "dunlin delete --prefix user: --yes; dunlin put later 1";
    operator.run(deleted, 0);
    let undoing = blocks("docs/backup.md", "Runbook: undo a wrong delete").concat();
    operator.run(
        &undoing.replace("2026-12-26T14:05Z", ended.expect("a time")),
        0,
    );
    let all = operator.export("default");
    assert_eq!((users.len(), &all[1..]), (3, &users[..]));
    let status = operator.run("dunlin status", 0);
    assert!(
        status.text().contains("\nlast backup: "),
        "{}",
        status.text()
    );
    let metric = "dunlin_backup_follows{node=\"1\",keyspace=\"films\"} 1";
    assert!(scrape(&home, 0).contains(metric));

    // This backup runs beside the `--follow` runs, and has all writes so far.
    let last = operator
        .run("dunlin backup create s3://backups/shop --json", 0)
        .json();
    assert_eq!(last["full"], false);
    kill_process(pid(following.0.id()), Signal::INT).expect("it ran");
    assert!(following.0.wait().expect("it ends").success());
    let pruned = operator.run(
        "dunlin backup prune s3://backups/shop --keep-last 1 --json",
        0,
    );
    assert!(pruned.json()["runs"].as_u64() > Some(0));
    let taken = operator.run("dunlin restore s3://backups/shop --yes", 4);
    assert!(taken.err.contains("`default`, `films`"), "{}", taken.err);
    dev.stop();

    let dev = home.dev_in("new", 1);
    let unasked = operator.run("dunlin restore s3://backups/shop", 2).err;
    assert!(unasked.contains("--replicas is 1 instead of 3") && unasked.contains("--yes"));
    let foreign = operator.run("dunlin backup create s3://backups/shop", 1);
    assert!(foreign.err.contains("another cluster"), "{}", foreign.err);
    operator.run(
        &blocks("docs/backup.md", "Runbook: a lost cluster").concat(),
        0,
    );
    assert_eq!(operator.export("default"), all);
    operator.run(
        "dunlin get --keyspace films film --out copy; cmp film copy",
        0,
    );
    assert!(operator.run("dunlin token list", 0).text().contains("shop"));
    dev.stop();
    if let Some(proxy) = proxy {
        proxy.assert_each_trouble_was_met();
    }
}

#[test]
#[ignore = "long"]
fn a_partial_run_fails_and_is_named_by_every_command() {
    let home = &Home::new();
    let dev = home.dev(1);
    let create = "backup create saved --keyspace default,gone --json";
    for line in ["keyspace create gone", create, "keyspace drop gone --yes"] {
        home.dunlin(line).expect(0);
    }
    let failed = home
        .dunlin(create)
        .expect(Status::UnknownKeyspace.exit_code().into());
    assert_eq!(
        failed.json()["partial_run"]["skipped"][0]["keyspace"],
        "gone"
    );
    for (line, said) in [
        ("status", "backup failed: gone (UNKNOWN_KEYSPACE)"),
        ("status --json", r#""keyspace":"gone""#),
        ("backup list saved", "has skipped `gone`"),
        ("backup verify saved --last 1", "has skipped `gone`"),
        (
            "backup prune saved --keep-last 1",
            "last good run of `gone`",
        ),
        (
            "restore saved --dry-run",
            "`gone` comes from its last good run",
        ),
    ] {
        let ran = home.dunlin(line).expect(0);
        let all = format!("{}{}", ran.text(), ran.err);
        assert!(all.contains(said), "{line}: {all}");
    }
    assert!(scrape(home, 0).contains(r#"dunlin_backup_failed{node="1",keyspace="gone"} 1"#));

    let operator = Operator {
        home,
        endpoint: None,
    };
    let mut following = operator.command(&format!("exec dunlin {create} --follow --every 10ms"));
    following.stdout(Stdio::piped()).stderr(Stdio::null());
    let mut following = Stopped(following.spawn().expect("it starts"));
    let lines = BufReader::new(following.0.stdout.take().expect("piped")).lines();
    let runs = lines.map_while(Result::ok).take(2);
    assert_eq!(runs.filter(|it| it.contains("partial_run")).count(), 2);
    drop(following);
    dev.stop();
}

#[test]
fn a_redirect_of_s3_is_not_followed() {
    let [server, other] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("it is free"));
    let address = |it: &TcpListener| format!("http://{}", it.local_addr().expect("it is bound"));
    let (endpoint, location) = (Some(address(&server)), address(&other));
    std::thread::spawn(move || {
        for mut stream in server.incoming().flatten() {
            let head = BufReader::new(&stream).lines().map_while(Result::ok);
            head.take_while(|line| !line.is_empty()).for_each(drop);
            let headers = format!("Location: {location}\r\nConnection: close\r\nContent-Length: 0");
            // The client may have given up.
            let _ = write!(stream, "HTTP/1.1 307 Moved\r\n{headers}\r\n\r\n");
        }
    });
    let home = &Home::new();
    let ran = Operator { home, endpoint }.run("timeout 20 dunlin backup list s3://backups/shop", 1);
    assert!(ran.err.contains("307"), "{}", ran.err);
    other.set_nonblocking(true).expect("it is a socket");
    assert!(other.accept().is_err());
}

/// A process that ends with the test.
struct Stopped(std::process::Child);

impl Drop for Stopped {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
