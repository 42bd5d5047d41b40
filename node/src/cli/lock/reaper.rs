//! The reaper: a process between `dunlin lock` and its command, which adopts the command's orphans.
//!
//! So its descendants are exactly the processes of the command, also those in other sessions.
//! `dunlin lock` cannot be the subreaper itself: it may have inherited children, whose orphans look
//! like those of the command. The reaper also kills the command if `dunlin lock` is killed.
//!
//! Safe Rust runs no code between `fork` and `exec`. So this binary executes itself under other
//! names: as the reaper, and as the launcher, which then becomes the command.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind, PipeReader, PipeWriter, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use nix::sys::signal::{self, SigSet};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{
    Pid, Signal, WaitOptions, getpid, getppid, kill_process, set_child_subreaper,
    set_parent_process_death_signal, setsid, wait,
};
use tokio::signal::unix::SignalKind;

use super::processes::{Mask, descendants};
use crate::cli::terminal::output::say;

/// The names lack `dunlin`, so that the reaper survives `pkill -9 dunlin`.
const REAPER: &str = "(lock-reaper)";
const LAUNCHER: &str = "(lock-launcher)";
/// Exit codes of shells for a command that cannot be run, and one that is not found.
pub(super) const CANNOT_RUN: u8 = 126;
const NOT_FOUND: u8 = 127;

/// An environment variable to set or, without a value, to remove.
pub(crate) type Variable = (OsString, Option<OsString>);

/// The arguments of the reaper and the launcher.
struct ChildArgs<'a> {
    parent: Pid,
    /// The pipe to `dunlin lock`. Only the reaper has it.
    reports: RawFd,
    /// The signals that the command finds blocked.
    blocked: Mask,
    words: &'a [OsString],
}

/// Starts a reaper, which starts the command. The pipe brings two lines, the command's process id
/// and its wait status, and ends with the last process.
pub(super) fn start(
    words: &[OsString],
    variables: &[Variable],
    blocked: Mask,
    [stdout, stderr]: [Option<PipeWriter>; 2],
) -> io::Result<(Pid, PipeReader)> {
    let (reader, writer) = io::pipe()?;
    fcntl_setfd(&writer, FdFlags::empty())?;
    let orders = ChildArgs {
        parent: getpid(),
        reports: writer.as_raw_fd(),
        blocked,
        words,
    };
    let mut reaper = orders.command(REAPER);
    reaper.stdout(stdout.map_or_else(Stdio::inherit, Stdio::from));
    reaper.stderr(stderr.map_or_else(Stdio::inherit, Stdio::from));
    for (name, value) in variables {
        match value {
            Some(value) => reaper.env(name, value),
            None => reaper.env_remove(name),
        };
    }
    Ok((Pid::from_child(&reaper.spawn()?), reader))
}

/// Acts as the reaper or the launcher if the arguments say so, and returns the exit code.
pub(crate) fn run_as_child(arguments: &[OsString]) -> Option<u8> {
    let [name, parent, reports, blocked, words @ ..] = arguments else {
        return None;
    };
    let orders = ChildArgs {
        parent: Pid::from_raw(parent.to_str()?.parse().ok().filter(|it| *it > 0)?)?,
        reports: reports.to_str()?.parse().ok()?,
        blocked: Mask(blocked.to_str()?.parse().ok()?),
        words,
    };
    let program = words.first()?.display();
    let ended = match name.to_str()? {
        REAPER => orders.reap(),
        LAUNCHER => orders.launch(),
        _ => return None,
    };
    let Err(error) = ended else { return Some(0) };
    say(&format!("error: cannot run `{program}`: {error}"));
    Some(match error.kind() {
        ErrorKind::NotFound => NOT_FOUND,
        _ => CANNOT_RUN,
    })
}

impl ChildArgs<'_> {
    fn command(&self, name: &str) -> Command {
        // This path still works after an upgrade has replaced the binary.
        let mut command = Command::new("/proc/self/exe");
        command
            .arg0(name)
            .arg(self.parent.as_raw_nonzero().to_string());
        command.args([self.reports.to_string(), self.blocked.0.to_string()]);
        command.args(self.words);
        command
    }

    fn reap(&self) -> io::Result<()> {
        SigSet::all().thread_block()?;
        let path = format!("/proc/self/fd/{}", self.reports);
        let mut reports = File::options().write(true).open(path)?;
        nix::unistd::close(self.reports)?;
        // Any handler will do. If SIGCHLD stayed ignored, the kernel would discard the exit status.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()?;
        let _entered = runtime.enter();
        let _handler = tokio::signal::unix::signal(SignalKind::child())?;
        // Some emulators lack it. The command's orphans then escape.
        let _ = set_child_subreaper(Some(getpid()));
        set_parent_process_death_signal(Some(Signal::CHILD))?;
        let orders = ChildArgs {
            parent: getpid(),
            ..*self
        };
        let command = Pid::from_child(&orders.command(LAUNCHER).spawn()?);
        // The command stays in the caller's process group, whose SIGKILL must not reach the reaper.
        setsid()?;
        // A report fails only if the parent has gone, which the loop notices.
        let mut report = |number: i32| drop(reports.write_all(format!("{number}\n").as_bytes()));
        report(command.as_raw_nonzero().get());
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((child, status))) if child == command => report(status.as_raw()),
                Ok(Some(_)) => {}
                Ok(None) => {
                    if getppid() != Some(self.parent) {
                        for process in descendants(getpid()) {
                            // It may have just ended.
                            let _ = kill_process(process.id, Signal::KILL);
                        }
                    }
                    SigSet::from(signal::SIGCHLD).wait()?;
                }
                // No child is left.
                Err(_) => return Ok(()),
            }
        }
    }

    fn launch(&self) -> io::Result<()> {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        if getppid() != Some(self.parent) {
            return Err(io::Error::other("`dunlin lock` was killed"));
        }
        let blocked = signal::Signal::iterator().filter(|it| self.blocked.has(*it as i32));
        blocked.collect::<SigSet>().thread_set_mask()?;
        Err(Command::new(&self.words[0]).args(&self.words[1..]).exec())
    }
}
