//! [`Record`]: the cells of one row of a table.
//!
//! The crate `csv` accepts any input, so that a stray quote joins rows without an error. This
//! parser follows RFC 4180, and says where a file does not.

use super::fields::Members;
use super::input::{BOM, Input};
use super::{MAX_ROW_LEN, ReadError};

/// How cells are written.
#[derive(Clone, Copy)]
pub(super) struct Dialect {
    pub(super) delimiter: u8,
    pub(super) has_quotes: bool,
    /// Whether spaces at the beginning of a cell are passed over.
    pub(super) skips_spaces: bool,
}

#[derive(Default)]
pub(super) struct Record {
    /// The line at which it begins.
    pub(super) line: u64,
    /// Number of line ends within its cells.
    pub(super) inner_lines: u64,
    /// The bytes of all cells, and where each cell ends.
    bytes: Vec<u8>,
    ends: Vec<usize>,
    /// The number of the first cell that has text after its closing quote.
    pub(super) stray_quote: Option<usize>,
    /// What has ended this row, or else an earlier one.
    pub(super) line_end: &'static [u8],
}

impl Record {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn cells(&self) -> impl Iterator<Item = &[u8]> {
        let starts = [0].into_iter().chain(self.ends.iter().copied());
        starts
            .zip(&self.ends)
            .map(|(start, end)| &self.bytes[start..*end])
    }

    /// Returns whether it has only white space, or DOS's mark for the end of a file.
    pub(super) fn is_blank(&self) -> bool {
        matches!(self.bytes.trim_ascii(), b"" | b"\x1a")
    }

    /// Reads the next row. Returns `false` at the end.
    pub(super) fn read(&mut self, input: &mut Input, dialect: Dialect) -> Result<bool, ReadError> {
        self.bytes.clear();
        self.ends.clear();
        (self.line, self.inner_lines, self.stray_quote) = (input.line, 0, None);
        // Files that were joined have a mark each.
        input.skip(BOM)?;
        if input.peek()?.is_none() {
            return Ok(false);
        }
        let is_end = |b: u8| b == dialect.delimiter || b == b'\n' || b == b'\r';
        loop {
            let mut spaces = 0;
            while dialect.skips_spaces && spaces < MAX_ROW_LEN && input.skip(b" ")? {
                spaces += 1;
            }
            let is_quoted = dialect.has_quotes && input.skip(b"\"")?;
            if is_quoted {
                self.quoted(input)?;
            }
            let start = self.bytes.len();
            self.until(input, is_end)?;
            if is_quoted && self.bytes[start..].trim_ascii().is_empty() {
                self.bytes.truncate(start);
            } else if is_quoted {
                self.stray_quote.get_or_insert(self.ends.len() + 1);
            }
            self.ends.push(self.bytes.len());
            if self.ends.len() > Members::MOST {
                let why = format!("the row has more than {} cells", Members::MOST);
                return Err(ReadError::invalid(self.line, why));
            }
            if !input.skip(&[dialect.delimiter])? {
                self.line_end = input.line_end()?.unwrap_or(self.line_end);
                return Ok(true);
            }
        }
    }

    /// Reads a cell from after its opening quote to after its closing one.
    fn quoted(&mut self, input: &mut Input) -> Result<(), ReadError> {
        let line = input.line;
        loop {
            self.until(input, |b| matches!(b, b'"' | b'\n' | b'\r'))?;
            if input.skip(b"\"")? {
                if !input.skip(b"\"")? {
                    return Ok(());
                }
                self.bytes.push(b'"');
            } else if let Some(end) = input.line_end()? {
                self.bytes.extend_from_slice(end);
                self.inner_lines += 1;
            } else {
                let why = "a quote opens here and is never closed: is the file cut off?";
                return Err(ReadError::invalid(line, why));
            }
        }
    }

    /// Takes the bytes before the first one for which `is_end` holds.
    fn until(&mut self, input: &mut Input, is_end: impl Fn(u8) -> bool) -> Result<(), ReadError> {
        loop {
            let some = input.some()?;
            let end = some.iter().position(|b| is_end(*b));
            let len = end.unwrap_or(some.len());
            self.bytes.extend_from_slice(&some[..len]);
            input.consume(len);
            if self.bytes.len() > MAX_ROW_LEN {
                return Err(ReadError::too_long(self.line));
            }
            if end.is_some() || len == 0 {
                return Ok(());
            }
        }
    }
}
