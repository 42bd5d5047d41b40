//! `Progress` and `Meter`: progress bars, and notes that do not disturb them.

use std::fmt::Write;
use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use dunlin_protocol::forms::printable;
use indicatif::{HumanBytes, ProgressBar, ProgressState, ProgressStyle};

use super::output::{human_bytes, say};
use crate::cli::data::values::hex;

/// Shows the progress of a command on many files or keys. If stderr is no terminal, it prints only
/// notes.
pub(crate) struct Progress {
    bar: Option<ProgressBar>,
    bytes: std::cell::Cell<u64>,
}

impl Progress {
    /// `noun` says what is counted, in the plural.
    pub(crate) fn new(quiet: bool, noun: &str) -> Self {
        Self::showing(quiet, &format!("{{pos}}/{{len}} {noun}  {{rate}}"))
    }

    /// Shows only the share that is done.
    pub(crate) fn percent(quiet: bool) -> Self {
        Self::showing(quiet, "{percent}%")
    }

    fn showing(quiet: bool, counts: &str) -> Self {
        let shown = !quiet && std::io::stderr().is_terminal();
        let bar = shown.then(|| {
            let bar = ProgressBar::new(0);
            let style =
                ProgressStyle::with_template(&format!("{{bar:30}} {counts}  {{elapsed}}  {{msg}}"));
            let rate = |state: &ProgressState, text: &mut dyn Write| {
                // Writing to a text does not fail.
                let _ = write!(text, "{:.0}/s", state.per_sec());
            };
            bar.set_style(style.expect("a valid template").with_key("rate", rate));
            bar
        });
        Self {
            bar,
            bytes: std::cell::Cell::new(0),
        }
    }

    /// Adds to the number of files or keys to work on.
    pub(crate) fn found(&self, count: u64) {
        if let Some(bar) = &self.bar {
            bar.inc_length(count);
        }
    }

    /// Counts one more file or key as done.
    pub(crate) fn advance(&self, bytes: u64) {
        self.bytes.set(self.bytes.get() + bytes);
        if let Some(bar) = &self.bar {
            bar.inc(1);
            if self.bytes.get() > 0 {
                bar.set_message(HumanBytes(self.bytes.get()).to_string());
            }
        }
    }

    /// Shows how many of all are done, and a remark.
    pub(crate) fn set(&self, done: u64, all: u64, remark: String) {
        if let Some(bar) = &self.bar {
            bar.set_length(all);
            bar.set_position(done);
            bar.set_message(remark);
        }
    }

    /// Prints a line above the bar.
    pub(crate) fn note(&self, text: &str) {
        self.pause(|| say(&printable(text)));
    }

    /// Hides the bar while `work` uses the terminal.
    pub(crate) fn pause<T>(&self, work: impl FnOnce() -> T) -> T {
        match &self.bar {
            Some(bar) => bar.suspend(work),
            None => work(),
        }
    }

    pub(crate) fn finish(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

/// Counts the bytes of one value. If stderr is a terminal and the value is large, it shows a bar.
#[derive(Clone)]
pub(crate) struct Meter(Arc<Moved>);

struct Moved {
    is_shown: bool,
    len: Option<u64>,
    bytes: AtomicU64,
    has_ended: AtomicBool,
    bar: OnceLock<ProgressBar>,
}

impl Meter {
    /// Values with fewer bytes are over before a bar could be read.
    const SHOWN_BYTES: u64 = 4 << 20;

    /// `len` is the length of the value, if it is known.
    pub(crate) fn new(quiet: bool, len: Option<u64>) -> Self {
        Self(Arc::new(Moved {
            is_shown: !quiet && std::io::stderr().is_terminal(),
            len,
            bytes: AtomicU64::new(0),
            has_ended: AtomicBool::new(false),
            bar: OnceLock::new(),
        }))
    }

    /// Returns how many bytes were counted.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn advance(&self, bytes: u64) {
        let bytes = self.0.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if self.0.is_shown && bytes >= Self::SHOWN_BYTES {
            self.0.bar.get_or_init(|| self.bar()).set_position(bytes);
        }
    }

    /// Notes that the input has no more bytes.
    pub(crate) fn end(&self) {
        self.0.has_ended.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.0.has_ended.load(Ordering::Relaxed)
    }

    /// Begins again, for another attempt.
    pub(crate) fn restart(&self) {
        self.0.bytes.store(0, Ordering::Relaxed);
    }

    fn bar(&self) -> ProgressBar {
        let (bar, template) = match self.0.len {
            Some(len) => (
                ProgressBar::new(len),
                "{bar:30} {bytes}/{total_bytes}  {binary_bytes_per_sec}  {eta} left",
            ),
            None => (
                ProgressBar::no_length(),
                "{spinner} {bytes}  {binary_bytes_per_sec}  {elapsed}",
            ),
        };
        bar.set_style(ProgressStyle::with_template(template).expect("a valid template"));
        bar
    }

    /// Removes the bar. If there was one and the value has arrived, says how fast that was, and
    /// what its BLAKE3 is.
    pub(crate) fn finish(&self, hash: Option<&[u8; 32]>) {
        let Some(bar) = self.0.bar.get() else {
            return;
        };
        bar.finish_and_clear();
        if let Some(hash) = hash {
            let (bytes, seconds) = (self.bytes(), bar.elapsed().as_secs_f64());
            let rate = (bytes as f64 / seconds.max(0.001)) as u64;
            say(&format!(
                "{} in {seconds:.1} s, {}/s, BLAKE3 {}",
                human_bytes(bytes),
                human_bytes(rate),
                hex(hash)
            ));
        }
    }
}
