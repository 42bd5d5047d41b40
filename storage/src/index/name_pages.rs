//! `NamePages`: keys in the order of their bytes, each with its partition, prefix-compressed.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use dunlin_protocol::PartitionId;

/// A longer page is split. A search reads half of a page.
const PAGE_BYTES: usize = if cfg!(test) { 40 } else { 640 };
/// Memory that a page takes besides its bound and entries, in the map and in the allocator.
const PAGE_OVERHEAD: usize = 112;
/// A page's capacity grows by this much.
const GROWTH: usize = 48;

/// A set of keys.
#[derive(Default)]
pub(crate) struct NamePages {
    /// Each page is listed under a bound at or below its first key, and above all earlier keys.
    pages: BTreeMap<Box<[u8]>, Vec<u8>>,
    len: u64,
    bytes: usize,
}

/// An entry of a page. Its key has exactly `shared` bytes in common with the key before, or with
/// the page's bound.
#[derive(Clone, Copy)]
struct Name<'a> {
    shared: usize,
    rest: &'a [u8],
    partition: PartitionId,
    /// Where the next entry begins.
    end: usize,
}

impl<'a> Name<'a> {
    #[inline]
    fn at(page: &'a [u8], mut at: usize) -> Option<Self> {
        let mut number = || {
            let first = usize::from(*page.get(at)?);
            at += 1 + first / 128;
            Some(match first {
                ..128 => first,
                _ => (first - 128) << 8 | usize::from(page[at - 1]),
            })
        };
        let (shared, len) = (number()?, number()?);
        let (partition, rest) = page[at..].split_first_chunk()?;
        Some(Self {
            shared,
            rest: &rest[..len],
            partition: PartitionId(u16::from_le_bytes(*partition)),
            end: at + 2 + len,
        })
    }

    /// Turns the key before into this one.
    fn follow(&self, key: &mut Vec<u8>) {
        key.truncate(self.shared);
        key.extend_from_slice(self.rest);
    }
}

fn encode(out: &mut Vec<u8>, shared: usize, rest: &[u8], partition: PartitionId) {
    for number in [shared, rest.len()] {
        if number >= 128 {
            out.push(128 | (number >> 8) as u8);
        }
        out.push(number as u8);
    }
    out.extend_from_slice(&partition.0.to_le_bytes());
    out.extend_from_slice(rest);
}

fn common(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// Returns the offset of the first entry at or above a key, what the key shares with the entry
/// before, and whether the page has the key.
fn search(bound: &[u8], page: &[u8], key: &[u8]) -> (usize, usize, bool) {
    let (mut at, mut matched) = (0, common(bound, key));
    while let Some(name) = Name::at(page, at).filter(|it| it.shared >= matched) {
        if name.shared == matched {
            let more = common(name.rest, &key[matched..]);
            match name.rest.get(more).cmp(&key.get(matched + more)) {
                Ordering::Less => matched += more,
                order => return (at, matched, order.is_eq()),
            }
        }
        at = name.end;
    }
    (at, matched, false)
}

fn weight(bound: &[u8], page: &Vec<u8>) -> usize {
    bound.len() + page.capacity() + PAGE_OVERHEAD
}

impl NamePages {
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// The memory that it takes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    fn add_page(&mut self, bound: &[u8], page: Vec<u8>) {
        self.bytes += weight(bound, &page);
        self.pages.insert(bound.into(), page);
    }

    /// Adds a key, unless it is there. `buffer` is scratch space.
    pub(crate) fn insert(&mut self, key: &[u8], partition: PartitionId, buffer: &mut Vec<u8>) {
        let upto = (Unbounded, Included(key));
        let Some((bound, page)) = self.pages.range_mut::<[u8], _>(upto).next_back() else {
            self.add_page(&[], Vec::new());
            return self.insert(key, partition, buffer);
        };
        let (at, matched, false) = search(bound, page, key) else {
            return;
        };
        buffer.clear();
        encode(buffer, matched, &key[matched..], partition);
        let mut end = at;
        if let Some(next) = Name::at(page, at).filter(|it| it.shared == matched) {
            let more = common(next.rest, &key[matched..]);
            encode(buffer, matched + more, &next.rest[more..], next.partition);
            end = next.end;
        }
        self.len += 1;
        self.bytes -= page.capacity();
        if page.capacity() < page.len() + buffer.len() {
            page.reserve_exact(buffer.len().max(GROWTH));
        }
        page.splice(at..end, buffer.iter().copied());
        let upper = (page.len() > PAGE_BYTES).then(|| split(bound, page));
        self.bytes += page.capacity();
        if let Some((bound, page)) = upper.flatten() {
            self.add_page(&bound, page);
        }
    }

    /// Removes a key, if it is there.
    pub(crate) fn remove(&mut self, key: &[u8]) {
        let upto = (Unbounded, Included(key));
        let Some((bound, page)) = self.pages.range_mut::<[u8], _>(upto).next_back() else {
            return;
        };
        let (at, _, is_there) = search(bound, page, key);
        let Some(gone) = Name::at(page, at).filter(|_| is_there) else {
            return;
        };
        let (mut end, mut new) = (gone.end, Vec::new());
        if let Some(next) = Name::at(page, end).filter(|it| it.shared > gone.shared) {
            let rest = [&key[gone.shared..next.shared], next.rest].concat();
            encode(&mut new, gone.shared, &rest, next.partition);
            end = next.end;
        }
        self.len -= 1;
        self.bytes -= weight(bound, page);
        page.splice(at..end, new);
        if page.is_empty() {
            let bound = bound.clone();
            self.pages.remove(&bound);
            return;
        }
        if page.capacity() > 2 * page.len() + GROWTH {
            page.shrink_to_fit();
        }
        self.bytes += weight(bound, page);
    }

    /// Visits the keys from `low` up to but excluding `high`, until `visit` returns `false`.
    /// Returns whether the range has ended.
    pub(crate) fn walk(
        &self,
        (low, high): (&[u8], &[u8]),
        is_reverse: bool,
        mut visit: impl FnMut(&[u8], PartitionId) -> bool,
    ) -> bool {
        let mut below = self.pages.range::<[u8], _>((Unbounded, Included(low)));
        let first = below.next_back().map_or(low, |(bound, _)| bound);
        let mut pages = (self.pages).range::<[u8], _>((Included(first), Excluded(high)));
        if !is_reverse {
            return pages.all(|(bound, page)| walk_page(bound, page, (low, high), &mut visit));
        }
        // A page can only be read forwards.
        let (mut keys, mut names) = (Vec::new(), Vec::new());
        pages.rev().all(|(bound, page)| {
            keys.clear();
            walk_page(bound, page, (low, high), |key, partition| {
                names.push((keys.len()..keys.len() + key.len(), partition));
                keys.extend_from_slice(key);
                true
            });
            (names.drain(..).rev()).all(|(key, partition)| visit(&keys[key], partition))
        })
    }
}

