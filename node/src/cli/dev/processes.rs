//! `Processes`: the node processes of a dev cluster.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::OpenOptions;
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use dunlin_client::boxed;
use dunlin_node::config::LogFormat;
use dunlin_protocol::Status;
use dunlin_protocol::phrase::{LEFT_CLUSTER, REMOVED};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

use super::layout::{Layout, Node, cannot};
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Dev;
use crate::cli::terminal::output::{counted, say};

/// How long the nodes may take to stop in order.
const GRACE: Duration = Duration::from_secs(10);
/// How much of a node's log is shown if the node cannot start.
const TAIL_BYTES: u64 = 1_500;

/// The running node processes.
#[derive(Debug)]
pub(super) struct Processes {
    running: JoinSet<Ended>,
    /// The process id of each running node.
    ids: BTreeMap<u64, u32>,
    pub(super) launcher: Launcher,
    dev: Dev,
    founders: u64,
    /// With `--chaos`, the control socket of each node, until the supervisor takes it.
    pub(super) controls: BTreeMap<u64, UnixStream>,
}

/// What starts a node.
#[derive(Debug, serde::Deserialize)]
pub(super) struct Launcher {
    program: PathBuf,
    /// Replaces the inherited variables.
    environment: Option<Vec<(Vec<u8>, Vec<u8>)>>,
}

#[derive(Debug)]
pub(super) struct Ended {
    pub(super) node: u64,
    pid: u32,
    status: std::io::Result<ExitStatus>,
    log: PathBuf,
    /// Offset in the log at which this run began.
    log_start: u64,
    pid_file: PathBuf,
    restart: String,
}

impl Processes {
    pub(super) fn start(layout: &Layout, dev: &Dev) -> Result<Self, Failure> {
        let mut processes = Self {
            running: JoinSet::new(),
            ids: BTreeMap::new(),
            launcher: Launcher {
                environment: None,
                program: std::env::current_exe()
                    .map_err(|e| Failure::local(format!("cannot find this binary: {e}")))?,
            },
            dev: dev.clone(),
            founders: layout.founders as u64,
            controls: BTreeMap::new(),
        };
        for node in &layout.nodes {
            let rules = dev.has_chaos.then(|| super::chaos::first_rules(node.id));
            processes.launch(node, rules.as_deref())?;
        }
        Ok(processes)
    }

    /// Starts a node. With `rules`, it can fail on purpose, and begins with these.
    pub(super) fn launch(&mut self, node: &Node, rules: Option<&str>) -> Result<(), Failure> {
        let mut control = None;
        if let Some(rules) = rules {
            let (mut ours, theirs) = UnixStream::pair()?;
            ours.set_nonblocking(true)?;
            ours.write_all(rules.as_bytes())?;
            self.controls.insert(node.id, ours);
            control = Some(theirs.into());
        }
        // This is in no file, so that it ends with the run.
        let exposure = (self.dev.is_exposed && node.id <= self.founders).then_some("--expose");
        let (mut child, log_start) =
            spawn(&self.launcher, node, self.dev.log_format, exposure, control)?;
        // The id is available because nobody has waited for the process yet.
        let pid = child.id().unwrap_or_default();
        self.ids.insert(node.id, pid);
        let restart = match rules {
            Some(_) => "dunlin chaos heal".to_owned(),
            None => format!(
                "dunlin serve --config {} --pid-file {}{}",
                node.config.display(),
                node.pid.display(),
                exposure.map(|it| format!(" {it}")).unwrap_or_default()
            ),
        };
        let (node, log, pid_file) = (node.id, node.log.clone(), node.pid.clone());
        self.running.spawn(boxed(async move {
            // `Child::wait` would close stdin, which stops the node.
            let _stdin = child.stdin.take();
            Ended {
                node,
                pid,
                status: child.wait().await,
                log,
                log_start,
                pid_file,
                restart,
            }
        }));
        Ok(())
    }

    /// Returns the process id of a running node.
    pub(super) fn id(&self, node: u64) -> Option<u32> {
        self.ids.get(&node).copied()
    }

    /// Sends a signal to a node, and returns its process if it runs.
    pub(super) fn signal(&self, node: u64, signal: Signal) -> Option<Pid> {
        let pid = Pid::from_raw(self.id(node)?.try_into().ok()?)?;
        kill_process(pid, signal).ok().map(|()| pid)
    }

