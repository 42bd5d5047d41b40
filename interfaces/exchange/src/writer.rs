//! [`Writer`]: writes rows as JSON Lines or as a table.

use std::io::{self, Write};

use dunlin_protocol::forms::{is_unprintable, printable};
use dunlin_protocol::{Attributes, Condition, Status, WHOLE_LEN};
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::format::Format;
use crate::hex;
use crate::row::{COLUMNS, Expiry, Row};
use crate::spreadsheet::{MARK, MAX_CELL_LEN, as_text, needs_mark};

/// Number of bytes that are collected before they are written.
const BUFFER_LEN: usize = 64 << 10;
/// The end of the latest row, `}` or a quote and the line end, waits for the next row or for
/// [`Writer::finish`]. So the output of a process that was killed ends within a row, and no reader
/// takes it for complete.
const HELD_LEN: usize = 2;

/// Writes rows. A value that is too long for a line or a cell takes several rows.
pub struct Writer<W: Write> {
    sink: Sink<W>,
    /// `None` for JSON.
    delimiter: Option<u8>,
    buffer: Vec<u8>,
    /// The latest row if its value is incomplete, and the number of bytes that were written.
    open: Option<(Row, u64)>,
}

enum Sink<W: Write> {
    Plain(W),
    Gzip(Box<GzEncoder<W>>),
}

impl<W: Write> Writer<W> {
    /// Creates a writer, which compresses if `is_gzip`. It needs no buffer around `out`.
    pub fn new(out: W, format: Format, is_gzip: bool) -> Self {
        let delimiter = match format {
            Format::JsonLines => None,
            Format::Csv => Some(b','),
            Format::Tsv => Some(b'\t'),
        };
        // Without a byte order mark, Excel takes the file for one in a code page.
        let header = delimiter.map(|delimiter| {
            let names = COLUMNS.join(&char::from(delimiter).to_string());
            format!("\u{feff}{names}\n")
        });
        Self {
            sink: if is_gzip {
                Sink::Gzip(Box::new(GzEncoder::new(out, Compression::new(3))))
            } else {
                Sink::Plain(out)
            },
            delimiter,
            buffer: header.unwrap_or_default().into_bytes(),
            open: None,
        }
    }

    /// Writes a row. Unless it [is whole](Row::is_whole), [`part`](Self::part) writes the rest.
    ///
    /// # Errors
    /// Fails if the output does.
    pub fn row(&mut self, row: &Row) -> io::Result<()> {
        self.open = None;
        if row.is_whole() && self.part_len(&row.value) == row.value.len() {
            return self.write(row, &row.value, None);
        }
        self.open = Some((row.clone(), 0));
        self.part(&row.value)
    }

    /// Writes more of the latest row's value.
    ///
    /// # Errors
    /// Fails if the output does, or if the value is complete.
    pub fn part(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let open = self.open.take();
        let (row, mut offset) = open.ok_or_else(|| io::Error::other("no value lacks a part"))?;
        while !bytes.is_empty() {
            let (part, rest) = bytes.split_at(self.part_len(bytes));
            self.write(&row, part, Some(offset))?;
            offset += part.len() as u64;
            bytes = rest;
        }
        self.open = (offset < row.value_len).then_some((row, offset));
        Ok(())
    }

    /// Completes the output, and returns it.
    ///
    /// # Errors
    /// Fails if the output does.
    pub fn finish(mut self) -> io::Result<W> {
        self.flush(0)?;
        let mut out = match self.sink {
            Sink::Plain(out) => out,
            Sink::Gzip(encoder) => encoder.finish()?,
        };
        out.flush()?;
        Ok(out)
    }

    /// Ends the output with an error that a reader fails on.
    ///
    /// # Errors
    /// Fails if the output does.
    pub fn fail(mut self, status: Status, message: &str) -> io::Result<W> {
        let (code, out) = (status.code(), &mut self.buffer);
        if self.delimiter.is_some() {
            // The quote stays open, which is an error to other readers of CSV, too.
            let message = printable(message).replace('"', "'");
            writeln!(out, "\"error: the export has failed: {message} ({code})")?;
        } else {
            write!(out, "{{\"code\":\"{code}\",\"message\":")?;
            json_string(message, out);
            out.extend(b"}\n");
        }
        self.finish()
    }

    /// Returns how many of these bytes go into one row.
    fn part_len(&self, bytes: &[u8]) -> usize {
        let most = self.delimiter.map_or(WHOLE_LEN, |_| MAX_CELL_LEN);
        let mut len = bytes.len().min(most);
        // Text stays text if it is cut between characters.
        while len < bytes.len() && len + 3 > most && bytes[len] & 0xc0 == 0x80 {
            len -= 1;
        }
        if self.delimiter.is_some() && len > most / 2 && as_text(&bytes[..len]).is_none() {
            most / 2
        } else {
            len
        }
    }

    /// Writes a whole value, or the part of one that begins at `offset`.
    fn write(&mut self, row: &Row, value: &[u8], offset: Option<u64>) -> io::Result<()> {
        match self.delimiter {
            Some(delimiter) => cells(row, value, offset, delimiter, &mut self.buffer),
            None => object(row, value, offset, &mut self.buffer)?,
        }
        if self.buffer.len() >= BUFFER_LEN {
            self.flush(HELD_LEN)
        } else {
            Ok(())
        }
    }

    fn flush(&mut self, held_len: usize) -> io::Result<()> {
        let len = self.buffer.len() - held_len;
        match &mut self.sink {
            Sink::Plain(out) => out.write_all(&self.buffer[..len])?,
            Sink::Gzip(encoder) => encoder.write_all(&self.buffer[..len])?,
        }
        self.buffer.drain(..len);
        Ok(())
    }
}

