//! Lists, which fold sorted scans by a delimiter.
//!
//! A seek costs a round trip to most nodes. So a list reads whole pages, and seeks only if a page
//! ends inside a common prefix.

use std::time::Duration;

use dunlin_client::{Consistency, Entry, Key, boxed};
use dunlin_front::Boxed;
use dunlin_protocol::message::Direction;
use tokio::time::Instant;

use super::{Bucket, Digests};
use crate::error::{Code, Result};

/// After this time, a list returns what it has. The C++ SDK waits for 3 s.
const SOFT_LIMIT: Duration = Duration::from_secs(2);
/// After this time, a list that must not be empty fails.
const HARD_LIMIT: Duration = Duration::from_secs(50);
/// Keys in the smallest and largest scan pages.
const MIN_PAGE: usize = 32;
const MAX_PAGE: usize = 1_024;
/// Most keys in the first page of a list with a delimiter, which may all be in one folder.
const FIRST_PAGE: usize = 128;
/// Maximum size of the names in a list. A thousand keys of S3's greatest length fit.
const MAX_BYTES: usize = 1 << 20;

/// What to list.
#[derive(Default, Debug)]
pub struct Listing<'a> {
    pub prefix: &'a str,
    /// Empty for none.
    pub delimiter: &'a str,
    /// The list begins after this position.
    pub after: Vec<u8>,
    /// Maximum number of items and common prefixes together.
    pub limit: usize,
    /// Whether the client can continue after an empty page.
    pub may_be_empty: bool,
}

/// A page of a list.
#[derive(Debug)]
pub struct Page<T> {
    /// The items with their keys.
    pub items: Vec<(String, T)>,
    pub prefixes: Vec<String>,
    /// The position after which the list continues, if it is truncated.
    pub next: Option<Vec<u8>>,
}

impl Listing<'_> {
    /// Begins after a key, or after its common prefix if it has one.
    pub fn start_after(&mut self, marker: &str) {
        self.after = self
            .common_prefix(marker)
            .map_or_else(|| marker.into(), end_of);
    }

    pub(super) fn common_prefix<'k>(&self, key: &'k str) -> Option<&'k str> {
        let rest = key
            .strip_prefix(self.prefix)
            .filter(|_| !self.delimiter.is_empty())?;
        Some(&key[..self.prefix.len() + rest.find(self.delimiter)? + self.delimiter.len()])
    }
}

/// Returns the position after all UTF-8 keys with a prefix.
fn end_of(prefix: &str) -> Vec<u8> {
    [prefix.as_bytes(), &[0xff]].concat()
}

impl<T> Page<T> {
    pub fn count(&self) -> usize {
        self.items.len() + self.prefixes.len()
    }

    /// Returns the highest key or common prefix.
    pub fn last(&self) -> Option<&str> {
        self.items
            .last()
            .map(|(key, _)| key)
            .max(self.prefixes.last())
            .map(String::as_str)
    }
}

/// A listed object or part.
#[derive(Debug)]
pub struct Summary {
    pub len: u64,
    pub modified: dunlin_client::Millis,
    pub digests: Digests,
}

impl Summary {
    pub(super) fn of<'a>(key: &'a str, entry: &Entry) -> Option<(&'a str, Self)> {
        Some((
            key,
            Self {
                len: entry.value_len,
                modified: entry.version.wall(),
                digests: Digests::of_entry(entry),
            },
        ))
    }
}

impl Bucket {
    /// Lists objects. Keys that are not UTF-8 are left out.
    pub fn list<'a>(&'a self, listing: &'a Listing<'_>) -> Boxed<'a, Result<Page<Summary>>> {
        boxed(self.fold(&[], listing, self.levels.read(&self.client), Summary::of))
    }

    /// Lists the keys that begin with `namespace`. `item_of` gets the rest of each key, and returns
    /// its name in the list, or `None` to skip it.
    pub(super) async fn fold<T>(
        &self,
        namespace: &[u8],
        listing: &Listing<'_>,
        level: Option<Consistency>,
        item_of: for<'k> fn(&'k str, &Entry) -> Option<(&'k str, T)>,
    ) -> Result<Page<T>> {
        let mut page = Page {
            items: Vec::new(),
            prefixes: Vec::new(),
            next: None,
        };
        let prefix = [namespace, listing.prefix.as_bytes()].concat();
        if listing.limit == 0 || prefix.len() > Key::MAX_LEN {
            Box::pin(self.client.resolve_keyspace()).await?;
            return Ok(page);
        }
        let (began, mut after) = (Instant::now(), listing.after.clone());
        // One more key shows whether the list is truncated.
        let (mut size, mut bytes) = (listing.limit + 1, 0);
        if !listing.delimiter.is_empty() {
            size = size.min(FIRST_PAGE);
        }
        loop {
            let mut position = [namespace, &after].concat();
            position.truncate(Key::MAX_LEN);
            let scan = self
                .client
                .scan()
                .prefix(prefix.clone())
                .sorted()
                .attributes_only();
            // No UTF-8 begins with this byte, and internal keys come after it.
            let scan = scan
                .end([namespace, &[0xf5]].concat())
                .resume(Direction::Ascending.cursor(Key::new(position).ok()));
            let mut pages = scan.consistency(level).page_size(size as u32).pages();
            let before = page.count();
            for entry in boxed(pages.advance()).await?.unwrap_or_default() {
                let key = &entry.key.as_bytes()[namespace.len()..];
                let text = str::from_utf8(key).ok().filter(|_| *key > *after);
                let item = text.and_then(|key| item_of(key, &entry));
                let Some((name, item)) = item.filter(|(name, _)| name.starts_with(listing.prefix))
                else {
                    continue;
                };
                if page.count() == listing.limit || bytes >= MAX_BYTES {
                    return Ok(Page {
                        next: Some(after),
                        ..page
                    });
                }
                if let Some(common) = listing.common_prefix(name) {
                    page.prefixes.push(common.to_owned());
                    after = end_of(common);
                } else {
                    page.items.push((name.to_owned(), item));
                    key.clone_into(&mut after);
                }
                bytes += after.len();
            }
            if pages.is_over() {
                return Ok(page);
            }
            let reached = pages.cursor().and_then(|it| it.after.as_ref());
            let reached = reached
                .and_then(|it| it.as_bytes().strip_prefix(namespace))
                .unwrap_or_default();
            // Among large folders, most of each page is wasted.
            let is_wasted = *after > *reached && page.count() <= before + 1;
            size = if is_wasted { size / 4 } else { size * 8 }.clamp(MIN_PAGE, MAX_PAGE);
            after = after.max(reached.to_vec());
            if began.elapsed() > SOFT_LIMIT && (listing.may_be_empty || page.count() > 0) {
                return Ok(Page {
                    next: Some(after),
                    ..page
                });
            }
            if began.elapsed() > HARD_LIMIT {
                let message = "the list has found only deleted keys so far: use ListObjectsV2 with a higher max-keys, or a longer prefix";
                return Err(Code::SlowDown.because(message));
            }
        }
    }
}
