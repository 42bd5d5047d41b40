//! `Cache`: the scripts that `EVALSHA` can name.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

const MAX_BYTES: usize = 8 << 20;
/// What an entry takes beside its source.
const ENTRY_BYTES: usize = 256;
const NAME_LEN: usize = 40;

/// Evicts by the second-chance rule, so that one-off scripts do not displace those in use.
#[derive(Default)]
pub(super) struct Cache {
    /// Each source, and whether it was used since its last chance.
    sources: BTreeMap<String, (Bytes, bool)>,
    order: VecDeque<String>,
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
    pub(super) fn insert(&mut self, source: &[u8]) -> String {
        let name = sha1_hex(source);
        if self.find(name.as_bytes()).is_some() {
            return name;
        }
        self.bytes += source.len() + ENTRY_BYTES;
        while self.bytes > MAX_BYTES
            && let Some(oldest) = self.order.pop_front()
            && let Some((source, was_used)) = self.sources.remove(&oldest)
        {
            if was_used {
                self.push(oldest, source);
            } else {
                self.bytes -= source.len() + ENTRY_BYTES;
            }
        }
        self.push(name.clone(), Bytes::copy_from_slice(source));
        name
    }

    pub(super) fn find(&mut self, name: &[u8]) -> Option<Bytes> {
        let mut name = <[u8; NAME_LEN]>::try_from(name).ok()?;
        name.make_ascii_lowercase();
        let (source, was_used) = self.sources.get_mut(str::from_utf8(&name).ok()?)?;
        *was_used = true;
        Some(source.clone())
    }

    fn push(&mut self, name: String, source: Bytes) {
        self.sources.insert(name.clone(), (source, false));
        self.order.push_back(name);
    }
}
