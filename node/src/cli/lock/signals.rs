//! `Signals`: the signals that `dunlin lock` receives.

use std::future::poll_fn;
use std::task::Poll;

use rustix::process::{Pid, Signal, getpid};
use tokio::signal::unix::{self, SignalKind};

use crate::cli::failure::Failure;

/// Signals that ask a program to end.
const ENDING: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];
/// The others that are passed on, the one that says that a child has ended, and that of Ctrl-Z,
/// which would stop the renewals.
const OTHERS: [Signal; 4] = [Signal::USR1, Signal::USR2, Signal::CHILD, Signal::TSTP];

pub(super) struct Signals(Vec<(Signal, unix::Signal)>);

/// Whether a signal asks a program to end.
pub(super) fn is_ending(signal: Signal) -> bool {
    ENDING.contains(&signal)
}

impl Signals {
    pub(super) fn listen() -> Result<Self, Failure> {
        let listen = |signal: Signal| {
            let stream = unix::signal(SignalKind::from_raw(signal.as_raw()));
            stream.map(|stream| (signal, stream))
        };
        // Under `nohup`, the command must inherit that SIGHUP is ignored. Likewise for SIGTSTP.
        let is_heeded = |signal: &Signal| {
            ![Signal::HUP, Signal::TSTP].contains(signal) || !is_ignored(getpid(), *signal)
        };
        let all = ENDING.into_iter().chain(OTHERS).filter(is_heeded);
        let streams = all.map(listen).collect::<Result<_, _>>();
        let cannot = |error| Failure::local(format!("cannot handle signals: {error}"));
        streams.map(Self).map_err(cannot)
    }

    /// Waits for a signal. This is cancel-safe.
    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            let mut all = self.0.iter_mut();
            all.find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal))
                .map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Waits for a signal that asks this program to end.
    pub(super) async fn ending(&mut self) -> Signal {
        loop {
            let signal = self.next().await;
            if is_ending(signal) {
                return signal;
            }
        }
    }
}

/// Whether a process ignores a signal.
pub(super) fn is_ignored(process: Pid, signal: Signal) -> bool {
    let path = format!("/proc/{}/status", process.as_raw_nonzero());
    let status = std::fs::read_to_string(path).unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal.as_raw() - 1) & 1 == 1)
}
