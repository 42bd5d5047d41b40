//! [`Layout`]: the delimiter and the header of a table, as its first rows show them.
//!
//! The header is the row that names the column of the keys. That is much safer than a guess from
//! the shape of the rows, which only decides between several such rows or delimiters.

use std::cmp::Reverse;

use dunlin_protocol::forms::trim;

use super::columns::{by_name, column, is_number, unique};
use super::fields::Mapping;
use super::input::{Input, NO_TEXT, ZERO_BYTE};
use super::options::{Header, ReadOptions};
use super::records::{Dialect, Record};
use super::{ReadError, listed};
use crate::format::Format;

/// Number of lines that are looked at.
const HEAD_LINES: usize = 100;
const DELIMITERS: [u8; 4] = *b",;\t|";

pub(super) struct Layout {
    pub(super) dialect: Dialect,
    /// The line of the header, or 0 if there is none.
    pub(super) header_line: u64,
    /// The names of the columns. Those that the header leaves out are empty.
    pub(super) names: Vec<String>,
    /// Number of cells that most rows have.
    pub(super) usual_len: usize,
    /// Number of rows above the header that are not blank.
    pub(super) rows_above: usize,
    /// Whether the file names its delimiter in its first line, as Excel reads it.
    pub(super) has_hint: bool,
}

/// The first rows that are not blank, as one dialect reads them.
struct Sample {
    dialect: Dialect,
    rows: Vec<Record>,
    /// The error that has ended them.
    error: Option<ReadError>,
}

/// How well a row suits as the header. More is better.
type Score = (
    Option<usize>,
    bool,
    bool,
    Reverse<u64>,
    usize,
    (usize, usize),
);

impl Layout {
    pub(super) fn of(input: &mut Input, options: &ReadOptions) -> Result<Self, ReadError> {
        let lines = match options.header {
            Header::Line(line) => HEAD_LINES.saturating_add(line as usize),
            _ => HEAD_LINES,
        };
        let head = input.head(lines.saturating_add(1), |byte| *byte == b'\n');
        let head = head.map_err(|error| ReadError::of(0, &error))?;
        let hint = match head.strip_prefix(b"\"").unwrap_or(head) {
            [
                b's' | b'S',
                b'e' | b'E',
                b'p' | b'P',
                b'=',
                hint,
                b'\r' | b'\n' | b'"',
                ..,
            ] => Some(*hint),
            _ => None,
        };
        let tab = (options.format == Some(Format::Tsv)).then_some(b'\t');
        let mut delimiters = DELIMITERS.to_vec();
        if options.likely_format == Some(Format::Tsv) {
            delimiters.rotate_left(2);
        }
        if let Some(delimiter) = options.delimiter.or(hint).or(tab) {
            delimiters = vec![delimiter];
        }
        let sample = |delimiter| {
            let dialect = Dialect {
                delimiter,
                has_quotes: !options.ignores_quotes,
                skips_spaces: options.trims && delimiter != b' ',
            };
            Sample::of(head, dialect, hint.is_some(), lines)
        };
        let samples: Vec<_> = delimiters.into_iter().map(sample).collect();
        let mapping = Mapping::of(options);
        let places = samples.iter().flat_map(|sample| {
            let is_allowed = move |at: &usize| match options.header {
                Header::Sniffed => true,
                Header::Line(line) => sample.rows[*at].line == line,
                Header::Absent => *at == 0,
            };
            (0..sample.rows.len())
                .filter(is_allowed)
                .map(move |at| (sample, at))
        });
        // Of equal ones, this takes the first.
        let best = places.min_by_key(|(sample, at)| Reverse(sample.score(*at, &mapping, options)));
        let Some((sample, at)) = best else {
            return Err(match (options.header, &samples[0].error) {
                (Header::Line(line), _) => ReadError::invalid(line, "no row begins in this line"),
                (_, Some(error)) if head.len() < 1 << 20 => error.clone(),
                _ => ReadError::invalid(0, "there is no header within the first lines"),
            });
        };
        let is_absent = options.header == Header::Absent;
        if is_absent && options.delimiter.is_none() {
            check_unambiguous(&samples, sample)?;
        }
        let header = &sample.rows[at];
        let usual_len = sample.usual_len(if is_absent { 0 } else { at + 1 });
        let usual_len = usual_len.unwrap_or(header.len());
        let mut names = match is_absent {
            true => (1..=usual_len).map(|number| number.to_string()).collect(),
            false if header.cells().any(|cell| str::from_utf8(cell).is_err()) => {
                return Err(ReadError::invalid(header.line, NO_TEXT));
            }
            false if header.cells().any(|cell| cell.contains(&0)) => {
                return Err(ReadError::invalid(header.line, ZERO_BYTE));
            }
            false => names_of(header),
        };
        // R's `write.table` has no cell above its row names.
        let wants_index =
            !names[0].is_empty() && mapping.columns().any(|name| trim(name).is_empty());
        let is_longer = |row: &Record| {
            row.cells()
                .nth(header.len())
                .is_some_and(|it| !it.is_empty())
        };
        if wants_index && usual_len == names.len() + 1 && sample.rows[at..].iter().any(is_longer) {
            names.insert(0, String::new());
        }
        let layout = Self {
            dialect: sample.dialect,
            header_line: if is_absent { 0 } else { header.line },
            names,
            usual_len,
            rows_above: at,
            has_hint: hint.is_some(),
        };
        layout.check(&mapping)?;
        // The name may be a cell of the data, below a header that lacks it.
        let is_like_header = |row: &&Record| filled(&names_of(row)) >= filled(&layout.names);
        if options.header == Header::Sniffed
            && sample.rows[..at].iter().filter(is_like_header).count() > 1
        {
            let why = "this row names the columns, but those above it look like data. If it is the header, add --header-row";
            return Err(ReadError::invalid(
                header.line,
                format!("{why} {}", header.line),
            ));
        }
        if options.header == Header::Sniffed {
            layout.check_guess(&mapping, &sample.rows[at + 1..])?;
        }
        Ok(layout)
    }