fn object(row: &Row, value: &[u8], offset: Option<u64>, out: &mut Vec<u8>) -> io::Result<()> {
    json_bytes("{\"key", row.key.as_bytes(), out);
    if let Some(offset) = offset {
        write!(out, ",\"offset\":{offset},\"value_len\":{}", row.value_len)?;
    }
    json_bytes(",\"value", value, out);
    if offset.unwrap_or(0) == 0 {
        if !row.attributes.is_empty() {
            out.extend(b",\"attributes\":");
            json_attributes(&row.attributes, out);
        }
        match row.expiry {
            Expiry::At(time) => write!(out, ",\"expires_at_millis\":{}", time.0)?,
            Expiry::After(ttl) => write!(out, ",\"ttl\":\"{}ms\"", ttl.as_millis())?,
            // A version without a time says the same.
            Expiry::Never if row.version.is_none() => out.extend(b",\"ttl\":\"never\""),
            Expiry::Never | Expiry::Unnamed => {}
        }
        if let Some(version) = row.version {
            write!(out, ",\"version\":\"{version}\"")?;
        }
        for condition in &row.conditions {
            match condition {
                Condition::Version(version) => write!(out, ",\"if_version\":\"{version}\"")?,
                Condition::Absent => out.extend(b",\"if_absent\":true"),
                _ => return Err(io::Error::other("a row cannot have this condition")),
            }
        }
    }
    out.write_all(b"}\n")
}

/// Writes a field whose name is still open: as text, or else with `_hex` in its name.
fn json_bytes(name: &str, bytes: &[u8], out: &mut Vec<u8>) {
    out.extend(name.as_bytes());
    if let Ok(text) = str::from_utf8(bytes) {
        out.extend(b"\":");
        json_string(text, out);
    } else {
        out.extend(b"_hex\":\"");
        hex::encode(bytes, out);
        out.push(b'"');
    }
}

/// Writes a string, with escapes also for what JSON allows but a terminal would act on.
fn json_string(text: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    let mut written = 0;
    for (at, c) in text.char_indices() {
        let escape: &[u8] = match c {
            '"' => b"\\\"",
            '\\' => b"\\\\",
            ' '..='~' => continue,
            '\n' => b"\\n",
            '\r' => b"\\r",
            '\t' => b"\\t",
            _ if c == '\u{feff}' || is_unprintable(c) => b"\\u",
            _ => continue,
        };
        out.extend(&text.as_bytes()[written..at]);
        out.extend(escape);
        if escape == b"\\u" {
            hex::encode(&(c as u16).to_be_bytes(), out);
        }
        written = at + c.len_utf8();
    }
    out.extend(&text.as_bytes()[written..]);
    out.push(b'"');
}

/// Writes an object. If a name is repeated, writes a list, as HTTP's `attributes=true` does.
fn json_attributes(attributes: &Attributes, out: &mut Vec<u8>) {
    let all = &attributes.0;
    let is_list = (1..all.len()).any(|at| all[..at].iter().any(|(name, _)| *name == all[at].0));
    let [open, before, between, after, close] = if is_list {
        ["[", "{\"name\":", ",\"value\":", "}", "]"]
    } else {
        ["{", "", ":", "", "}"]
    };
    for (at, (name, value)) in all.iter().enumerate() {
        out.extend(if at == 0 { open } else { "," }.as_bytes());
        out.extend(before.as_bytes());
        json_string(name, out);
        out.extend(between.as_bytes());
        json_string(value, out);
        out.extend(after.as_bytes());
    }
    out.extend(close.as_bytes());
}

/// Writes a row of a table, in the order of [`COLUMNS`].
fn cells(row: &Row, value: &[u8], offset: Option<u64>, delimiter: u8, out: &mut Vec<u8>) {
    let both = [row.key.as_bytes(), value].map(|bytes| (bytes, as_text(bytes)));
    for (_, text) in both {
        cell(text.unwrap_or_default(), out);
        out.push(delimiter);
    }
    for (bytes, text) in both {
        if text.is_none() {
            out.extend([b'"', MARK as u8]);
            hex::encode(bytes, out);
            out.push(b'"');
        }
        out.push(delimiter);
    }
    let is_first = offset.unwrap_or(0) == 0;
    if is_first && !row.attributes.is_empty() {
        let mut json = Vec::new();
        json_attributes(&row.attributes, &mut json);
        cell(&String::from_utf8_lossy(&json), out);
    }
    let expires_at = match row.expiry {
        Expiry::At(time) if is_first => Some(time.0),
        _ => None,
    };
    for number in [expires_at, offset, offset.map(|_| row.value_len)] {
        out.push(delimiter);
        cell(&number.map(|n| n.to_string()).unwrap_or_default(), out);
    }
    out.push(delimiter);
    match row.version {
        Some(version) => cell(&version.to_string(), out),
        None => out.extend(b"\"\""),
    }
    out.push(b'\n');
}

/// Writes a cell. Each has quotes, because spreadsheets also split at semicolons and spaces.
fn cell(text: &str, out: &mut Vec<u8>) {
    if text.is_empty() {
        return;
    }
    out.push(b'"');
    if needs_mark(text) {
        out.push(MARK as u8);
    }
    for (at, piece) in text.split('"').enumerate() {
        if at > 0 {
            out.extend(b"\"\"");
        }
        out.extend(piece.as_bytes());
    }
    out.push(b'"');
}
