//! [`Table`]: reads CSV and its relatives.

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};

use dunlin_protocol::forms::trim;

use super::columns::{column, unique};
use super::fields::{Content, Field, Mapping, Piece, foreign, is_own};
use super::input::{Input, NO_TEXT, ZERO_BYTE};
use super::layout::{Layout, names_of};
use super::options::ReadOptions;
use super::records::Record;
use super::{Found, ReadError, Remark, excerpt, is_fence, listed};
use crate::spreadsheet::{MARK, is_rounded};

pub(super) struct Table {
    layout: Layout,
    /// A unique name for each column.
    columns: Vec<String>,
    /// Number of cells that a row needs. It may lack the unnamed columns at the end.
    min_len: usize,
    pub(super) mapping: Mapping,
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
    RepeatedName,
    Unnamed,
    Fence,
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
        let mut min_len = named.map_or(0, |last| last + 1);
        let mut columns = unique(&layout.names);
        let mut mapping = Mapping::of(options);
        match &mut mapping {
            Mapping::Own => {
                let mut seen = BTreeSet::new();
                let all = layout.names.iter().zip(&mut columns);
                for (name, column) in all.filter(|(name, _)| !name.is_empty()) {
                    *column = name.to_ascii_lowercase();
                    if !is_own(column) {
                        return Err(wrong(foreign(column)));
                    }
                    if !seen.insert(column.clone()) {
                        return Err(wrong(format!(
                            "two columns are called `{column}`: choose with --key and --value. The second one is `{column}.1`"
                        )));
                    }
                }
            }
            Mapping::Named { key, value } => {
                for name in key.columns.iter_mut().chain(value) {
                    if let Some(at) = column(&layout.names, name) {
                        name.clone_from(&columns[at]);
                        min_len = min_len.max(at + 1);
                    }
                }
            }
        }
        let mut notes = Notes::default();
        let renamed = layout.names.iter().zip(&columns).filter(|(name, column)| {
            !name.is_empty() && !name.eq_ignore_ascii_case(column) && is_stored(&mapping, name)
        });
        let renamed = Vec::from_iter(renamed.map(|(_, column)| column.as_str()));
        if !renamed.is_empty() {
            notes.add(Oddity::RepeatedName, layout.header_line, || {
                let names = listed(renamed);
                format!("a repeated name means its first column. The others are called {names}")
            });
        }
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
            min_len,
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
            if line <= self.layout.header_line || is_hint {
                continue;
            }
            if record.is_blank() {
                input.count_empty_row()?;
                continue;
            }
            if self.layout.rows_above > 0 && record.len() == 1 && record.cells().all(is_fence) {
                let text = "this Markdown code fence is left out";
                self.notes.add(Oddity::Fence, line, || text.to_owned());
                input.count_empty_row()?;
                continue;
            }
            if self.is_header() {
                let text = "the header is repeated here, and left out";
                self.notes
                    .add(Oddity::RepeatedHeader, line, || text.to_owned());
                input.count_empty_row()?;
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
                "cell {cell} has text after its closing quote. Double the quotes within a cell, or add --no-quotes"
            ));
        }
        let (len, columns) = (record.len(), self.columns.len());
        // An empty cell too many may have been pushed there by a delimiter that lacks quotes.
        let is_usual = len <= layout.names.len() || len == layout.usual_len;
        let is_rest_empty = record
            .cells()
            .skip(columns)
            .all(|cell| cell.trim_ascii().is_empty());
        if len >= self.min_len && is_usual && is_rest_empty {
            return Ok(());
        }
        let delimiter = layout.dialect.delimiter.escape_ascii();
        let cells = if len == 1 { "cell" } else { "cells" };
        let advice = match len > columns {
            true if len == columns + 1
                && len == layout.usual_len
                && !layout.names[0].is_empty() =>
            {
                format!(
                    ". A cell with a `{delimiter}` needs quotes. If the rows begin with names, as from R, add --key '' --header-row {}",
                    layout.header_line
                )
            }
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
                if self.record.inner_lines > 0 && line_end.starts_with('\r') {
                    Cow::Owned(text.replace(line_end, "\n"))
                } else {
                    Cow::Borrowed(text)
                },
            );
        }
        let all = || self.columns.iter().zip(&cells).enumerate();
        let is_unnamed = |at: usize| self.layout.names[at].is_empty();
        let is_field = |at| !is_unnamed(at) || !matches!(self.mapping, Mapping::Own);
        let named = all().filter(|(at, _)| is_field(*at));
        let fields: Vec<Field<'_>> = named
            .map(|(_, (name, cell))| (name.as_str(), Content::Cell(cell)))
            .collect();
        let piece = self.mapping.apply(&fields, || {
            let member = |(at, (name, cell)): (usize, (&String, &Cow<'_, str>))| {
                let is_padding = is_unnamed(at)
                    && (cell.is_empty() || at >= self.min_len && trim(cell).is_empty());
                (!is_padding).then(|| (name.clone(), cell.as_ref().into()))
            };
            let object = serde_json::Value::Object(all().filter_map(member).collect());
            object.to_string().into_bytes()
        })?;
        if self.is_export {
            return Ok(piece);
        }
        let (notes, line) = (&mut self.notes, self.record.line);
        for (at, (name, cell)) in all() {
            let shown = || excerpt(cell);
            if !is_field(at) || !is_stored(&self.mapping, name) {
                // A delimiter without quotes may have pushed the end of a value there.
                if at >= self.min_len && !trim(cell).is_empty() {
                    notes.add(Oddity::Unnamed, line, || {
                        format!(
                            "{} is in the unnamed `{name}`, which is not stored",
                            shown()
                        )
                    });
                }
                continue;
            }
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
                    format!(
                        "{} keeps its apostrophe, because the table lacks the columns `key_hex` and `value_hex` of an export",
                        shown()
                    )
                });
            }
        }
        if self.record.inner_lines > 0 {
            let delimiter = char::from(self.layout.dialect.delimiter);
            let per_row = self.record.len() - 1;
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

/// Returns whether the cells of a column become part of a key or a value.
fn is_stored(mapping: &Mapping, name: &str) -> bool {
    let is_chosen = matches!(mapping, Mapping::Named { value: Some(_), .. });
    !is_chosen || mapping.columns().any(|it| it == name)
}