/// Visits a page's keys within the bounds. Returns `false` if `visit` has.
fn walk_page(
    bound: &[u8],
    page: &[u8],
    (low, high): (&[u8], &[u8]),
    mut visit: impl FnMut(&[u8], PartitionId) -> bool,
) -> bool {
    // The first key at or above `low` shares no less with it than with the key before.
    let (mut at, mut key) = if bound < low {
        (search(bound, page, low).0, low.to_vec())
    } else {
        (0, bound.to_vec())
    };
    while let Some(name) = Name::at(page, at) {
        name.follow(&mut key);
        if *key >= *high {
            break;
        }
        if !visit(&key, name.partition) {
            return false;
        }
        at = name.end;
    }
    true
}

/// Cuts off the upper half of a page, unless it has one entry. Returns it with its bound.
fn split(bound: &[u8], page: &mut Vec<u8>) -> Option<(Vec<u8>, Vec<u8>)> {
    let (mut at, mut key) = (0, bound.to_vec());
    let first = loop {
        let name = Name::at(page, at)?;
        name.follow(&mut key);
        if at > 0 && name.end > page.len() / 2 {
            break name;
        }
        at = name.end;
    };
    // The shortest bound that is above the lower half.
    let (bound, rest) = key.split_at(first.shared + 1);
    let mut upper = Vec::with_capacity(6 + rest.len() + page.len() - first.end);
    encode(&mut upper, bound.len(), rest, first.partition);
    upper.extend_from_slice(&page[first.end..]);
    *page = page[..at].to_vec();
    Some((bound.to_vec(), upper))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Many keys are prefixes of others, and some need two bytes for their lengths.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let piece = prop_oneof![
            9 => prop::sample::select(vec![vec![0], vec![7], vec![255]]),
            1 => Just(vec![7; 200]),
        ];
        prop::collection::vec(piece, 1..6).prop_map(|it| it.concat())
    }

    proptest! {
        #[test]
        fn it_is_an_ordered_set(
            changes in prop::collection::vec((key(), 0..3), 0..300),
            bounds in prop::collection::vec((key(), key(), any::<bool>()), 8),
        ) {
            let (mut names, mut model) = (NamePages::default(), BTreeMap::new());
            for (key, kind) in changes {
                let partition = PartitionId(key.len() as u16 * 3);
                if kind == 0 {
                    names.remove(&key);
                    model.remove(&key);
                } else {
                    names.insert(&key, partition, &mut Vec::new());
                    model.insert(key, partition);
                }
            }
            prop_assert_eq!(names.len(), model.len() as u64);
            for (low, high, is_reverse) in bounds.into_iter().filter(|it| it.0 < it.1) {
                let mut found = Vec::new();
                names.walk((&low, &high), is_reverse, |key, partition| {
                    found.push((key.to_vec(), partition));
                    true
                });
                if is_reverse {
                    found.reverse();
                }
                let expected = model.range(low..high).map(|(key, it)| (key.clone(), *it));
                prop_assert_eq!(found, Vec::from_iter(expected));
            }
            model.keys().for_each(|key| names.remove(key));
            prop_assert_eq!((names.len(), names.bytes()), (0, 0));
        }
    }
}
