//! `Output`: what a command prints on stdout, as text or as JSON.
//!
//! Names and messages come from users and from other machines. So all that is printed here has its
//! control characters escaped, except for [`Output::bytes`].

use std::io::{self, BufWriter, IsTerminal, Write};

use dunlin_protocol::forms::{is_unprintable, printable};
use serde_json::{Map, Value};
use unicode_width::UnicodeWidthStr;

use super::spool;
use crate::cli::failure::Failure;

pub(crate) use dunlin_node::admin::counted;

/// Buffered stdout.
pub(crate) struct Output {
    out: BufWriter<Sink>,
    json: bool,
    terminal: bool,
    /// Fields for the next object.
    added: Map<String, Value>,
}

struct Sink {
    out: Box<dyn Write>,
    /// Whether a closed pipe is an error.
    needs_reader: bool,
}

impl Sink {
    fn excuse<T>(&self, result: io::Result<T>, done: T) -> io::Result<T> {
        match result {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe && !self.needs_reader => {
                Ok(done)
            }
            result => result,
        }
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes);
        self.excuse(written, bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let flushed = self.out.flush();
        self.excuse(flushed, ())
    }
}

impl Output {
    pub(crate) fn new(json: bool) -> Self {
        let stdout = io::stdout();
        let terminal = stdout.is_terminal();
        let out: Box<dyn Write> = match spool::stdout() {
            Some(spool) => Box::new(spool),
            None => Box::new(stdout.lock()),
        };
        Self {
            out: BufWriter::with_capacity(
                64 << 10,
                Sink {
                    out,
                    needs_reader: true,
                },
            ),
            json,
            terminal,
            added: Map::new(),
        }
    }

    /// Sets whether a closed pipe ends the command, which then exits with 0. Otherwise it finishes
    /// its work unseen, and keeps its exit code.
    pub(crate) fn set_needs_reader(&mut self, needs_reader: bool) {
        self.out.get_mut().needs_reader = needs_reader;
    }

    /// Whether `--json` was given.
    pub(crate) fn is_json(&self) -> bool {
        self.json
    }

    /// Whether stdout is a terminal.
    pub(crate) fn is_terminal(&self) -> bool {
        self.terminal
    }

    /// Prints a line and flushes.
    pub(crate) fn line(&mut self, line: impl AsRef<str>) -> Result<(), Failure> {
        writeln!(self.out, "{}", printable_lines(line.as_ref()))?;
        Ok(self.out.flush()?)
    }

    /// Writes bytes unchanged.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        Ok(self.out.write_all(bytes)?)
    }

    /// Writes JSON, with escapes also for the control characters that JSON allows in a string.
    pub(crate) fn json(&mut self, mut json: &str) -> Result<(), Failure> {
        let is_left = |c: char| c >= ' ' && is_unprintable(c);
        while let Some((at, c)) = json.char_indices().find(|(_, c)| is_left(*c)) {
            write!(self.out, "{}\\u{:04x}", &json[..at], u32::from(c))?;
            json = &json[at + c.len_utf8()..];
        }
        self.bytes(json.as_bytes())
    }

    pub(crate) fn flush(&mut self) -> Result<(), Failure> {
        Ok(self.out.flush()?)
    }

    /// Prints a result: `line` as text, or an object with the code, the line and the facts.
    pub(crate) fn result<const N: usize>(
        &mut self,
        line: &str,
        facts: [(&str, Value); N],
    ) -> Result<(), Failure> {
        if !self.json {
            return self.line(line);
        }
        let mut object = done(line);
        object.extend(
            facts
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value)),
        );
        self.object(object)
    }

    /// Adds a field to the next object.
    pub(crate) fn add(&mut self, name: &str, value: Value) {
        self.added.insert(name.to_owned(), value);
    }

    pub(crate) fn object(&mut self, mut object: Map<String, Value>) -> Result<(), Failure> {
        object.append(&mut self.added);
        self.json(&Value::Object(object).to_string())?;
        self.line("")
    }

    /// Prints a table with aligned columns.
    pub(crate) fn table<const N: usize>(
        &mut self,
        head: [&str; N],
        rows: &[[String; N]],
    ) -> Result<(), Failure> {
        let cell = |cell: &String| printable(cell).into_owned();
        let rows: Vec<_> = rows.iter().map(|row| row.each_ref().map(cell)).collect();
        let width = |column: usize| {
            let cells = rows.iter().map(|row| row[column].width());
            cells.chain([head[column].width()]).max().unwrap_or(0)
        };
        let widths: [usize; N] = std::array::from_fn(width);
        let head = head.map(str::to_owned);
        for row in [&head].into_iter().chain(&rows) {
            let cells: Vec<_> = row
                .iter()
                .zip(widths)
                .map(|(cell, width)| format!("{cell}{}", " ".repeat(width - cell.width())))
                .collect();
            writeln!(self.out, "{}", cells.join("  ").trim_end())?;
        }
        Ok(self.out.flush()?)
    }
}

/// Prints a line on stderr. It is no error if nobody reads it.
pub(crate) fn say(line: &str) {
    let line = printable_lines(line);
    match spool::stderr() {
        Some(spool) => spool.push(format!("{line}\n").into_bytes()),
        None => drop(writeln!(io::stderr(), "{line}")),
    }
}

/// Escapes the control characters of a text that may have several lines.
pub(crate) fn printable_lines(text: &str) -> String {
    let lines: Vec<_> = text.split('\n').map(printable).collect();
    lines.join("\n")
}

/// Returns the fields that the object of every successful command begins with.
pub(crate) fn done(message: &str) -> Map<String, Value> {
    let mut object = Map::new();
    object.insert("code".to_owned(), "OK".into());
    object.insert("message".to_owned(), message.into());
    object
}

/// Returns a JSON field for bytes. If they are not UTF-8, they become hexadecimal and the name ends
/// in `_hex`.
pub(crate) fn json_bytes(name: &str, bytes: &[u8]) -> (String, Value) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), text.into()),
        Err(_) => {
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            (format!("{name}_hex"), hex.into())
        }
    }
}

/// Formats a size with its binary unit.
pub(crate) fn human_bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let (mut size, mut unit) = (bytes as f64, 0);
    while size >= 1024.0 && unit + 1 < UNITS.len() {
        size /= 1024.0;
        unit += 1;
    }
    if unit == 0 {
        format!("{bytes} B")
    } else {
        format!("{size:.1} {}", UNITS[unit])
    }
}