    fn signal_all(&self, signal: Signal) {
        for node in self.ids.keys() {
            self.signal(*node, signal);
        }
    }

    /// Waits until a member ends, and returns the reason from its log.
    pub(super) async fn first_exit(&mut self) -> Failure {
        loop {
            match self.next().await {
                None => return Failure::local("no node is running"),
                Some(ended) if ended.has_left() => {}
                Some(ended) => return ended.failure(),
            }
        }
    }

    /// Prints a message for each node that ends. Never returns.
    pub(super) async fn watch(&mut self) {
        while let Some(ended) = self.next().await {
            ended.tell();
        }
        std::future::pending().await
    }

    /// Stops all nodes in order, and kills those that take too long.
    pub(super) async fn stop(&mut self) {
        self.signal_all(Signal::TERM);
        self.signal_all(Signal::CONT);
        if tokio::time::timeout(GRACE, async { while self.next().await.is_some() {} })
            .await
            .is_err()
        {
            say(&format!(
                "killing {} that did not stop within {} s",
                counted(self.ids.len() as u64, "node"),
                GRACE.as_secs()
            ));
            self.kill().await;
        }
    }

    /// Kills all nodes. No acknowledged write is lost.
    pub(super) async fn kill(&mut self) {
        self.signal_all(Signal::KILL);
        while self.next().await.is_some() {}
    }

    /// Waits until a node ends. Returns `None` if none runs. This is cancel-safe.
    pub(super) async fn next(&mut self) -> Option<Ended> {
        let ended = match self.running.join_next().await? {
            Ok(ended) => ended,
            Err(join) => std::panic::resume_unwind(join.into_panic()),
        };
        self.ids.remove(&ended.node);
        // A node that was killed leaves its pid file. A node that was restarted by hand has written
        // its own id, and keeps the file.
        if std::fs::read_to_string(&ended.pid_file)
            .is_ok_and(|text| text.trim() == ended.pid.to_string())
            && let Err(error) = std::fs::remove_file(&ended.pid_file)
        {
            tracing::debug!(%error, "cannot delete the pid file");
        }
        Some(ended)
    }
}

impl Ended {
    /// Prints that the node has ended, and how to start it again.
    pub(super) fn tell(&self) {
        let (node, log, exit) = (self.node, self.log.display(), describe_exit(&self.status));
        if self.has_left() {
            return say(&format!("node n{node} has left the cluster"));
        }
        say(&format!(
            "node n{node} has ended ({exit}); its log is {log}"
        ));
        say(&format!("start it again with: {}", self.restart));
    }

    /// Whether the process has ended because its last node is no member any more. Another node of
    /// it may have left before a crash.
    pub(super) fn has_left(&self) -> bool {
        let tail = tail(&self.log, self.log_start);
        let left = format!("({})", Status::LeftCluster.code());
        let is_in_order = self.status.as_ref().is_ok_and(ExitStatus::success);
        tail.ends_with(&left)
            || is_in_order && [LEFT_CLUSTER, REMOVED].iter().any(|it| tail.contains(it))
    }

    /// Returns why the node has ended, from its log.
    fn failure(&self) -> Failure {
        let tail = tail(&self.log, self.log_start);
        let status = exit_status(&self.status, &tail);
        // The code is printed after the whole message.
        let tail = tail
            .strip_suffix(&format!(" ({})", status.code()))
            .unwrap_or(&tail);
        let (node, exit) = (self.node, describe_exit(&self.status));
        Failure::new(
            status,
            format!("node n{node} cannot start ({exit}):\n{tail}"),
        )
    }
}