    /// Whether Dunlin has written the table.
    pub(super) fn is_export(&self) -> bool {
        let has = |name| column(&self.names, name).is_some();
        has("key_hex") && has("value_hex")
    }

    /// Fails if the row that was taken for the header may as well be data or a title.
    fn check_guess(&self, mapping: &Mapping, below: &[Record]) -> Result<(), ReadError> {
        let (Mapping::Named { key, .. }, false) = (mapping, self.is_export()) else {
            return Ok(());
        };
        let line = self.header_line;
        let found = evidence(&self.names, mapping);
        // Without a name to go by, only an empty key shows that the row is no data.
        let is_unnamed =
            |name: &String| column(&self.names, name).is_some_and(|at| self.names[at].is_empty());
        let is_header = found > Some(0) || key.columns.iter().any(is_unnamed);
        let is_both =
            |name: &&String| is_number(&self.names, name) && by_name(&self.names, name).is_some();
        if let Some(key) = key.columns.iter().find(is_both) {
            let why = format!(
                "`{key}` may be the number of a column, or its name in this row. Add --no-header, or --header-row {line} for the name, or write 'column {key}' for the number"
            );
            return Err(ReadError::invalid(line, why));
        }
        if !is_header {
            let why = format!(
                "this row may be the header, or data. Add --no-header, or the line of the header, as in --header-row {line}"
            );
            return Err(ReadError::invalid(line, why));
        }
        let Some(key) = mapping.columns().find(|it| names_column(&self.names, it)) else {
            return Ok(());
        };
        let is_rival = |row: &&Record| {
            let names = names_of(row);
            row.line <= HEAD_LINES as u64
                && names != self.names
                && evidence(&names, mapping) >= found
        };
        match below.iter().find(is_rival).map(|row| row.line) {
            Some(other) => {
                let why = format!(
                    "both this row and line {other} name `{key}`. Say which is the header: --header-row {line}, or --header-row {other}"
                );
                Err(ReadError::invalid(line, why))
            }
            None => Ok(()),
        }
    }

    /// Fails unless the columns of the keys and the values are there.
    fn check(&self, mapping: &Mapping) -> Result<(), ReadError> {
        let lacks_index = self.names.first().is_some_and(|name| !name.is_empty());
        let index = mapping
            .columns()
            .map(|it| trim(it))
            .find(|it| it.is_empty() && lacks_index);
        let Some(name) = missing(&self.names, mapping).or(index) else {
            return Ok(());
        };
        let names = listed(unique(&self.names).iter().map(String::as_str));
        let advice = match mapping {
            Mapping::Own if self.dialect.delimiter == b'\t' => {
                "Name the column of the keys with --key. For what `dunlin scan` prints, add --format scan"
            }
            Mapping::Own => "Name the column of the keys with --key",
            _ if name.contains('{') => "For a template, use --key-template",
            _ if self.header_line == 0 => "Without a header, columns have numbers",
            _ => "If that is not the header, see --delimiter, --header-row and --no-header",
        };
        let why = format!("there is no column `{name}`, only {names}. {advice}");
        Err(ReadError::invalid(self.header_line, why))
    }
}

