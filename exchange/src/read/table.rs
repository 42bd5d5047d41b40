//! [`Table`]: reads CSV and its relatives.

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};

use dunlin_protocol::forms::trim;

use super::fields::{Content, Field, Mapping, Piece, foreign, is_own};
use super::input::{Input, NO_TEXT, ZERO_BYTE};
use super::layout::{Layout, column, names_of};
use super::options::ReadOptions;
use super::records::Record;
use super::{Found, ReadError, Remark, excerpt};
use crate::spreadsheet::{MARK, is_rounded};

pub(super) struct Table {
    layout: Layout,
    /// The names of the columns, without the unnamed ones at the end.
    columns: Vec<String>,
    mapping: Mapping,
    /// The column of the keys, if there is a plain one.
    key: Option<usize>,
    /// Whether Dunlin has written the table. Only then do its cells have marks.
    is_export: bool,
    trims: bool,
    record: Record,
    /// A row that has waited for its notes.
    found: Option<Found>,
    notes: Notes,
}

/// What looks odd, and may be right all the same.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Oddity {
    Title,
    Spaced,
    RepeatedHeader,
    Padding,
    Mark,
    Rounded,
    JoinedRows,
    Total,
}

#[derive(Default)]
struct Notes {
    waiting: VecDeque<Remark>,
    told: BTreeSet<Oddity>,
}

impl Notes {
    fn add(&mut self, oddity: Oddity, line: u64, text: impl FnOnce() -> String) {
        if self.told.insert(oddity) {
            self.waiting.push_back(Remark::new(line, text()));
        }
    }
}

impl Table {
    pub(super) fn new(input: &mut Input, options: &ReadOptions) -> Result<Self, ReadError> {
        let layout = Layout::of(input, options)?;
        let wrong = |why: String| ReadError::invalid(layout.header_line, why);
        let named = layout.names.iter().rposition(|name| !name.is_empty());
        let mut columns = layout.names[..named.map_or(0, |last| last + 1)].to_vec();
        let mut mapping = Mapping::of(options);
        let key = match &mut mapping {
            Mapping::Own => {
                columns
                    .iter_mut()
                    .for_each(|name| name.make_ascii_lowercase());
                if let Some(name) = columns
                    .iter()
                    .find(|name| !name.is_empty() && !is_own(name))
                {
                    return Err(wrong(foreign(name)));
                }
                column(&columns, "key")
            }
            Mapping::Named { key, value } => {
                for name in [&mut *key].into_iter().chain(value) {
                    if let Some(at) = column(&columns, name) {
                        name.clone_from(&columns[at]);
                    }
                }
                column(&columns, key)
            }
        };
        let is_used = |name: &String| match &mapping {
            Mapping::Named {
                key,
                value: Some(value),
            } => name == key || name == value,
            _ => !name.is_empty(),
        };
        let mut seen = BTreeSet::new();
        if let Some(name) = columns
            .iter()
            .find(|name| is_used(name) && !seen.insert(*name))
        {
            return Err(wrong(format!(
                "two columns are called {}: rename one",
                excerpt(name)
            )));
        }
        let mut notes = Notes::default();
        if layout.rows_above > 0 {
            notes.add(Oddity::Title, layout.header_line, || {
                match layout.rows_above {
                    1 => "this is the header. The row above it is left out".to_owned(),
                    rows => format!("this is the header. The {rows} rows above it are left out"),
                }
            });
        }
        if layout.dialect.skips_spaces && !options.trims {
            let text = "the spaces that follow the delimiters are left out";
            notes.add(Oddity::Spaced, layout.header_line, || text.to_owned());
        }
        Ok(Self {
            is_export: layout.is_export(),
            trims: options.trims,
            record: Record::default(),
            found: None,
            layout,
            columns,
            mapping,
            key,
            notes,
        })
    }

    pub(super) fn next(&mut self, input: &mut Input) -> Result<Option<Found>, ReadError> {
        loop {
            if let Some(note) = self.notes.waiting.pop_front() {
                return Ok(Some(Found::Note(note)));
            }
            if let Some(found) = self.found.take() {
                return Ok(Some(found));
            }
            if !self.record.read(input, self.layout.dialect)? {
                return Ok(None);
            }
            let (record, line) = (&self.record, self.record.line);
            let is_hint = self.layout.has_hint && line == 1;
            if line <= self.layout.header_line || is_hint || record.is_blank() {
                continue;
            }
            if self.is_header() {
                let text = "the header is repeated here, and left out";
                self.notes
                    .add(Oddity::RepeatedHeader, line, || text.to_owned());
                continue;
            }
            let shape = self.check_shape();
            if let (Err(why), 1..) = (&shape, record.inner_lines) {
                // Nobody can tell which of the following lines are rows.
                let last = line + record.inner_lines;
                let why = format!(
                    "a quote opens here, and seems not to be closed: the row runs to line {last}, and {why}"
                );
                return Err(ReadError::invalid(line, why));
            }
            self.found = Some(match shape.and_then(|()| self.piece()) {
                Ok(piece) => Found::Piece(line, piece),
                Err(why) => Found::Bad(Remark::new(line, why)),
            });
        }
    }

