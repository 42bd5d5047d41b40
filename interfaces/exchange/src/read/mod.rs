//! [`Reader`]: turns a file into rows.
//!
//! `input` unpacks and decodes the bytes. `table`, `json` and `listing` cut the text into records,
//! `layout` finds a table's delimiter and header, `columns` names its columns, and `fields` and
//! `template` say what a record means. `parts` puts large values together, and `gap` stops input
//! without rows. What is ambiguous is an error or gets a note, and is never guessed in silence.

mod columns;
mod fields;
mod gap;
mod input;
mod json;
mod layout;
mod listing;
mod objects;
mod options;
mod parts;
mod records;
mod table;
mod template;

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, ErrorKind, Read};

use bytes::Bytes;
use dunlin_protocol::Status;

use self::fields::Piece;
use self::input::Input;
use self::json::Json;
use self::parts::Joiner;
use self::table::Table;
use crate::format::Format;
use crate::row::{Expiry, Row};

pub use options::{Encoding, Header, ReadOptions};
pub use template::{KeyTemplate, TemplateError};

/// Maximum length of a row in the file, in bytes of UTF-8.
pub const MAX_ROW_LEN: usize = 8 << 20;

/// What a reader finds next.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Item {
    /// A row, with the line at which it begins. Unless it [is whole](Row::is_whole), the next items
    /// are the parts of its value. A bad row or an error in their place means that it has failed.
    /// The line is 0 if the row comes from no file.
    Row(u64, Row),
    /// More bytes of the latest row's value.
    Part(Bytes),
    /// A row that makes no sense. The reader continues after it.
    Bad(Remark),
    /// Something that the user should know. Each kind is told once.
    Note(Remark),
}

/// What there is to say about a line.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Remark {
    /// The number of the line, from 1. Zero stands for the whole file.
    pub line: u64,
    /// The cause, and what to do. It may quote the file, control characters included.
    pub text: String,
    /// The key of a row that has no line.
    pub key: Option<Bytes>,
}

/// Why the rest of a file cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{remark}")]
#[non_exhaustive]
pub struct ReadError {
    /// `InvalidArgument` if the content is wrong, or else `Local`.
    pub status: Status,
    /// Where, and why.
    pub remark: Remark,
}

/// The rows of a file or a pipe. It ends after its first error.
pub struct Reader {
    input: Input,
    source: Source,
    joiner: Joiner,
    /// Items that were found and not yet returned.
    items: VecDeque<Item>,
    /// What is returned after them, if the input has ended.
    end: Option<Option<ReadError>>,
    /// The expiry of rows that name no time.
    expiry: Option<Expiry>,
    /// Whether a note has said that an export is read by other columns than its own.
    has_told_remapping: bool,
    /// Whether a note has said that the template may give different rows the same key.
    has_told_ambiguity: bool,
    /// Whether the source has had a row, good or bad.
    has_rows: bool,
}

enum Source {
    Json(Json),
    Table(Box<Table>),
    Listing,
    Empty,
}

/// What a source finds next.
enum Found {
    Piece(u64, Piece),
    Bad(Remark),
    Note(Remark),
}

impl Reader {
    /// Reads the beginning of `input`, and finds out how it was saved. It needs no buffer.
    ///
    /// # Errors
    /// Fails if the input is no text, or a table without the columns that `options` name.
    pub fn new(
        input: impl Read + Send + 'static,
        options: &ReadOptions,
    ) -> Result<Self, ReadError> {
        let unreadable = |error| ReadError::of(0, &error);
        let mut input = if options.is_listing {
            Input::of_bytes(input)
        } else {
            Input::of_text(input, options.encoding)
        }
        .map_err(unreadable)?;
        input.gap.limit = options.max_skipped;
        let source = if options.is_listing {
            Source::Listing
        } else {
            let signs = input.first_signs().map_err(unreadable)?;
            let is_json = match (options.format, &signs[..]) {
                (Some(format), _) => format == Format::JsonLines,
                (None, b"{\"" | b"{}" | b"[{" | b"[]" | b"{" | b"[") => true,
                (None, _) => options.likely_format == Some(Format::JsonLines),
            };
            match is_json {
                _ if signs.is_empty() && input.is_at_hand() => Source::Empty,
                true if options.shapes_a_table() => {
                    let why = "it is JSON: leave out the options for tables, or add --format csv";
                    return Err(ReadError::invalid(0, why));
                }
                true => Source::Json(Json::new(options)),
                false => Source::Table(Box::new(Table::new(&mut input, options)?)),
            }
        };
        Ok(Self {
            input,
            source,
            joiner: Joiner::default(),
            items: VecDeque::new(),
            end: None,
            expiry: options.ttl.map(Expiry::of_ttl),
            has_told_remapping: false,
            has_told_ambiguity: false,
            has_rows: false,
        })
    }

    /// Prepares keys for a merging keyspace: the template escapes the cells that it puts into the
    /// name of a map or set.
    pub fn escape_names(&mut self) {
        let mapping = match &mut self.source {
            Source::Json(json) => &mut json.mapping,
            Source::Table(table) => &mut table.mapping,
            Source::Listing | Source::Empty => return,
        };
        if let fields::Mapping::Named { key, .. } = mapping {
            key.escape_names();
        }
    }

