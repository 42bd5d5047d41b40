//! `Job`: the command of `dunlin lock` or `dunlin chaos run`, with all its processes.
//!
//! The command stays in this process group, so a terminal or a supervisor reaches it directly.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use nix::libc::{SIGCONT, SIGHUP, SIGKILL, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU};
use rustix::process::{
    Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, waitpid,
};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::unix::pipe::Receiver;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::processes::{Mask, Process, descendants, ignores, is_in_foreground};
use super::reaper::{self, CANNOT_RUN, Variable};
use super::signals::{Received, Signals, is_ending};

/// How often processes that were told to end are looked for.
const LOOK_AGAIN: Duration = Duration::from_millis(20);
/// How often the terminal is checked, and how long leftover processes are left alone.
const POLL: Duration = Duration::from_millis(200);
/// How long to wait for killed processes. One that hangs in the kernel runs none of its code.
const LAST_WAIT: Duration = Duration::from_secs(1);
/// A command that outlives a SIGHUP by this long, and then succeeds, has treated it as a reload.
const RELOAD_TIME: Duration = Duration::from_secs(1);

/// A command that runs.
pub(crate) struct Job {
    /// `None` once it has ended.
    reaper: Option<Pid>,
    reports: Lines<BufReader<Receiver>>,
    /// Whether this process has no other children, and so can take over from a killed reaper.
    is_heir: bool,
    /// `None` unless it runs.
    command: Option<Pid>,
    interruption: Option<Interruption>,
    /// Whether job control may have stopped the command.
    is_suspended: bool,
}

/// The last signal that asked the command to end.
struct Interruption {
    signal: i32,
    /// The processes that have received it.
    reached: Vec<Pid>,
    /// When it arrived, if all such signals so far were SIGHUP.
    hangup_at: Option<Instant>,
}

/// How a command has ended.
#[derive(Clone, Copy)]
pub(crate) enum End {
    Code(u8),
    Signal(i32),
    /// The reaper has ended before it reported the command's start.
    Unknown,
}

impl End {
    fn of(status: ExitStatus) -> Self {
        let code = status.code().and_then(|it| u8::try_from(it).ok());
        status
            .signal()
            .map_or(Self::Code(code.unwrap_or(u8::MAX)), Self::Signal)
    }

    /// Returns the exit code that a shell would report.
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::Code(code) => code,
            Self::Signal(signal) => u8::try_from(128 + signal).unwrap_or(u8::MAX),
            Self::Unknown => CANNOT_RUN,
        }
    }
}

impl Job {
    /// Starts the first of `words` with the others as its arguments, and these signals blocked.
    /// Any pipes in `output` replace its stdout and stderr.
    pub(crate) fn start(
        words: &[OsString],
        variables: &[Variable],
        blocked: Mask,
        output: [Option<io::PipeWriter>; 2],
    ) -> io::Result<Self> {
        let is_heir = !getpid().is_init()
            && descendants(getpid()).is_empty()
            && set_child_subreaper(Some(getpid())).is_ok();
        let (reaper, reports) = reaper::start(words, variables, blocked, output)?;
        Ok(Self {
            reaper: Some(reaper),
            reports: BufReader::new(Receiver::from_owned_fd(reports.into())?).lines(),
            is_heir,
            command: None,
            interruption: None,
            is_suspended: false,
        })
    }

    /// Forwards signals until the command ends. After an interruption, also waits for the processes
    /// that it leaves behind: a shell does not end its children, and they need the lock, too.
    pub(super) async fn run(&mut self, signals: &mut Signals) -> End {
        self.command = self.report().await.and_then(Pid::from_raw);
        if self.command.is_none() {
            return End::Unknown;
        }
        signals.start_witness();
        let status = loop {
            tokio::select! {
                biased;
                // Without a report the reaper was killed, and the command with it.
                status = self.report() => break ExitStatus::from_raw(status.unwrap_or(SIGKILL)),
                received = signals.next() => received.into_iter().for_each(|it| self.forward(it)),
                () = sleep(POLL), if self.is_suspended => self.resume_in_foreground(),
            }
        };
        self.interruption.take_if(|it| {
            status.success() && it.hangup_at.is_some_and(|at| at.elapsed() >= RELOAD_TIME)
        });
        // A broadcast may have ended the command before this process has handled it. The pause also
        // lets the command's loggers finish.
        tokio::select! {
            biased;
            _ = self.report() => {}
            received = timeout(POLL, signals.next()) => {
                received.into_iter().flatten().for_each(|it| self.forward(it));
            }
        }
        self.command = None;
        if self.reaper.is_some() && self.interruption.is_some() {
            self.interrupt_orphans();
            while self.reaper.is_some() {
                tokio::select! {
                    biased;
                    _ = self.report() => {}
                    received = signals.next() => received.into_iter().for_each(|it| self.forward(it)),
                }
            }
        }
        End::of(status)
    }

    /// Waits until the command ends, and forwards no signals. This is cancel-safe.
    pub(crate) async fn wait(&mut self) -> End {
        if self.command.is_none() {
            self.command = self.report().await.and_then(Pid::from_raw);
        }
        match self.command {
            Some(_) => End::of(ExitStatus::from_raw(self.report().await.unwrap_or(SIGKILL))),
            None => End::Unknown,
        }
    }

