//! Processes that behave the same however the tests were started.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

/// `SIGPIPE`, which Rust ignores and resets for children, and the two signals of the C library.
const HARMLESS: u64 = 1 << 12 | 0b11 << 31;

/// Returns a command without stdin, for which no signal is ignored or blocked. Also gives the
/// calling test a [`deadline`](crate::deadline()).
///
/// `nohup` ignores `SIGHUP`, and a script's background job `SIGINT` and `SIGQUIT`. Children inherit
/// that, and a shell cannot even trap such a signal.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    crate::deadline();
    let mut command = Command::new(&program);
    if unusable_signals() & !HARMLESS != 0 {
        command = Command::new("env");
        // In a group of its own, it is still safe from the hangup that `nohup` was to keep away.
        command.process_group(0);
        command.arg("--default-signal").arg(program);
    }
    command.stdin(Stdio::null());
    command
}

/// Returns the mask of the signals that this thread ignores or blocks.
fn unusable_signals() -> u64 {
    let status = std::fs::read_to_string("/proc/thread-self/status").unwrap_or_default();
    let fields = status.lines().filter_map(|line| line.split_once(":\t"));
    fields
        .filter(|(name, _)| ["SigIgn", "SigBlk"].contains(name))
        .filter_map(|(_, mask)| u64::from_str_radix(mask, 16).ok())
        .fold(0, |all, mask| all | mask)
}