impl Sample {
    fn of(head: &[u8], dialect: Dialect, has_hint: bool, lines: usize) -> Self {
        let (mut input, mut rows) = (Input::of_head(head), Vec::new());
        let error = loop {
            let mut record = Record::default();
            match record.read(&mut input, dialect) {
                Ok(true) if record.is_blank() || has_hint && record.line == 1 => {}
                Ok(true) if rows.len() < lines => rows.push(record),
                ended => break ended.err(),
            }
        };
        let sample = Self {
            dialect,
            rows,
            error,
        };
        // People type `a, b, c`. The spaces are no data if the header has them, too.
        let has_space = |row: &&Record| row.cells().skip(1).any(|cell| cell.starts_with(b" "));
        let is_spaced = |row: &Record| {
            let mut cells = row.cells().skip(1);
            has_space(&row) && cells.all(|cell| cell.is_empty() || cell.starts_with(b" "))
        };
        let first = sample.rows.iter().find(|row| filled(&names_of(row)) > 1);
        let spaced = sample.rows.iter().filter(has_space).count();
        let is_typed = first.is_some_and(is_spaced) && 2 * spaced > sample.rows.len();
        if is_typed && !dialect.skips_spaces && dialect.delimiter != b' ' {
            let skips_spaces = true;
            return Self::of(
                head,
                Dialect {
                    skips_spaces,
                    ..dialect
                },
                has_hint,
                lines,
            );
        }
        sample
    }

    /// Returns the most common number of cells in the rows from `from` on. Of equally common ones,
    /// it is that of the row before, or else the highest.
    fn usual_len(&self, from: usize) -> Option<usize> {
        let lens: Vec<_> = self.rows[from..]
            .iter()
            .take(HEAD_LINES)
            .map(Record::len)
            .collect();
        let before = from.checked_sub(1).map(|at| self.rows[at].len());
        let count = |len: &usize| lens.iter().filter(|other| *other == len).count();
        lens.iter()
            .copied()
            .max_by_key(|len| (count(len), Some(*len) == before, *len))
    }

    fn score(&self, at: usize, mapping: &Mapping, options: &ReadOptions) -> Score {
        let row = &self.rows[at];
        let below = || self.rows[at + 1..].iter().take(HEAD_LINES);
        let fitting =
            below().filter(|other| other.len() == row.len() && other.stray_quote.is_none());
        let fitting = fitting.count();
        if options.header == Header::Absent {
            let usual_len = self.usual_len(0).unwrap_or(0);
            let fitting = self
                .rows
                .iter()
                .filter(|row| row.len() == usual_len)
                .count();
            return (
                None,
                usual_len > 1,
                true,
                Reverse(0),
                fitting,
                (0, usual_len),
            );
        }
        let names = names_of(row);
        let filled = filled(&names);
        let evidence = evidence(&names, mapping);
        // A title has one cell, also if a spreadsheet has added empty ones. Among rows that name
        // the columns nothing else counts before the line: rows above the header are left out.
        let fits = evidence > Some(0) || 2 * fitting >= below().count();
        // The header of a pandas series has one name, too, but in its last cell.
        let is_series =
            evidence <= Some(0) && matches!(&names[..], [_, .., last] if !last.is_empty());
        (
            evidence,
            filled > 1 || is_series,
            fits,
            Reverse(row.line),
            fitting,
            (filled, names.len()),
        )
    }
}

/// Fails if another delimiter suits a table without a header as well as the chosen one.
fn check_unambiguous(samples: &[Sample], chosen: &Sample) -> Result<(), ReadError> {
    let is_even = |sample: &&Sample| {
        let len = sample.usual_len(0).unwrap_or(0);
        len > 1
            && sample
                .rows
                .iter()
                .all(|row| row.len() == len && row.stray_quote.is_none())
    };
    let mut others = samples
        .iter()
        .filter(is_even)
        .map(|sample| sample.dialect.delimiter);
    let one = chosen.dialect.delimiter;
    match others.find(|other| *other != one) {
        Some(other) => {
            let (one, other) = (one.escape_ascii(), other.escape_ascii());
            let why = format!("both `{one}` and `{other}` may separate the cells: add --delimiter");
            Err(ReadError::invalid(0, why))
        }
        None => Ok(()),
    }
}

fn filled(names: &[String]) -> usize {
    names.iter().filter(|name| !name.is_empty()).count()
}

pub(super) fn names_of(row: &Record) -> Vec<String> {
    let name = |cell| trim(&String::from_utf8_lossy(cell)).to_owned();
    row.cells().map(name).collect()
}

/// Returns how many of the needed columns a row has by name, or `None` if it lacks a column. A
/// position is no evidence for a header, because every row has it.
fn evidence(names: &[String], mapping: &Mapping) -> Option<usize> {
    missing(names, mapping).is_none().then(|| match mapping {
        Mapping::Own => 2,
        _ => mapping
            .columns()
            .filter(|it| names_column(names, it))
            .count(),
    })
}

fn names_column(names: &[String], name: &str) -> bool {
    !is_number(names, name) && by_name(names, name).is_some()
}

/// Returns a column that the mapping needs and `names` lack.
fn missing<'a>(names: &[String], mapping: &'a Mapping) -> Option<&'a str> {
    let lacks = |name: &str| column(names, name).is_none();
    match mapping {
        Mapping::Own => ["key", "value"].into_iter().find(|name| {
            ["", "_hex", "_base64"]
                .iter()
                .all(|form| lacks(&format!("{name}{form}")))
        }),
        Mapping::Named { .. } => mapping
            .columns()
            .map(String::as_str)
            .find(|name| lacks(name)),
    }
}
