//! [`Spool`]: stdout and stderr for commands that must never wait for a reader.
//!
//! A write to a full pipe, or to a terminal that is paused, blocks. So `serve` and `dev` queue what
//! they print, and a thread writes it. tracing-appender does the same, but bounds lines instead of
//! bytes, and drops the newest ones, which explain an exit.
//!
//! Audit lines have a queue of their own, so no other line displaces them. While the reader keeps
//! up, they are also written before the caller continues, so no crash loses them.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use tracing::Level;

use super::json_log;

/// Maximum size of the lines that wait. Beyond it, the oldest ones are dropped.
const MAX_BYTES: usize = 1 << 20;
/// The same for audit lines.
const MAX_AUDIT_BYTES: usize = 16 << 20;
/// How long an audit line waits for the reader. After that, none waits until it has caught up.
const AUDIT_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a process that ends waits for a reader that takes nothing.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Backoff before another write to a full pipe that somebody has made non-blocking.
const BACKOFF: Duration = Duration::from_millis(10);

static STDOUT: OnceLock<Spool> = OnceLock::new();
static STDERR: OnceLock<Spool> = OnceLock::new();

/// A queue of lines, and a thread that writes them. Each write to it counts as one line.
#[derive(Clone)]
pub(crate) struct Spool(Arc<Shared>);

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    /// Notified when a line is queued.
    queued: Condvar,
    /// Notified when the thread is done with a line.
    done: Condvar,
    /// Whether the lines are JSON, so that those of the spool itself have to be.
    is_json: AtomicBool,
}

#[derive(Default)]
struct Queue {
    ordinary: Lane,
    audit: Lane,
    /// Whether an audit line has timed out since the queue was last empty.
    is_behind: bool,
    /// Number of lines that were ever queued. They are numbered from 1.
    queued: u64,
    /// Number of the last line that the thread is done with.
    done: u64,
    dropped: u64,
}

/// Lines with their numbers.
#[derive(Default)]
struct Lane {
    lines: VecDeque<(u64, Vec<u8>)>,
    bytes: usize,
}

/// Writes audit lines to a spool.
pub(crate) struct Audited<'a>(pub(crate) &'a Spool);

/// Spools stdout and stderr from now on, also the message of a panic.
pub(crate) fn start() -> io::Result<()> {
    // The standard library's own handles have locks, which a blocked thread would keep.
    let out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let err = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    let out = Spool::start("dunlin-stdout", out)?;
    let err = Spool::start("dunlin-stderr", err)?;
    STDOUT.get_or_init(|| out);
    let err = STDERR.get_or_init(|| err);
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or_default());
        let trace = Backtrace::capture();
        if trace.status() == BacktraceStatus::Captured {
            text.push_str(&trace.to_string());
        }
        if err.is_json() {
            text = json_log::line(Level::ERROR, "dunlin", text.trim_end(), []);
        }
        err.push(text.into_bytes());
        // The process may abort right after this.
        err.drain(DRAIN_TIMEOUT);
    }));
    Ok(())
}

/// Returns the spool of stdout, if the command has one.
pub(crate) fn stdout() -> Option<&'static Spool> {
    STDOUT.get()
}

/// Returns the spool of stderr, if the command has one.
pub(crate) fn stderr() -> Option<&'static Spool> {
    STDERR.get()
}

/// Waits for the last lines, before the process ends.
pub(crate) fn finish() {
    for spool in [stderr(), stdout()].into_iter().flatten() {
        spool.drain(DRAIN_TIMEOUT);
    }
}

impl Spool {
    fn start(name: &str, sink: impl Write + Send + 'static) -> io::Result<Self> {
        let spool = Self(Arc::default());
        let theirs = spool.clone();
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.spawn(move || theirs.run(sink))?;
        Ok(spool)
    }

