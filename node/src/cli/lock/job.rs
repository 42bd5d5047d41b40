//! `Job`: the command of `dunlin lock`, with all the processes that it starts.
//!
//! This process adopts their orphans, so they all stay its descendants and can be found in /proc,
//! also those that leave their process group or session.

use std::ffi::OsString;
use std::fs;
use std::io::{ErrorKind, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use dunlin_client::Stamp;
use rustix::process::{
    Pid, Signal, WaitOptions, getpid, kill_process, kill_process_group, set_child_subreaper, wait,
};
use tokio::time::{Instant, sleep_until};

use super::signals::{is_ending, is_ignored};

/// The variable in which the command finds the fencing token.
const TOKEN: &str = "DUNLIN_LOCK_TOKEN";
/// How often processes that were told to end are looked for.
const LOOK_AGAIN: Duration = Duration::from_millis(20);
/// How long to wait for killed processes. One that hangs in the kernel runs none of its code.
const LAST_WAIT: Duration = Duration::from_secs(1);
/// Kills the process or group that its first line names, if its input ends without a second one.
const GUARD: &str = r#"read job || exit; read left || kill -s KILL -- "$job""#;

/// A command that runs.
pub(super) struct Job {
    command: Pid,
    /// Whether it has a process group of its own. At a terminal it stays in this one, or it could
    /// not read the terminal.
    has_group: bool,
    end: Option<End>,
    /// A shell that kills the command if this process is killed. `None` on a system without one.
    guard: Option<Child>,
}

/// How a command has ended.
#[derive(Clone, Copy)]
pub(super) struct End {
    pub(super) code: u8,
    pub(super) is_by_signal: bool,
}

/// Why a command did not start, with the exit code that shells have for that.
pub(super) struct Refusal {
    pub(super) code: u8,
    pub(super) message: String,
}

/// What /proc says about a process.
struct Process {
    id: Pid,
    parent: i32,
    group: i32,
    /// The foreground process group of its terminal, or -1 without a terminal.
    foreground: i32,
    is_alive: bool,
}

/// Returns the exit code that shells have for a program which a signal has ended.
pub(super) fn code_of(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}

impl Job {
    /// Starts the first of `words` with the others as its arguments.
    pub(super) fn start(words: &[OsString], token: Stamp) -> Result<Self, Refusal> {
        if let Err(error) = set_child_subreaper(Some(getpid())) {
            tracing::debug!(%error, "the orphans of the command cannot be adopted");
        }
        let guard = Command::new("/bin/sh")
            .args(["-c", GUARD])
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let has_group = !is_in_foreground();
        let program = words.first().cloned().unwrap_or_default();
        let mut command = Command::new(&program);
        command.args(words.iter().skip(1));
        command.env(TOKEN, token.to_string());
        if has_group {
            command.process_group(0);
        }
        let child = command.spawn().map_err(|error| Refusal {
            code: match error.kind() {
                ErrorKind::NotFound => 127,
                _ => 126,
            },
            message: format!("cannot run `{}`: {error}", program.display()),
        })?;
        let mut job = Self {
            command: Pid::from_child(&child),
            has_group,
            end: None,
            guard: guard.ok(),
        };
        let sign = if has_group { "-" } else { "" };
        job.tell_guard(&format!("{sign}{}\n", child.id()));
        Ok(job)
    }

    fn tell_guard(&mut self, line: &str) {
        if let Some(input) = self.guard.as_mut().and_then(|guard| guard.stdin.as_mut())
            && let Err(error) = input.write_all(line.as_bytes())
        {
            tracing::debug!(%error, "the guard of the command has ended");
        }
    }

    /// Collects the children that have ended. Returns the end of the command, once it has one.
    pub(super) fn reap(&mut self) -> Option<End> {
        while let Ok(Some((child, status))) = wait(WaitOptions::NOHANG) {
            if child == self.command {
                let signal = status.terminating_signal();
                let code = status.exit_status().and_then(|it| u8::try_from(it).ok());
                self.end = Some(End {
                    code: signal.map(code_of).or(code).unwrap_or(u8::MAX),
                    is_by_signal: signal.is_some(),
                });
            }
        }
        self.end
    }

    /// Passes on a signal that this process has got. One that asks to end goes to the children of
    /// the command, too, as it does at a terminal.
    pub(super) fn forward(&self, signal: Signal) {
        let is_typed = [Signal::INT, Signal::QUIT].contains(&signal);
        if is_ending(signal) {
            if is_typed && !self.has_group && is_in_foreground() {
                // The terminal has sent it to its foreground group already.
                for process in self.processes() {
                    if process.group != process.foreground {
                        // It may have just ended.
                        let _ = kill_process(process.id, signal);
                    }
                }
            } else {
                self.signal_all(signal);
            }
            // A stopped process handles no signal.
            self.signal_all(Signal::CONT);
        } else if signal == Signal::TSTP {
            // In this process group, Ctrl-Z has stopped them, and no shell would continue them.
            if !self.has_group {
                self.signal_all(Signal::CONT);
            }
        } else if self.end.is_none() {
            // It may have just ended.
            let _ = kill_process(self.command, signal);
        }
    }

    /// Prepares to wait for the processes that the command has left behind after `signal`.
    pub(super) fn wind_down(&mut self, signal: Signal) {
        if !self.has_group {
            // The guard knows only the id of the command, which is free for another process now.
            self.leave();
        }
        // A script starts its background processes with SIGINT and SIGQUIT ignored.
        for process in self.processes() {
            if is_ignored(process.id, signal) {
                // It may have just ended.
                let _ = kill_process(process.id, Signal::TERM);
            }
        }
    }

    /// Returns the ids of the processes that have not ended.
    pub(super) fn living(&self) -> Vec<Pid> {
        self.processes().iter().map(|it| it.id).collect()
    }

    /// Asks all processes to end, and kills those that are left at `kill_at`. Those of another user
    /// may survive that.
    pub(super) async fn stop(&mut self, kill_at: Instant) {
        if Instant::now() < kill_at {
            self.forward(Signal::TERM);
        }
        while Instant::now() < kill_at && !self.processes().is_empty() {
            sleep_until(kill_at.min(Instant::now() + LOOK_AGAIN)).await;
        }
        // A process may start another one between a look and the signal.
        let end = Instant::now() + LAST_WAIT;
        while self.signal_all(Signal::KILL) && Instant::now() < end {
            sleep_until(Instant::now() + LOOK_AGAIN / 4).await;
        }
        self.reap();
    }

    /// Lets what is still running go on after this process.
    pub(super) fn leave(&mut self) {
        self.tell_guard("\n");
        if let Some(mut guard) = self.guard.take() {
            // It may be collected already.
            let _ = guard.wait();
        }
    }

    /// Sends a signal to each process once. Returns whether there were any.
    fn signal_all(&self, signal: Signal) -> bool {
        let processes = self.processes();
        // The id of a command that is not collected yet cannot be another one's. A signal to its
        // group also reaches a child that is just being started.
        let group = (self.has_group && self.end.is_none()).then_some(self.command);
        let others = processes
            .iter()
            .filter(|it| Pid::from_raw(it.group) != group);
        let groups = group.into_iter().map(|id| kill_process_group(id, signal));
        for error in groups
            .chain(others.map(|process| kill_process(process.id, signal)))
            .filter_map(Result::err)
        {
            tracing::debug!(%error, "a process of the command takes no signal");
        }
        !processes.is_empty()
    }

    /// Returns the living descendants of this process, without the guard.
    fn processes(&self) -> Vec<Process> {
        let folders = fs::read_dir("/proc").into_iter().flatten().flatten();
        let ids = folders.filter_map(|folder| folder.file_name().to_str()?.parse().ok());
        let guard = self.guard.as_ref().map(Pid::from_child);
        let mut others: Vec<_> = ids
            .filter_map(|id| Process::read(Pid::from_raw(id)?))
            .filter(|process| Some(process.id) != guard)
            .collect();
        let (mut found, mut parents) = (Vec::new(), vec![getpid()]);
        while let Some(parent) = parents.pop() {
            for child in others.extract_if(.., |it| Pid::from_raw(it.parent) == Some(parent)) {
                parents.push(child.id);
                found.extend(child.is_alive.then_some(child));
            }
        }
        found
    }
}

impl Process {
    /// Returns `None` if the process has gone.
    fn read(id: Pid) -> Option<Self> {
        let stat = fs::read(format!("/proc/{}/stat", id.as_raw_nonzero())).ok()?;
        // The name before these fields may have any bytes.
        let stat = String::from_utf8_lossy(&stat);
        let fields: Vec<_> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let number = |at: usize| fields.get(at)?.parse::<i32>().ok();
        Some(Self {
            id,
            parent: number(1)?,
            group: number(2)?,
            foreground: number(5)?,
            // A process whose first thread has ended looks like a zombie.
            is_alive: *fields.first()? != "Z" || number(17)? > 1,
        })
    }
}

/// Whether this process may read its terminal.
fn is_in_foreground() -> bool {
    Process::read(getpid()).is_some_and(|own| own.foreground == own.group)
}