    /// Reads one record. Returns `false` at the end.
    fn advance(&mut self) -> Result<bool, ReadError> {
        let found = match &mut self.source {
            Source::Json(json) => json.next(&mut self.input)?,
            Source::Table(table) => table.next(&mut self.input)?,
            Source::Listing => listing::next(&mut self.input)?,
            Source::Empty => None,
        };
        self.has_rows |= matches!(found, Some(Found::Piece(..) | Found::Bad(_)));
        match found {
            Some(Found::Piece(line, mut piece)) => {
                if let (Some(expiry), false) = (self.expiry, piece.names_expiry) {
                    piece.row.expiry = expiry;
                }
                if piece.is_remapped && !std::mem::replace(&mut self.has_told_remapping, true) {
                    let text = "this is an export, but its attributes and expiry are not applied. To restore it, leave out --key and --value";
                    self.joiner.note(Remark::new(line, text), &mut self.items);
                }
                if let Some(text) = piece.ambiguity.take()
                    && !std::mem::replace(&mut self.has_told_ambiguity, true)
                {
                    self.joiner.note(Remark::new(line, text), &mut self.items);
                }
                if piece.row.value.is_empty() && !piece.row.is_whole() {
                    self.input.count_empty_row()?
                } else {
                    self.input.gap.close()
                }
                self.joiner.piece(line, piece, &mut self.items);
            }
            Some(Found::Bad(remark)) => {
                let line = remark.line;
                self.joiner.bad(remark, &mut self.items);
                self.input.gap.bad += 1;
                self.input
                    .gap
                    .check()
                    .map_err(|why| ReadError::invalid(line, why))?;
            }
            Some(Found::Note(remark)) => self.joiner.note(remark, &mut self.items),
            None => {
                self.joiner.abandon(&mut self.items);
                // That is also what a program leaves that has failed.
                if !self.has_rows {
                    self.items
                        .push_back(Item::Note(Remark::new(0, "it is empty")));
                }
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Iterator for Reader {
    type Item = Result<Item, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(item) = self.items.pop_front() {
                return Some(Ok(item));
            }
            if let Some(end) = &mut self.end {
                return end.take().map(Err);
            }
            self.end = match self.advance() {
                Ok(true) => None,
                Ok(false) => Some(None),
                Err(error) => Some(Some(error)),
            };
        }
    }
}

impl Remark {
    /// Creates a remark about a line.
    pub fn new(line: u64, text: impl Into<String>) -> Self {
        let text = text.into();
        Self {
            line,
            text,
            key: None,
        }
    }

    /// Creates a remark about a row that has no line.
    pub fn of_key(key: &[u8], text: impl Into<String>) -> Self {
        Self {
            key: Some(Bytes::copy_from_slice(key)),
            ..Self::new(0, text)
        }
    }
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(key) = &self.key {
            let text =
                str::from_utf8(key).map_or_else(|_| key.escape_ascii().to_string(), String::from);
            write!(f, "key `{text:.4096}`: ")?;
        }
        match self.line {
            0 => f.write_str(&self.text),
            line => write!(f, "line {line}: {}", self.text),
        }
    }
}

impl ReadError {
    fn invalid(line: u64, text: impl Into<String>) -> Self {
        Self {
            status: Status::InvalidArgument,
            remark: Remark::new(line, text),
        }
    }

    fn too_long(line: u64) -> Self {
        let most = MAX_ROW_LEN >> 20;
        let text = format!("the row has more than {most} MiB, which is the limit");
        Self::invalid(
            line,
            format!("{text}. Does it lack a quote, a bracket or its line end?"),
        )
    }

    /// Describes an error of the input.
    pub fn of(line: u64, error: &io::Error) -> Self {
        match error.kind() {
            ErrorKind::InvalidData => Self::invalid(line, error.to_string()),
            ErrorKind::UnexpectedEof | ErrorKind::InvalidInput => {
                Self::invalid(line, format!("the gzip is cut off or damaged: {error}"))
            }
            _ => Self {
                status: Status::Local,
                remark: Remark::new(line, format!("cannot read: {error}")),
            },
        }
    }
}

/// Returns whether a line opens or closes a code block of Markdown.
fn is_fence(line: &[u8]) -> bool {
    let language = line.trim_ascii().strip_prefix(b"```");
    language.is_some_and(|word| word.iter().all(u8::is_ascii_alphanumeric))
}

/// Returns the beginning of a text, for a message.
fn excerpt(text: &str) -> String {
    const SHOWN: usize = 40;
    match text.char_indices().nth(SHOWN) {
        Some((end, _)) => format!("`{}..`", &text[..end]),
        None => format!("`{text}`"),
    }
}

/// Lists the first of some names, for a message.
fn listed<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    const SHOWN: usize = 12;
    let mut names = names.into_iter();
    let mut shown: Vec<_> = names.by_ref().take(SHOWN).map(excerpt).collect();
    shown.extend(names.next().map(|_| "..".to_owned()));
    if shown.is_empty() {
        "none".to_owned()
    } else {
        shown.join(", ")
    }
}
