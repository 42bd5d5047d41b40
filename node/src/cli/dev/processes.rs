//! `Processes`: the node processes of a dev cluster.

use std::fs::OpenOptions;
use std::io::{Read, Seek, SeekFrom};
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
    ids: Vec<u32>,
    kills: Vec<tokio::sync::oneshot::Sender<()>>,
}

#[derive(Debug)]
struct Ended {
    node: u64,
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
        let program = std::env::current_exe()
            .map_err(|e| Failure::local(format!("cannot find this binary: {e}")))?;
        let mut processes = Self {
            running: JoinSet::new(),
            ids: Vec::new(),
            kills: Vec::new(),
        };
        for (at, node) in layout.nodes.iter().enumerate() {
            // This is in no file, so that it ends with the run.
            let exposure = (dev.is_exposed && at < layout.founders).then_some("--expose");
            let (child, log_start) = spawn(&program, node, dev.log_format, exposure)?;
            // The id is available because nobody has waited for the process yet.
            let pid = child.id().unwrap_or_default();
            processes.ids.push(pid);
            let (kill, killed) = tokio::sync::oneshot::channel();
            processes.kills.push(kill);
            let restart = format!(
                "dunlin serve --config {} --pid-file {}{}",
                node.config.display(),
                node.pid.display(),
                exposure.map(|it| format!(" {it}")).unwrap_or_default()
            );
            let (node, log, pid_file) = (node.id, node.log.clone(), node.pid.clone());
            processes.running.spawn(boxed(async move {
                let status = wait(child, killed).await;
                Ended {
                    node,
                    pid,
                    status,
                    log,
                    log_start,
                    pid_file,
                    restart,
                }
            }));
        }
        Ok(processes)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = u32> + '_ {
        self.ids.iter().copied()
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
            let Ended {
                node, log, restart, ..
            } = &ended;
            if ended.has_left() {
                say(&format!("node n{node} has left the cluster"));
                continue;
            }
            say(&format!(
                "node n{node} has ended ({}); its log is {}",
                describe_exit(&ended.status),
                log.display()
            ));
            say(&format!("start it again with: {restart}"));
        }
        std::future::pending().await
    }

    /// Stops all nodes in order, and kills those that take too long.
    pub(super) async fn stop(&mut self) {
        for pid in self.ids() {
            terminate(pid);
        }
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
        for kill in self.kills.drain(..) {
            // Without a receiver, the node has ended already.
            let _ = kill.send(());
        }
        while self.next().await.is_some() {}
    }

    async fn next(&mut self) -> Option<Ended> {
        let ended = match self.running.join_next().await? {
            Ok(ended) => ended,
            Err(join) => std::panic::resume_unwind(join.into_panic()),
        };
        self.ids.retain(|pid| *pid != ended.pid);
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
    /// Whether the process has ended because its last node is no member any more. Another node of
    /// it may have left before a crash.
    fn has_left(&self) -> bool {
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
    program: &std::path::Path,
    node: &Node,
    format: LogFormat,
    exposure: Option<&str>,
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
    let child = Command::new(program)
        .args(["serve", "--stop-with-stdin", "--config"])
        .arg(&node.config)
        .arg("--pid-file")
        .arg(&node.pid)
        .args(exposure)
        // A node that has joined has a configuration of its own.
        .args((format == LogFormat::Json).then_some("--log-format=json"))
        // This process holds the pipe open. Nodes stop when it closes, however this process ends.
        .stdin(Stdio::piped())
        .stdout(cloned)
        .stderr(log)
        // Ctrl-C on the terminal must reach only this process, which then stops the nodes in order.
        .process_group(0)
        .spawn()
        .map_err(|e| Failure::local(format!("cannot start node n{}: {e}", node.id)))?;
    Ok((child, log_start))
}

async fn wait(
    mut child: Child,
    killed: tokio::sync::oneshot::Receiver<()>,
) -> std::io::Result<ExitStatus> {
    // `Child::wait` would close stdin, which stops the node.
    let _stdin = child.stdin.take();
    tokio::select! {
        biased;
        status = child.wait() => return status,
        Ok(()) = killed => {}
    }
    child.kill().await?;
    child.wait().await
}

fn terminate(pid: u32) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw)
        && let Err(error) = kill_process(pid, Signal::TERM)
    {
        tracing::debug!(%error, "a node has ended by itself");
    }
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
