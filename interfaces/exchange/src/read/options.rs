//! [`ReadOptions`]: what a reader cannot detect.

use std::time::Duration;

use super::template::KeyTemplate;
use crate::format::Format;

/// How a file is read. By default it has Dunlin's own fields, and all else is sniffed.
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct ReadOptions {
    /// The column or field of the keys.
    pub key: Option<String>,
    /// The pattern for the keys. It takes the place of `key`.
    pub key_template: Option<KeyTemplate>,
    /// The column or field of the values. Without it but with `key`, a value is its row as JSON.
    pub value: Option<String>,
    /// The format.
    pub format: Option<Format>,
    /// The format that the file's name tells. It counts if the content leaves a doubt.
    pub likely_format: Option<Format>,
    /// Whether each line has a key, a tab and a value, as `dunlin scan` prints them.
    pub is_listing: bool,
    /// The encoding of a file without a byte order mark.
    pub encoding: Option<Encoding>,
    /// The character between the cells of a table.
    pub delimiter: Option<u8>,
    /// Where the columns of a table are named.
    pub header: Header,
    /// Whether quotes in a table are characters like others.
    pub ignores_quotes: bool,
    /// Whether the white space around the cells of a table is removed.
    pub trims: bool,
    /// Time to live of rows that name no expiry. Zero means never.
    pub ttl: Option<Duration>,
    /// Maximum number of consecutive rows that are empty or bad. The default is 2,000,000, and
    /// 100,000 bad rows before the first good one.
    pub max_skipped: Option<u64>,
}

impl ReadOptions {
    /// Returns whether one of the options is set that only a table has.
    pub fn shapes_a_table(&self) -> bool {
        self.delimiter.is_some()
            || self.header != Header::Sniffed
            || self.ignores_quotes
            || self.trims
    }
}

/// Where the columns of a table are named.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub enum Header {
    /// In the first row that has the columns of the key and the value.
    #[default]
    Sniffed,
    /// In this line, counted from 1.
    Line(u64),
    /// Nowhere. The columns are called 1, 2 and so on.
    Absent,
}

/// An encoding of text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Encoding(pub(super) &'static encoding_rs::Encoding);

impl Encoding {
    /// Returns the encoding with this name, such as `windows-1252`, `latin1` or `shift_jis`.
    pub fn named(name: &str) -> Option<Self> {
        let name = name.to_ascii_lowercase();
        let name = match name.as_str() {
            "latin-1" => "latin1",
            "utf16" | "utf-16-le" => "utf-16le",
            "utf-16-be" => "utf-16be",
            "utf-8-sig" => "utf-8",
            "cp932" => "shift_jis",
            "macroman" | "mac-roman" => "macintosh",
            name => name,
        };
        encoding_rs::Encoding::for_label_no_replacement(name.as_bytes()).map(Self)
    }
}
