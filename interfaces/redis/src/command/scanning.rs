//! `ScanOptions`: the arguments of `SCAN` and `HSCAN`.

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
    pub(super) has_values: bool,
}

impl ScanOptions {
    /// Parses the words from the cursor on.
    pub(crate) fn parse(words: &[Bytes], is_of_hash: bool) -> Result<Self, Reply> {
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
                "type" if !is_of_hash => options.type_name = Some(value()?.clone()),
                "novalues" if is_of_hash => options.has_values = false,
                _ => return Err(SYNTAX),
            }
        }
        Ok(options)
    }
}