/// Starts a node. Also returns the offset in its log at which this run begins.
fn spawn(
    launcher: &Launcher,
    node: &Node,
    format: LogFormat,
    exposure: Option<&str>,
    control: Option<OwnedFd>,
) -> Result<(Child, u64), Failure> {
    let log = OpenOptions::new()
        .create(true)
        .append(true)
        .open(&node.log)
        .map_err(|e| cannot("open", &node.log, &e))?;
    let cloned = log.try_clone().map_err(|e| cannot("open", &node.log, &e))?;
    let log_start = log
        .metadata()
        .map_err(|e| cannot("open", &node.log, &e))?
        .len();
    let mut command = Command::new(&launcher.program);
    if let Some(variables) = &launcher.environment {
        command.env_clear().envs(
            variables
                .iter()
                .map(|it| (OsStr::from_bytes(&it.0), OsStr::from_bytes(&it.1))),
        );
    }
    let child = command
        .arg(if control.is_some() {
            "dev-node"
        } else {
            "serve"
        })
        .args(["--stop-with-stdin", "--config"])
        .arg(&node.config)
        .arg("--pid-file")
        .arg(&node.pid)
        .args(exposure)
        // A node that has joined has a configuration of its own.
        .args((format == LogFormat::Json).then_some("--log-format=json"))
        // This process holds the pipe open. Nodes stop when it closes, however this process ends.
        .stdin(Stdio::piped())
        .stdout(control.unwrap_or(cloned.into()))
        .stderr(log)
        // Ctrl-C on the terminal must reach only this process, which then stops the nodes in order.
        .process_group(0)
        .spawn()
        .map_err(|e| Failure::local(format!("cannot start node n{}: {e}", node.id)))?;
    Ok((child, log_start))
}

fn describe_exit(status: &std::io::Result<ExitStatus>) -> String {
    status
        .as_ref()
        .map_or_else(ToString::to_string, ToString::to_string)
}

/// Returns the status code in the node's own error message, so that scripts see the cause.
fn exit_status(status: &std::io::Result<ExitStatus>, tail: &str) -> Status {
    let last = tail.lines().rev().find(|line| line.starts_with("error: "));
    let code = last
        .and_then(|line| line.rsplit_once('('))
        .map(|(_, code)| code.trim_end_matches(')'));
    let named = Status::ALL
        .iter()
        .copied()
        .find(|status| Some(status.code()) == code);
    match status {
        Ok(status) if status.success() => Status::Local,
        _ => named.unwrap_or(Status::Local),
    }
}

fn tail(log: &std::path::Path, start: u64) -> String {
    let read = || {
        let mut file = std::fs::File::open(log)?;
        let len = file.seek(SeekFrom::End(0))?;
        file.seek(SeekFrom::Start(start.max(len.saturating_sub(TAIL_BYTES))))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        let lines = text.trim_end().split('\n');
        let lines = lines.map(|line| error_of(line).unwrap_or_else(|| line.to_owned()));
        Ok::<_, std::io::Error>(lines.collect::<Vec<_>>().join("\n"))
    };
    read().unwrap_or_else(|e| format!("cannot read its log: {e}"))
}

/// Returns the error with which a node has ended as text, if a line of JSON has it.
fn error_of(line: &str) -> Option<String> {
    let object: Value = serde_json::from_str(line).ok()?;
    object.get("exit_code")?;
    let (message, code) = (object["message"].as_str()?, object["code"].as_str()?);
    Some(format!("error: {message} ({code})"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;

    #[test]
    fn a_crash_is_told_although_another_node_has_left() {
        let log = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(log.path(), LEFT_CLUSTER).expect("written");
        let ended = |status| Ended {
            node: 4,
            pid: 1,
            status: Ok(ExitStatus::from_raw(status)),
            log: log.path().to_owned(),
            log_start: 0,
            pid_file: PathBuf::new(),
            restart: String::new(),
        };
        assert!(ended(0).has_left());
        assert!(!ended(9).has_left());
    }

    #[test]
    fn a_nodes_own_error_is_the_clusters() {
        let failed = Ok(ExitStatus::from_raw(1 << 8));
        let tail = "INFO something\nerror: port 7401 (udp) is taken (ADDRESS_IN_USE)";
        assert_eq!(exit_status(&failed, tail), Status::AddressInUse);
        let json = r#"{"message":"it is taken","code":"ADDRESS_IN_USE","exit_code":1}"#;
        let text = error_of(json).expect("an error");
        assert_eq!(exit_status(&failed, &text), Status::AddressInUse);
        assert_eq!(exit_status(&failed, "thread panicked"), Status::Local);
        assert_eq!(exit_status(&Ok(ExitStatus::from_raw(9)), ""), Status::Local);
    }
}
