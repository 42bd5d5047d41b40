//! A watchdog for tests that wait in real time: for a process, a socket, a thread or a condition.

use std::cell::RefCell;
use std::fs;
use std::io::Write;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, getpid, kill_process};

/// Many times what the slowest test takes on a busy machine.
const USUAL: Duration = Duration::from_mins(15);

thread_local! {
    /// Dropping this ends the watchdog. Each test has a thread of its own.
    static WATCHED: RefCell<Option<Sender<()>>> = const { RefCell::new(None) };
}

/// Gives all waits of the calling test a deadline, unless it has one. See [`deadline_in`].
pub fn deadline() {
    if WATCHED.with_borrow(Option::is_none) {
        deadline_in(USUAL);
    }
}

/// Sets the deadline of the calling test. A blocked thread cannot be failed alone, so a test that
/// misses it ends the whole test binary, with all processes below it.
pub fn deadline_in(time: Duration) {
    let test = thread::current().name().unwrap_or("a test").to_owned();
    let (watched, ended) = mpsc::channel();
    WATCHED.set(Some(watched));
    thread::spawn(move || {
        if ended.recv_timeout(time) == Err(RecvTimeoutError::Timeout) {
            // The harness would hide what `eprintln!` prints.
            let _ = writeln!(std::io::stderr(), "FAILED {test}: it hangs after {time:?}");
            for process in descendants() {
                // It may have just ended.
                let _ = kill_process(process, Signal::KILL);
            }
            std::process::exit(101);
        }
    });
}

fn descendants() -> Vec<Pid> {
    let with_parent = |entry: fs::DirEntry| {
        let id = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        let parent = stat.rsplit_once(") ")?.1.split(' ').nth(1)?;
        Some((id, Pid::from_raw(parent.parse().ok()?)?))
    };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let all: Vec<_> = entries.filter_map(with_parent).collect();
    let (mut found, mut open) = (Vec::new(), vec![getpid()]);
    while let Some(parent) = open.pop() {
        for (child, _) in all.iter().filter(|it| it.1 == parent) {
            found.push(*child);
            open.push(*child);
        }
    }
    found
}
