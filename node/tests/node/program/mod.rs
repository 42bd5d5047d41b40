//! Tests of the binary with clusters of real processes on this machine. The tests use the command
//! line, kill nodes, damage their data and start them again.

mod access;
mod audit;
mod backup;
mod chaos;
mod check;
mod compatibility;
mod contention;
mod copying;
mod crashes;
mod destructive;
mod downloads;
mod exchange;
mod explanations;
mod far;
mod few_replicas;
mod files;
mod forms;
mod init;
mod keyspaces;
mod library;
mod lock_signals;
mod locks;
mod logging;
mod lost_writes;
mod machines;
mod maintenance;
mod members;
mod metrics;
mod public_tls;
mod python;
mod reference;
mod regions;
mod rejections;
mod releases;
mod renewal;
mod repair;
mod revocation;
mod session;
mod settings;
mod shell_idioms;
mod surroundings;
mod terminal;
mod top;
mod traces;
mod uploads;
mod watches;

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::Value;

/// Held while a cluster restarts, because two clusters that look for free ports at the same time
/// could find the same ones.
static STARTING: Mutex<()> = Mutex::new(());
/// How often a test asks for a state before it gives up. Each time takes a process and a request.
pub(crate) const LOOKS: usize = 2_000;

/// A folder that stands for the user's home. It keeps the tests apart from other clusters on this
/// machine.
pub(crate) struct Home {
    folder: tempfile::TempDir,
}

/// A running `dunlin dev`.
pub(crate) struct Dev {
    child: Child,
    /// Process ids of the nodes.
    pub(crate) nodes: Vec<u32>,
    stopped: bool,
}

/// The result of a command.
pub(crate) struct Ran {
    pub(crate) code: Option<i32>,
    out: Vec<u8>,
    pub(crate) err: String,
}

impl From<Output> for Ran {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code(),
            out: output.stdout,
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

impl Ran {
    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.out).expect("text")
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.out)
            .unwrap_or_else(|e| panic!("{e}: {:?}, {}", self.out, self.err))
    }

    #[track_caller]
    pub(crate) fn expect(self, code: i32) -> Self {
        assert_eq!(
            self.code,
            Some(code),
            "{} {}",
            String::from_utf8_lossy(&self.out),
            self.err
        );
        self
    }
}