    fn is_header(&self) -> bool {
        let names = &self.layout.names;
        let first = self.record.cells().next().map(<[u8]>::trim_ascii);
        self.layout.header_line > 0
            && first == names.first().map(String::as_bytes)
            && names_of(&self.record) == *names
    }

    /// Fails unless each cell certainly belongs to its column.
    fn check_shape(&self) -> Result<(), String> {
        let (record, layout) = (&self.record, &self.layout);
        if let Some(cell) = record.stray_quote {
            return Err(format!(
                "cell {cell} has text behind its closing quote. Double the quotes within a cell, or add --no-quotes"
            ));
        }
        let (len, columns) = (record.len(), self.columns.len());
        // An empty cell too many may have been pushed there by a delimiter that lacks quotes.
        let is_usual = len <= layout.names.len() || len == layout.usual_len;
        let is_rest_empty = record
            .cells()
            .skip(columns)
            .all(|cell| cell.trim_ascii().is_empty());
        if len >= columns && is_usual && is_rest_empty {
            return Ok(());
        }
        let delimiter = layout.dialect.delimiter.escape_ascii();
        let cells = if len == 1 { "cell" } else { "cells" };
        let advice = match len > columns {
            true => format!(". A cell with a `{delimiter}` needs quotes"),
            false => String::new(),
        };
        Err(format!("it has {len} {cells} instead of {columns}{advice}"))
    }

    fn piece(&mut self) -> Result<Piece, String> {
        let mut cells = Vec::with_capacity(self.columns.len());
        for cell in self.record.cells().take(self.columns.len()) {
            let text = str::from_utf8(cell).map_err(|_| NO_TEXT)?;
            if text.contains('\0') {
                return Err(ZERO_BYTE.to_owned());
            }
            let mut text = if self.trims { trim(text) } else { text };
            if self.is_export {
                text = text.strip_prefix(MARK).unwrap_or(text);
            }
            // What converts the line ends of a file also converts those within its cells.
            let line_end = str::from_utf8(self.record.line_end).unwrap_or_default();
            cells.push(
                match self.record.inner_lines > 0 && line_end.starts_with('\r') {
                    true => Cow::Owned(text.replace(line_end, "\n")),
                    false => Cow::Borrowed(text),
                },
            );
        }
        let all = || self.columns.iter().zip(&cells).enumerate();
        let named = all().filter(|(_, (name, _))| !name.is_empty());
        let fields: Vec<Field<'_>> = named
            .map(|(_, (name, cell))| (name.as_str(), Content::Cell(cell)))
            .collect();
        let piece = self.mapping.apply(&fields, || {
            let member = |(at, (name, cell)): (usize, (&String, &Cow<'_, str>))| {
                let name = match name.as_str() {
                    "" if cell.is_empty() => return None,
                    "" => format!("column {}", at + 1),
                    name => name.to_owned(),
                };
                Some((name, cell.as_ref().into()))
            };
            let object = serde_json::Value::Object(all().filter_map(member).collect());
            object.to_string().into_bytes()
        })?;
        if self.is_export {
            return Ok(piece);
        }
        let (notes, line) = (&mut self.notes, self.record.line);
        for (at, (name, cell)) in all() {
            let is_stored = match &self.mapping {
                Mapping::Named {
                    value: Some(value), ..
                } => name == value || Some(at) == self.key,
                _ => true,
            };
            if !is_stored {
                continue;
            }
            let shown = || excerpt(cell);
            if trim(cell).len() < cell.len() {
                notes.add(Oddity::Padding, line, || {
                    format!(
                        "{} is stored with the white space around it. --trim removes that",
                        shown()
                    )
                });
            }
            if is_rounded(cell) {
                notes.add(Oddity::Rounded, line, || {
                    format!(
                        "{} looks like a long number that a spreadsheet has rounded",
                        shown()
                    )
                });
            }
            if cell.starts_with(MARK) && matches!(self.mapping, Mapping::Own) {
                notes.add(Oddity::Mark, line, || {
                    format!("{} keeps its apostrophe, because the table lacks the columns `key_hex` and `value_hex` of an export", shown())
                });
            }
        }
        if self.record.inner_lines > 0 {
            let delimiter = char::from(self.layout.dialect.delimiter);
            let per_row = self.columns.len() - 1;
            let is_like_rows = |cell: &Cow<'_, str>| {
                let ends = cell.matches('\n').count();
                ends > 0 && cell.matches(delimiter).count() == ends * per_row
            };
            if cells.iter().any(is_like_rows) {
                let last = line + self.record.inner_lines;
                notes.add(Oddity::JoinedRows, line, || {
                    format!("a quoted cell runs to line {last}, and its lines look like rows. If they are, add --no-quotes")
                });
            }
        }
        let first = cells.iter().find(|cell| !cell.is_empty());
        let is_total = |cell: &&Cow<'_, str>| {
            let word = trim(cell).trim_end_matches(':');
            ["total", "totals", "grand total", "sum"]
                .iter()
                .any(|w| word.eq_ignore_ascii_case(w))
        };
        if let Some(cell) = first.filter(is_total) {
            notes.add(Oddity::Total, line, || {
                format!(
                    "the row {} may be a sum of the others, and is stored like them",
                    excerpt(cell)
                )
            });
        }
        Ok(piece)
    }
}
