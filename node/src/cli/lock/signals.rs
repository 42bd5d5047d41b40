//! `Signals`: the signals that `dunlin lock` receives.
//!
//! They are blocked and read from a signalfd. Handlers would keep the command from inheriting that
//! a signal is ignored, as under `nohup`.

use std::io;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::libc::{
    SIGCHLD, SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGUSR1,
    SIGUSR2, SIGWINCH,
};
use nix::sys::signal::{SigSet, Signal, raise};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::process::{Pid, WaitOptions, getpid, wait};
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, sleep_until};

use super::processes::{Mask, ignores};
use crate::cli::failure::Failure;

/// Signals that do not end the wait for the lock.
const HARMLESS: [i32; 8] = [
    SIGCONT, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGUSR1, SIGUSR2, SIGWINCH,
];
/// How long a sender such as systemd or `timeout` may take from this process to the others.
const BROADCAST_TIME: Duration = Duration::from_millis(40);

pub(super) struct Signals {
    source: AsyncFd<SignalFd>,
    /// The signals that were blocked when this process started.
    pub(super) inherited: Mask,
    /// An idle process beside the command with all signals blocked. A signal does not say whether
    /// it went to a whole group, but if it did, it is pending there.
    witness: Option<Child>,
    queued: Vec<i32>,
    due: Instant,
}

/// A signal that this process has received.
#[derive(Clone, Copy)]
pub(super) struct Received {
    pub(super) signal: i32,
    /// Whether the whole process group has received it.
    pub(super) is_broadcast: bool,
}

/// Whether a signal asks a program to end.
pub(super) fn is_ending(signal: i32) -> bool {
    [SIGHUP, SIGINT, SIGQUIT, SIGTERM].contains(&signal)
}

/// Ends this process by a signal, as a shell expects of a command that did not handle Ctrl-C.
/// Returns if the signal is ignored, or is no plain request to end: `SIGQUIT` would dump core.
pub(super) fn reraise(signal: i32) {
    if [SIGHUP, SIGINT, SIGTERM].contains(&signal)
        && let Ok(signal) = Signal::try_from(signal)
    {
        // After an error, the exit code still names the signal.
        let _ = raise(signal).and_then(|()| SigSet::from(signal).thread_unblock());
    }
}

impl Signals {
    /// Blocks all signals. Call this before any other thread is started.
    pub(super) fn listen() -> Result<Self, Failure> {
        let inherited = Mask::read(getpid(), "SigBlk:");
        let open = || -> io::Result<_> {
            SigSet::all().thread_block()?;
            let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
            #[allow(
                deprecated,
                reason = "its successor is unsafe, and a `SignalFd` owns its file"
            )]
            AsyncFd::new(SignalFd::with_flags(&SigSet::all(), flags)?)
        };
        Ok(Self {
            source: open().map_err(|it| Failure::local(format!("cannot handle signals: {it}")))?,
            inherited,
            witness: None,
            queued: Vec::new(),
            due: Instant::now(),
        })
    }

    /// Starts a witness without pending signals. If that fails, no signal counts as a broadcast.
    pub(super) fn start_witness(&mut self) {
        // It must be another program, or `kill $(pidof dunlin)` would look like a broadcast.
        let mut cat = Command::new("/bin/cat");
        cat.stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        // The previous one ends with its input.
        self.witness = cat.spawn().ok();
    }

    pub(super) fn stop_witness(&mut self) {
        if let Some(mut witness) = self.witness.take()
            && let Ok(None) = witness.try_wait()
        {
            // It may have just ended.
            let _ = (witness.kill(), witness.wait());
        }
    }

    /// Waits for signals. This is cancel-safe.
    pub(super) async fn next(&mut self) -> Vec<Received> {
        self.await_any().await;
        sleep_until(self.due).await;
        self.drain();
        let pending = |it: &Child| Mask::read(Pid::from_child(it), "ShdPnd:");
        let pending = self.witness.as_ref().map(pending).unwrap_or_default();
        if pending != Mask::default() {
            self.start_witness();
        }
        let received = |signal| Received {
            signal,
            is_broadcast: pending.has(signal),
        };
        self.queued.drain(..).map(received).collect()
    }

    /// Waits for a signal that ends the wait for the lock.
    pub(super) async fn ending(&mut self) -> i32 {
        loop {
            self.await_any().await;
            let ends = |it: &i32| !HARMLESS.contains(it) && !ignores(getpid(), *it);
            if let Some(signal) = self.queued.drain(..).find(ends) {
                return signal;
            }
        }
    }

    async fn await_any(&mut self) {
        while self.queued.is_empty() {
            match self.source.readable().await {
                Ok(mut ready) => ready.clear_ready(),
                // The runtime shuts down.
                Err(_) => std::future::pending().await,
            }
            self.drain();
            self.due = Instant::now() + BROADCAST_TIME;
        }
    }

    fn drain(&mut self) {
        while let Ok(Some(info)) = self.source.get_ref().read_signal() {
            match info.ssi_signo.cast_signed() {
                // Nobody else can collect inherited children, or the orphans of a container.
                SIGCHLD => while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {},
                // Such as the SIGPIPE of a closed stderr.
                _ if info.ssi_pid == std::process::id() => {}
                signal => self.queued.push(signal),
            }
        }
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        self.stop_witness();
    }
}