impl Home {
    pub(crate) fn new() -> Self {
        dunlin_tidy::deadline();
        Self {
            folder: tempfile::tempdir().expect("a folder"),
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn program(&self) -> Command {
        self.command(env!("CARGO_BIN_EXE_dunlin"))
    }

    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = dunlin_tidy::command(program);
        command
            .current_dir(self.folder.path())
            .env("HOME", self.folder.path())
            .env("XDG_RUNTIME_DIR", self.folder.path())
            .env_remove("DUNLIN_BACKUP_IDENTITY")
            .env_remove("DUNLIN_CONTEXT")
            .env_remove("DUNLIN_CONFIG")
            .env_remove("DUNLIN_KEYSPACE")
            .env_remove("DUNLIN_REGION")
            .env_remove("OTEL_EXPORTER_OTLP_ENDPOINT")
            .env_remove("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")
            // systemd sets these for a service, which may be the one that runs the tests.
            .env_remove("NOTIFY_SOCKET")
            .env_remove("STATE_DIRECTORY");
        command
    }

    /// Runs a command until it ends.
    fn run<S: AsRef<OsStr>>(&self, words: impl IntoIterator<Item = S>) -> Ran {
        self.program().args(words).output().expect("it runs").into()
    }

    /// Runs a command whose words are separated by single spaces.
    pub(crate) fn dunlin(&self, line: &str) -> Ran {
        self.run(line.split(' '))
    }

    /// Like [`dunlin`](Self::dunlin), with `input` in a pipe as stdin.
    fn pipe(&self, input: &str, line: &str) -> Ran {
        let mut child = self
            .program()
            .args(line.split(' '))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts");
        let mut stdin = child.stdin.take().expect("piped");
        // A command that fails early does not read its input.
        let _ = stdin.write_all(input.as_bytes());
        drop(stdin);
        child.wait_with_output().expect("it ends").into()
    }

    /// Runs a node that should stop on its own. Stops it after a minute if it does not.
    pub(crate) fn serve_until_it_ends(&self, config: &str) -> Ran {
        let mut command = self.command("timeout");
        command.args([
            "60",
            env!("CARGO_BIN_EXE_dunlin"),
            "serve",
            "--config",
            config,
        ]);
        command.output().expect("it runs").into()
    }

    /// Starts a node of the cluster in the folder `d` again, given by its index. The node ends with
    /// the test.
    pub(crate) fn restart(&self, node: usize) -> Child {
        let folder = format!("d/n{}", node + 1);
        self.program()
            .args(["serve", "--stop-with-stdin"])
            .args(["--config", &format!("{folder}/config.toml")])
            .args(["--pid-file", &format!("{folder}/pid")])
            .stdin(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("it starts")
    }

    /// Starts a cluster in the folder `d`, and waits until it is ready.
    pub(crate) fn dev(&self, nodes: usize) -> Dev {
        self.dev_in("d", nodes)
    }

    pub(crate) fn dev_in(&self, folder: &str, nodes: usize) -> Dev {
        self.dev_with(folder, nodes, &[])
    }

    fn dev_with(&self, folder: &str, nodes: usize, options: &[&str]) -> Dev {
        let is_new = !self.path(folder).join("dev.toml").exists();
        let _one_at_a_time = (!is_new).then(|| STARTING.lock());
        // Another program may have a port, or take it after it was found free.
        for _ in 0..5 {
            // `auto` would give a new cluster the ports of one that is stopped for a moment.
            static STARTED: AtomicU32 = AtomicU32::new(0);
            let slot = (std::process::id() + STARTED.fetch_add(1, Ordering::Relaxed)) % 56;
            let port = if is_new {
                (10_000 + slot * 300).to_string()
            } else {
                "auto".to_owned()
            };
            let mut child = self
                .program()
                .args([
                    "dev",
                    "--json",
                    "--port",
                    &port,
                    "--data",
                    folder,
                    "--nodes",
                    &nodes.to_string(),
                ])
                .args(options)
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
                .expect("it starts");
            let mut line = String::new();
            // This always returns, because a cluster that is not ready after a minute gives up.
            BufReader::new(child.stdout.as_mut().expect("piped"))
                .read_line(&mut line)
                .expect("readable");
            let told: Value = serde_json::from_str(&line).unwrap_or_else(|e| panic!("{e}: {line}"));
            match told["code"].as_str() {
                Some("OK") => {
                    let ids = told["nodes"]
                        .as_array()
                        .expect("nodes")
                        .iter()
                        .map(|n| n["pid"].as_u64());
                    let nodes = ids
                        .map(|id| u32::try_from(id.expect("an id")).expect("an id"))
                        .collect();
                    let dev = Dev {
                        child,
                        nodes,
                        stopped: false,
                    };
                    // A taken port of S3 or Redis only turns that front end off.
                    if !is_new || !(told["s3"].is_null() || told["redis"].is_null()) {
                        return dev;
                    }
                    dev.stop();
                    std::fs::remove_dir_all(self.path(folder)).expect("it exists");
                }
                Some("ADDRESS_IN_USE") => assert!(!child.wait().expect("it ends").success()),
                _ => panic!("{line}"),
            }
        }
        panic!("every port that was free was taken before it could be used");
    }

    /// Runs `dunlin status` until its output contains `part`. Returns the whole output.
    pub(crate) fn await_line(&self, part: &str) -> String {
        let mut last = None;
        // Each attempt may take a second, if a node does not answer.
        for _ in 0..LOOKS / 10 {
            let ran = self.dunlin("status");
            if ran.text().contains(part) {
                return format!("{}{}", ran.text(), ran.err);
            }
            last = Some(ran);
        }
        let last = last.expect("asked");
        panic!(
            "the status never said `{part}`: {}{}",
            last.text(),
            last.err
        );
    }

    /// Runs `dunlin status --json` until `wanted` accepts the members. Returns them.
    pub(crate) fn await_status(&self, wanted: impl Fn(&[Value]) -> bool) -> Vec<Value> {
        let mut last = None;
        for _ in 0..LOOKS {
            let ran = self.dunlin("status --json");
            // The members are printed even if some nodes are not ready.
            if matches!(ran.code, Some(0 | 5)) && ran.json()["members"].is_array() {
                let members = ran.json()["members"].as_array().expect("members").clone();
                if wanted(&members) {
                    return members;
                }
                last = Some(members);
            }
        }
        panic!("the status never came to be what it should: {last:?}");
    }
}

impl Dev {
    /// Kills a node, given by its index. Returns when the process is gone and its port free.
    pub(crate) fn kill(&self, node: usize) {
        kill_process(pid(self.nodes[node]), Signal::KILL).expect("it ran");
        while test_kill_process(pid(self.nodes[node])).is_ok() {
            std::thread::yield_now();
        }
    }

    /// Suspends a node, given by its index.
    pub(crate) fn pause(&self, node: usize) {
        kill_process(pid(self.nodes[node]), Signal::STOP).expect("it ran");
    }

    /// Resumes a suspended node.
    pub(crate) fn resume(&self, node: usize) {
        kill_process(pid(self.nodes[node]), Signal::CONT).expect("it ran");
    }

    /// Sends SIGHUP to a node, given by its index.
    pub(crate) fn hang_up(&self, node: usize) {
        kill_process(pid(self.nodes[node]), Signal::HUP).expect("it ran");
    }

    /// Stops the cluster in order.
    pub(crate) fn stop(mut self) {
        self.stopped = true;
        kill_process(pid(self.child.id()), Signal::TERM).expect("it ran");
        let status = self.child.wait().expect("it ends");
        let mut told = String::new();
        self.child
            .stderr
            .take()
            .expect("piped")
            .read_to_string(&mut told)
            .expect("readable");
        assert!(
            status.success() && !told.contains("killing"),
            "{status}: {told}"
        );
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if !self.stopped && kill_process(pid(self.child.id()), Signal::TERM).is_ok() {
            // The test has already failed. This only ensures that no process is left.
            let _ = self.child.wait();
        }
    }
}

pub(crate) fn pid(id: u32) -> Pid {
    Pid::from_raw(i32::try_from(id).expect("an id")).expect("not zero")
}

/// Returns arbitrary bytes, the same for each seed.
pub(crate) fn bytes(len: usize, seed: u64) -> Vec<u8> {
    let mut state = seed;
    let mut next = || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    };
    (0..len).map(|_| next()).collect()
}