    /// Waits for the reaper's next report. Returns `None` once it has ended. This is cancel-safe.
    async fn report(&mut self) -> Option<i32> {
        self.reaper?;
        let line = self.reports.next_line().await.ok().flatten();
        if line.is_none() {
            self.leave();
        }
        line?.parse().ok()
    }

    /// Sends a signal to the processes that would have received it without the lock, and have not.
    fn forward(
        &mut self,
        Received {
            signal,
            is_broadcast,
        }: Received,
    ) {
        let own_group = Process::read(getpid()).map(|it| it.group);
        // As under `nohup`. A command may also ignore a signal only while it handles it.
        let is_ignored =
            ignores(getpid(), signal) && self.command.is_none_or(|it| ignores(it, signal));
        let ends = is_ending(signal) && !is_ignored;
        let mut reached = Vec::new();
        for process in self.processes() {
            let has_it = is_broadcast && Some(process.group) == own_group;
            let is_meant = match self.command {
                // A command such as `timeout` makes a group of its own.
                Some(id) => {
                    process.id == id || is_broadcast && Pid::from_raw(process.group) == Some(id)
                }
                None => ends,
            };
            if is_meant && !has_it {
                send(&process, signal);
            }
            if is_meant || has_it {
                reached.push(process.id);
                if ends {
                    resume(&process);
                }
            }
        }
        if ends {
            let earlier = self.interruption.as_ref();
            let is_hangup = signal == SIGHUP && earlier.is_none_or(|it| it.hangup_at.is_some());
            self.interruption = Some(Interruption {
                signal,
                reached,
                hangup_at: is_hangup.then(Instant::now),
            });
        }
        self.is_suspended |= is_broadcast && [SIGTSTP, SIGTTIN, SIGTTOU].contains(&signal);
    }

    /// Continues the command after Ctrl-Z or `fg`. This process keeps running to renew the lease,
    /// so the shell does not know that anything has stopped.
    fn resume_in_foreground(&mut self) {
        if is_in_foreground() {
            self.is_suspended = false;
            self.processes().iter().for_each(resume);
        }
    }

    /// Passes the interruption on to the processes that the command has left behind.
    fn interrupt_orphans(&self) {
        let Some(Interruption {
            signal, reached, ..
        }) = &self.interruption
        else {
            return;
        };
        for process in self.processes() {
            // A script starts its background processes with SIGINT and SIGQUIT ignored.
            if ignores(process.id, *signal) {
                send(&process, SIGTERM);
            } else if !reached.contains(&process.id) {
                send(&process, *signal);
            }
            resume(&process);
        }
    }

    /// Returns the ids of the processes that have not ended.
    pub(super) fn living(&self) -> Vec<Pid> {
        self.processes().iter().map(|it| it.id).collect()
    }

    /// Asks all processes to end, and kills those that are left at `kill_at`. Those of another user
    /// may survive that.
    pub(crate) async fn stop(&self, kill_at: Instant) {
        if Instant::now() < kill_at {
            self.signal_all(SIGTERM);
        }
        while Instant::now() < kill_at && !self.processes().is_empty() {
            sleep_until(kill_at.min(Instant::now() + LOOK_AGAIN)).await;
        }
        // A process may start another one between a look and the signal.
        let end = Instant::now() + LAST_WAIT;
        while self.signal_all(SIGKILL) && Instant::now() < end {
            sleep(LOOK_AGAIN / 4).await;
        }
    }

    /// Ends the reaper, so that what is still running outlives this process.
    pub(crate) fn leave(&mut self) {
        // The id of a reaper that was collected already may be another process's.
        if let Some(reaper) = self.reaper.take()
            && let Ok(None) = waitpid(Some(reaper), WaitOptions::NOHANG)
        {
            // It may have just ended.
            let _ = kill_process(reaper, Signal::KILL);
            let _ = waitpid(Some(reaper), WaitOptions::empty());
        }
    }

    /// Sends a signal to each process once. Returns whether there were any.
    fn signal_all(&self, signal: i32) -> bool {
        let processes = self.processes();
        for process in &processes {
            send(process, signal);
            resume(process);
        }
        !processes.is_empty()
    }

    fn processes(&self) -> Vec<Process> {
        let root = self.reaper.or(self.is_heir.then(getpid));
        root.map(descendants).unwrap_or_default()
    }
}

/// Continues a stopped process, which would handle no signal.
fn resume(process: &Process) {
    if process.is_stopped {
        send(process, SIGCONT);
    }
}

fn send(process: &Process, signal: i32) {
    let sent = match Signal::from_named_raw(signal) {
        Some(signal) => kill_process(process.id, signal).map_err(io::Error::from),
        // No safe function sends a real-time signal.
        None => {
            let kill = format!("kill -{signal} {}", process.id.as_raw_nonzero());
            Command::new("/bin/sh")
                .args(["-c", &kill])
                .stderr(Stdio::null())
                .spawn()
                .map(drop)
        }
    };
    if let Err(error) = sent {
        tracing::debug!(%error, "a process of the command takes no signal");
    }
}
