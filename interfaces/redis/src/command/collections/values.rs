//! `Values`: the states of a command's keys, as lists, sets and sorted sets.
//!
//! A collection is one MessagePack array, and an attribute marks its type. A list has its elements
//! as binaries, and a set has them sorted. A sorted set has pairs of a member and a 64-bit float,
//! by score and then by member. An empty collection is never stored.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;
use dunlin_protocol::WHOLE_LEN;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::command::state::{
    COLLECTION_TOO_LONG, NEEDS_UPGRADE, TOO_MANY_KEYS, TOO_MANY_PICKS, TYPE,
};
use crate::command::{Context, State};
use crate::resp::Reply;

const DAMAGED: Reply =
    Reply::error("ERR the value was changed through another interface, and cannot be decoded");
const MAX_PICKS: u64 = 100_000;
const MAX_SOURCE_BYTES: usize = 4 << 20;

/// A member of a sorted set and its score, which is never NaN.
pub(super) type Scored = (Bytes, f64);

pub(crate) struct Values<'a> {
    /// The name of the command.
    pub(super) name: &'static str,
    pub(super) keys: &'a [Bytes],
    pub(super) states: &'a mut [State],
    pub(super) cx: &'a Context,
}

pub(super) fn by_score(a: &Scored, b: &Scored) -> Ordering {
    // The sum turns -0 into 0.
    let scores = (a.1 + 0.0).total_cmp(&(b.1 + 0.0));
    scores.then_with(|| a.0.cmp(&b.0))
}

impl Values<'_> {
    pub(super) fn list(&self, key: &Bytes) -> Result<Vec<Bytes>, Reply> {
        self.decode(key, "list", Bytes::slice_ref)
    }

    pub(super) fn set(&self, key: &Bytes) -> Result<BTreeSet<Bytes>, Reply> {
        self.decode(key, "set", Bytes::slice_ref)
            .map(BTreeSet::from_iter)
    }

    pub(super) fn sorted(&self, key: &Bytes) -> Result<Vec<Scored>, Reply> {
        let all = self.decode(key, "zset", |stored, (member, score): (&[u8], f64)| {
            (stored.slice_ref(member), score)
        })?;
        let is_valid =
            all.iter().all(|it| !it.1.is_nan()) && all.is_sorted_by(|a, b| by_score(a, b).is_lt());
        is_valid.then_some(all).ok_or(DAMAGED)
    }

    pub(super) fn store_list(&mut self, key: &Bytes, list: &[Bytes]) -> Result<(), Reply> {
        self.store(key, "list", list)
    }

    pub(super) fn store_set(
        &mut self,
        key: &Bytes,
        sorted: impl IntoIterator<Item = Bytes>,
    ) -> Result<(), Reply> {
        self.store(key, "set", &Vec::from_iter(sorted))
    }

    pub(super) fn store_sorted(
        &mut self,
        key: &Bytes,
        all: impl IntoIterator<Item = Scored>,
    ) -> Result<(), Reply> {
        let mut all = Vec::from_iter(all.into_iter().map(|it| (it.0, it.1 + 0.0)));
        all.sort_by(by_score);
        self.store(key, "zset", &all)
    }

    /// Lets `store` replace a value of any type, with its expiry.
    pub(super) fn replace(
        &mut self,
        key: &Bytes,
        store: impl FnOnce(&mut Self) -> Result<(), Reply>,
    ) -> Result<(), Reply> {
        let at = self.position(key);
        let before = self.states[at].clone();
        self.states[at].delete();
        store(self).inspect_err(|_| self.states[at] = before)
    }

    /// Returns random elements: distinct ones, or with a negative count, any.
    pub(super) fn pick<T: Clone>(&self, mut all: Vec<T>, count: i64) -> Result<Vec<T>, Reply> {
        let below = |end: usize, turn: usize| {
            let bits = XxHash3_64::oneshot_with_seed(self.cx.seed, &turn.to_le_bytes());
            (bits % end as u64) as usize
        };
        let (len, wanted) = (all.len(), count.unsigned_abs());
        if count < 0 && len > 0 {
            let picks = (0..wanted as usize).map(|turn| all[below(len, turn)].clone());
            let picks = (wanted <= MAX_PICKS).then(|| picks.collect());
            return picks.ok_or(TOO_MANY_PICKS);
        }
        // A partial Fisher-Yates shuffle.
        let wanted = len.min(wanted as usize);
        (0..wanted).for_each(|turn| all.swap(turn, turn + below(len - turn, turn)));
        all.truncate(wanted);
        Ok(all)
    }

    /// Bounds the time and memory of a command that combines these keys.
    pub(super) fn check_total(&self, keys: &[Bytes]) -> Result<(), Reply> {
        let entries = keys
            .iter()
            .flat_map(|it| &self.states[self.position(it)].entry);
        let bytes: usize = entries.map(|it| it.len().min(WHOLE_LEN)).sum();
        (bytes <= MAX_SOURCE_BYTES)
            .then_some(())
            .ok_or(TOO_MANY_KEYS)
    }

    pub(super) fn position(&self, key: &Bytes) -> usize {
        let at = self.keys.iter().position(|it| it == key);
        at.expect("the table says where a command has its keys")
    }

    fn decode<'a, Raw: Deserialize<'a>, T>(
        &'a self,
        key: &Bytes,
        type_name: &str,
        share: impl Fn(&Bytes, Raw) -> T,
    ) -> Result<Vec<T>, Reply> {
        let Some(entry) = self.states[self.position(key)].typed(type_name)? else {
            return Ok(Vec::new());
        };
        if entry.len() > WHOLE_LEN {
            return Err(DAMAGED);
        }
        let all: Vec<Raw> = rmp_serde::from_slice(&entry.value).map_err(|_| DAMAGED)?;
        Ok(all.into_iter().map(|it| share(&entry.value, it)).collect())
    }

    fn store(&mut self, key: &Bytes, type_name: &str, all: &[impl Serialize]) -> Result<(), Reply> {
        let state = &mut self.states[self.position(key)];
        if !self.cx.has_collections {
            return Err(NEEDS_UPGRADE);
        } else if all.is_empty() {
            state.delete();
            return Ok(());
        }
        let mut value = Bounded(Vec::new());
        rmp_serde::encode::write(&mut value, all).map_err(|_| COLLECTION_TOO_LONG)?;
        let attributes = &mut state.edit(value.0.into_boxed_slice().into()).attributes.0;
        if attributes.is_empty() {
            attributes.push((TYPE.to_owned(), type_name.to_owned()));
        }
        Ok(())
    }
}

/// Stops the encoder at the size limit.
struct Bounded(Vec<u8>);

impl std::io::Write for Bounded {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let len = bytes.len().min(WHOLE_LEN - self.0.len());
        self.0.write(&bytes[..len])
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
