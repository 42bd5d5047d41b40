//! `ScanOptions`: the arguments of `SCAN` and its relatives.

use bytes::Bytes;

use super::{Glob, Keyword, SYNTAX, integer};
use crate::resp::Reply;

/// Ten times Redis's default, because a page takes a round trip to the replicas.
const DEFAULT_COUNT: u32 = 100;
const MAX_COUNT: i64 = 1_000;

#[derive(Clone, Debug)]
pub(crate) struct ScanOptions {
    pub(crate) cursor: u64,
    pub(crate) pattern: Glob,
    pub(crate) count: u32,
    pub(crate) type_name: Option<Bytes>,
    has_values: bool,
}

impl ScanOptions {
    /// Parses the words from the cursor on.
    pub(crate) fn parse(words: &[Bytes], command: &str) -> Result<Self, Reply> {
        let cursor = str::from_utf8(&words[0])
            .ok()
            .and_then(|it| it.parse().ok());
        let mut options = Self {
            cursor: cursor.ok_or(Reply::error("ERR invalid cursor"))?,
            pattern: Glob::any(),
            count: DEFAULT_COUNT,
            type_name: None,
            has_values: true,
        };
        let mut words = words[1..].iter();
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or(SYNTAX);
            match Keyword::of(word).as_str() {
                "match" => options.pattern = Glob::new(value()?)?,
                "count" => match integer(value()?)? {
                    ..1 => return Err(SYNTAX),
                    count => options.count = count.min(MAX_COUNT) as u32,
                },
                "type" if command == "scan" => options.type_name = Some(value()?.clone()),
                "novalues" if command == "hscan" => options.has_values = false,
                "noscores" if command == "zscan" => options.has_values = false,
                _ => return Err(SYNTAX),
            }
        }
        Ok(options)
    }

    /// Returns the matching names with their values. Redis also scans a small value in one page.
    pub(super) fn only_page(&self, mut all: Vec<(Bytes, Option<Bytes>)>) -> Result<Reply, Reply> {
        self.pattern
            .check_cost(all.iter().map(|it| it.0.len()).sum())?;
        all.retain(|it| self.pattern.matches(&it.0));
        let found = all
            .into_iter()
            .flat_map(|(name, value)| [Some(name), value.filter(|_| self.has_values)]);
        let found = Reply::Array(found.flatten().map(Reply::Bulk).collect());
        Ok(Reply::Array(vec![Reply::text(0), found]))
    }
}
