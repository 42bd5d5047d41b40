//! `Cache`: the scripts that `EVALSHA` can name.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

const MAX_BYTES: usize = 8 << 20;
/// What an entry takes beside its source.
const ENTRY_BYTES: usize = 256;
const NAME_LEN: usize = 40;

/// Evicts from the owner who has most, by the second-chance rule, so that one-off scripts do not
/// displace those in use.
#[derive(Default)]
pub(super) struct Cache {
    /// Each source, and whether it was used since its last chance.
    sources: BTreeMap<String, (Bytes, bool)>,
    /// The size and the names of the scripts that each owner has loaded first.
    owned: BTreeMap<String, (usize, VecDeque<String>)>,
    bytes: usize,
}

pub(super) fn sha1_hex(bytes: &[u8]) -> String {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes);
    let digits = hash.as_ref().iter().flat_map(|it| [it >> 4, it & 15]);
    digits
        .filter_map(|it| char::from_digit(it.into(), 16))
        .collect()
}

impl Cache {
    pub(super) fn insert(&mut self, owner: String, source: &[u8]) -> String {
        let name = sha1_hex(source);
        if self.find(name.as_bytes()).is_some() {
            return name;
        }
        self.bytes += source.len() + ENTRY_BYTES;
        while self.bytes > MAX_BYTES
            && let Some((bytes, order)) = self.owned.values_mut().max_by_key(|it| it.0)
            && let Some(oldest) = order.pop_front()
            && let Some((source, was_used)) = self.sources.remove(&oldest)
        {
            if was_used {
                self.sources.insert(oldest.clone(), (source, false));
                order.push_back(oldest);
            } else {
                *bytes -= source.len() + ENTRY_BYTES;
                self.bytes -= source.len() + ENTRY_BYTES;
            }
        }
        self.owned.retain(|_, it| it.0 > 0);
        let (bytes, order) = self.owned.entry(owner).or_default();
        *bytes += source.len() + ENTRY_BYTES;
        order.push_back(name.clone());
        self.sources
            .insert(name.clone(), (Bytes::copy_from_slice(source), false));
        name
    }

    pub(super) fn find(&mut self, name: &[u8]) -> Option<Bytes> {
        let mut name = <[u8; NAME_LEN]>::try_from(name).ok()?;
        name.make_ascii_lowercase();
        let (source, was_used) = self.sources.get_mut(str::from_utf8(&name).ok()?)?;
        *was_used = true;
        Some(source.clone())
    }

    pub(super) fn count(&self, owner: &str) -> usize {
        self.owned.get(owner).map_or(0, |it| it.1.len())
    }

    /// Removes the scripts of an owner, or all.
    pub(super) fn flush(&mut self, owner: Option<&str>) {
        let flushed = self
            .owned
            .extract_if(.., |it, _| owner.is_none_or(|owner| owner == it));
        for (_, (bytes, order)) in flushed {
            self.bytes -= bytes;
            order.iter().for_each(|it| drop(self.sources.remove(it)));
        }
    }
}

#[test]
fn an_owner_neither_evicts_nor_flushes_the_scripts_of_another() {
    let mut cache = Cache::default();
    let quiet = cache.insert("quiet".into(), b"return 1");
    let noisy = (0..40).map(|it| cache.insert("noisy".into(), &vec![it; 256 << 10]));
    let last = noisy.last().expect("there are 40");
    assert!(cache.bytes <= MAX_BYTES);
    cache.flush(Some("noisy"));
    assert!(cache.find(quiet.as_bytes()).is_some() && cache.find(last.as_bytes()).is_none());
}