    /// Says that the lines are JSON from now on.
    pub(crate) fn use_json(&self) {
        self.0.is_json.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_json(&self) -> bool {
        self.0.is_json.load(Ordering::Relaxed)
    }

    /// Returns the number of lines that found no space, or could not be written.
    pub(crate) fn dropped(&self) -> u64 {
        self.lock().dropped
    }

    /// Queues a line. Never waits for the reader.
    pub(crate) fn push(&self, line: Vec<u8>) {
        self.lock().push(line, false);
        self.0.queued.notify_one();
    }

    /// Queues an audit line, and waits until it is written, unless the reader is behind.
    pub(crate) fn push_audit(&self, line: Vec<u8>) {
        let mut queue = self.lock();
        queue.push(line, true);
        self.0.queued.notify_one();
        let number = queue.queued;
        let waits = |q: &mut Queue| q.done < number && !q.is_behind;
        let waited = self.0.done.wait_timeout_while(queue, AUDIT_TIMEOUT, waits);
        let mut queue = waited.unwrap_or_else(PoisonError::into_inner).0;
        queue.is_behind |= queue.done < number;
    }

    /// Waits until all lines so far are written, or none was for `stall_timeout`.
    fn drain(&self, stall_timeout: Duration) {
        let mut queue = self.lock();
        let last = queue.queued;
        while queue.done < last {
            let before = queue.done;
            let waited = self
                .0
                .done
                .wait_timeout_while(queue, stall_timeout, |q| q.done == before);
            queue = waited.unwrap_or_else(PoisonError::into_inner).0;
            if queue.done == before {
                return;
            }
        }
    }

    /// Writes the lines. Where some are missing, it says how many.
    fn run(&self, mut sink: impl Write) {
        let mut told = 0;
        loop {
            let waited = self.0.queued.wait_while(self.lock(), |q| q.is_empty());
            let mut queue = waited.unwrap_or_else(PoisonError::into_inner);
            let ((number, line), dropped) = (queue.pop().unwrap_or_default(), queue.dropped);
            drop(queue);
            if dropped > told
                && write_all(&mut sink, gap(dropped - told, self.is_json()).as_bytes())
            {
                told = dropped;
            }
            let is_written = write_all(&mut sink, &line);
            let mut queue = self.lock();
            queue.dropped += u64::from(!is_written);
            queue.done = number;
            queue.is_behind &= !queue.is_empty();
            drop(queue);
            self.0.done.notify_all();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    fn push(&mut self, mut line: Vec<u8>, is_audit: bool) {
        if line.len() > MAX_BYTES {
            line.truncate(MAX_BYTES - 1);
            line.push(b'\n');
        }
        let (lane, max_bytes) = if is_audit {
            (&mut self.audit, MAX_AUDIT_BYTES)
        } else {
            (&mut self.ordinary, MAX_BYTES)
        };
        while lane.bytes + line.len() > max_bytes && lane.pop().is_some() {
            self.dropped += 1;
        }
        self.queued += 1;
        lane.bytes += line.len();
        lane.lines.push_back((self.queued, line));
    }

    fn is_empty(&self) -> bool {
        self.ordinary.lines.is_empty() && self.audit.lines.is_empty()
    }

    /// Removes the oldest line.
    fn pop(&mut self) -> Option<(u64, Vec<u8>)> {
        let first = |lane: &&mut Lane| lane.lines.front().map_or(u64::MAX, |it| it.0);
        std::cmp::min_by_key(&mut self.ordinary, &mut self.audit, first).pop()
    }
}

impl Lane {
    fn pop(&mut self) -> Option<(u64, Vec<u8>)> {
        let (number, line) = self.lines.pop_front()?;
        self.bytes -= line.len();
        Some((number, line))
    }
}

impl Write for &Spool {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Write for Audited<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.push_audit(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the line that stands for dropped ones, in the form of the log.
fn gap(lines: u64, is_json: bool) -> String {
    let message =
        "lines were dropped here, because the output was not read in time or could not be written";
    if is_json {
        let count = [("lines".to_owned(), lines.into())];
        return json_log::line(Level::WARN, "dunlin", message, count);
    }
    let time = json_log::timestamp();
    format!("{time}  WARN dunlin: {message} lines={lines}\n")
}

/// Returns whether all bytes were written.
#[expect(
    clippy::disallowed_methods,
    reason = "this thread has nothing else to do"
)]
fn write_all(sink: &mut impl Write, mut bytes: &[u8]) -> bool {
    while !bytes.is_empty() {
        match sink.write(bytes) {
            Ok(written @ 1..) => bytes = &bytes[written..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::thread::sleep(BACKOFF),
            Ok(0) | Err(_) => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn every_line_is_written_or_counted_and_the_newest_stay() {
        const LINES: u64 = 5_000;
        for is_blocking in [true, false] {
            let (reader, writer) = UnixStream::pair().expect("made");
            writer.set_nonblocking(!is_blocking).expect("it is open");
            let spool = Spool::start("test", writer).expect("it starts");
            for number in 1..=LINES {
                spool.push(format!("{number:0>999}\n").into_bytes());
                assert!(spool.lock().ordinary.bytes <= MAX_BYTES);
            }
            // Nobody reads, and it returns all the same.
            spool.drain(Duration::from_millis(1));
            let (mut lines, mut last, mut told) = (BufReader::new(reader).lines(), 0, 0);
            while last < LINES {
                let line = lines.next().expect("more").expect("text");
                if let Some((_, count)) = line.split_once(" lines=") {
                    let count: u64 = count.parse().expect("a number");
                    (last, told) = (last + count, told + count);
                } else {
                    last += 1;
                    assert_eq!(line.parse(), Ok(last));
                }
            }
            assert!(told > 0 && told == spool.dropped(), "{told}");
        }
    }

    #[test]
    fn audit_lines_are_written_at_once_and_outlast_a_stalled_reader() {
        let (reader, writer) = UnixStream::pair().expect("made");
        let spool = Spool::start("test", writer).expect("it starts");
        spool.push_audit(b"audit 0\n".to_vec());
        let queue = spool.lock();
        assert!(queue.done == 1 || queue.is_behind);
        drop(queue);
        for number in 1..=500 {
            (0..10).for_each(|_| spool.push(format!("{number:0>999}\n").into_bytes()));
            spool.push_audit(format!("audit {number}\n").into_bytes());
        }
        assert!(spool.dropped() > 0 && spool.lock().is_behind);
        let lines = BufReader::new(reader).lines().map(|it| it.expect("text"));
        let mut audited = lines.filter(|line| line.starts_with("audit"));
        for number in 0..=500 {
            assert_eq!(audited.next(), Some(format!("audit {number}")));
        }
        spool.drain(Duration::from_secs(60));
        assert!(!spool.lock().is_behind);
    }

    #[test]
    fn lines_that_cannot_be_written_count_as_dropped() {
        let (reader, writer) = UnixStream::pair().expect("made");
        drop(reader);
        let spool = Spool::start("test", writer).expect("it starts");
        (0..3).for_each(|_| spool.push(b"line\n".to_vec()));
        spool.drain(Duration::from_secs(60));
        assert_eq!(spool.dropped(), 3);
    }

    #[test]
    fn the_last_lines_and_the_message_of_a_panic_come_before_the_abort() {
        const INSIDE: &str = "DUNLIN_TEST_PANIC";
        if std::env::var_os(INSIDE).is_some() {
            start().expect("it starts");
            (0..1_000).for_each(|_| crate::cli::terminal::output::say("last words"));
            let _ = std::panic::catch_unwind(|| panic!("on purpose"));
            // Like an abort, this waits for no thread.
            std::process::exit(3);
        }
        let mut again = std::process::Command::new(std::env::current_exe().expect("known"));
        again.arg("the_message_of_a_panic_come_before_the_abort");
        let ran = again.env(INSIDE, "1").output().expect("it runs");
        let told = String::from_utf8_lossy(&ran.stderr);
        assert_eq!(ran.status.code(), Some(3), "{told}");
        let (before, _) = told.split_once("on purpose").expect("it is told");
        assert_eq!(before.matches("last words\n").count(), 1_000);
    }
}
