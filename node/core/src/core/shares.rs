//! [`Shares`]: keeps one keyspace, or one key, from taking all of a limited resource.
//!
//! These are dynamic thresholds (Choudhury, Hahne 1998). A keyspace gets no more once it holds
//! seven times what is free. So one alone can take 7/8 of the capacity, and several that all want
//! more end up with equal parts, while some is always left for the next. A key gets no more once it
//! holds as much as its keyspace could still take: 7/16 of the capacity if it is alone.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;

use dunlin_protocol::{Canary, KeyspaceId};

/// How many times the free capacity a keyspace may hold.
const SHARE_FACTOR: usize = 7;
/// What each keyspace and each key may hold as long as there is any capacity.
const FLOOR: Amount = Amount {
    count: 16,
    bytes: 4 << 20,
};
/// A resource is crowded once more than one in so many parts of it is taken.
const CROWDED: usize = 16;

/// A number of requests, and their size.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Amount {
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}

/// On whose behalf capacity is taken.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim<'a> {
    pub(crate) keyspace: KeyspaceId,
    /// `None` if only the keyspace is charged.
    pub(crate) key: Option<&'a [u8]>,
}

/// Capacity that was taken, and has to be [released](Shares::release).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Charge {
    keyspace: KeyspaceId,
    key_hash: Option<u32>,
    amount: Amount,
}

/// The one that holds its share already.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Exceeded {
    Keyspace,
    Key,
}

/// What keyspaces and keys hold of one resource. Its owner counts the whole, and checks the limit.
#[derive(Debug)]
pub(crate) struct Shares {
    most: Amount,
    keyspaces: BTreeMap<KeyspaceId, Amount>,
    keys: BTreeMap<(KeyspaceId, u32), Amount>,
}

impl Amount {
    /// One request of this size.
    pub(crate) fn one(bytes: usize) -> Self {
        Self { count: 1, bytes }
    }
}

impl<'a> Claim<'a> {
    pub(crate) fn of_key(keyspace: KeyspaceId, key: &'a impl AsRef<[u8]>) -> Self {
        let key = Some(key.as_ref());
        Self { keyspace, key }
    }

    pub(crate) fn of_keyspace(keyspace: KeyspaceId) -> Self {
        let key = None;
        Self { keyspace, key }
    }

    /// The charge for taking this much. Chunks count for the keyspace of their value.
    pub(crate) fn charge(self, amount: Amount) -> Charge {
        Charge {
            keyspace: self.keyspace.owner(),
            key_hash: self.key.map(crc32fast::hash),
            amount,
        }
    }
}

impl Shares {
    pub(crate) fn new(count: usize, bytes: usize) -> Self {
        Self {
            most: Amount { count, bytes },
            keyspaces: BTreeMap::new(),
            keys: BTreeMap::new(),
        }
    }

    /// Whether requests have to be charged while this much is `used`. The few that are not cannot
    /// fill the resource, and a node with little load saves the work.
    pub(crate) fn is_crowded(&self, used: Amount) -> bool {
        used.count > self.most.count / CROWDED || used.bytes > self.most.bytes / CROWDED
    }

    /// Whether nothing is charged.
    pub(crate) fn is_empty(&self) -> bool {
        self.keyspaces.is_empty()
    }

    /// Checks whether a claim may take more of what it `wants`, while this much is `used` in all.
    pub(crate) fn check(
        &self,
        used: Amount,
        claim: Claim<'_>,
        wants: Amount,
    ) -> Result<(), Exceeded> {
        if !self.is_crowded(used) || Canary::RoomIsNotShared.is_planted() {
            return Ok(());
        }
        let Charge {
            keyspace, key_hash, ..
        } = claim.charge(wants);
        let held = self.keyspaces.get(&keyspace).copied().unwrap_or_default();
        let of_key = key_hash.and_then(|hash| self.keys.get(&(keyspace, hash)));
        let of_key = of_key.copied().unwrap_or_default();
        let measures: [fn(Amount) -> usize; 2] = [|it| it.count, |it| it.bytes];
        for of in measures.into_iter().filter(|of| of(wants) > 0) {
            let free = of(self.most).saturating_sub(of(used));
            let share = free.saturating_mul(SHARE_FACTOR);
            if of(held) > share.max(of(FLOOR)) {
                return Err(Exceeded::Keyspace);
            }
            let left = share.saturating_sub(of(held)) / (SHARE_FACTOR + 1);
            if of(of_key) > left.max(of(FLOOR)) {
                return Err(Exceeded::Key);
            }
        }
        Ok(())
    }

    pub(crate) fn take(&mut self, charge: Charge) {
        add(&mut self.keyspaces, charge.keyspace, charge.amount);
        if let Some(hash) = charge.key_hash {
            add(&mut self.keys, (charge.keyspace, hash), charge.amount);
        }
    }

    pub(crate) fn release(&mut self, charge: Option<Charge>) {
        let Some(charge) = charge else {
            return;
        };
        subtract(&mut self.keyspaces, charge.keyspace, charge.amount);
        if let Some(hash) = charge.key_hash {
            subtract(&mut self.keys, (charge.keyspace, hash), charge.amount);
        }
    }

    /// Replaces the charge of a request that holds `amount` now.
    pub(crate) fn recharge(
        &mut self,
        used: Amount,
        claim: Claim<'_>,
        amount: Amount,
        charge: &mut Option<Charge>,
    ) {
        if charge.is_some() || self.is_crowded(used) {
            let new = claim.charge(amount);
            self.take(new);
            self.release(charge.replace(new));
        }
    }

    /// Whether exactly these charges are taken.
    pub(crate) fn consists_of(&self, charges: impl Iterator<Item = Charge>) -> bool {
        let mut sum = Self::new(0, 0);
        charges.for_each(|charge| sum.take(charge));
        sum.keyspaces == self.keyspaces && sum.keys == self.keys
    }
}

impl fmt::Display for Exceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self {
            Self::Keyspace => "keyspace",
            Self::Key => "key",
        };
        write!(f, "this {what} has used up its share of the node")
    }
}

/// Returns whether `bytes` more fit. The last request may exceed the limit, or a trickle of small
/// ones would starve a large one.
pub(crate) fn fits(held: usize, bytes: usize, most: usize) -> bool {
    bytes == 0 || held < most.max(1)
}

fn add<K: Ord>(held: &mut BTreeMap<K, Amount>, by: K, amount: Amount) {
    if amount != Amount::default() {
        let held = held.entry(by).or_default();
        held.count += amount.count;
        held.bytes += amount.bytes;
    }
}

fn subtract<K: Ord>(held: &mut BTreeMap<K, Amount>, by: K, amount: Amount) {
    if let Entry::Occupied(mut entry) = held.entry(by) {
        let held = entry.get_mut();
        held.count -= amount.count;
        held.bytes -= amount.bytes;
        if *held == Amount::default() {
            entry.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    #[test]
    fn floods_end_up_with_equal_parts_whichever_came_first() {
        let (mut shares, mut queue) = (Shares::new(2_200, usize::MAX), VecDeque::new());
        let mut flood = |keyspaces: &[u32]| {
            for _ in 0..20_000 {
                // The first one asks ten times as often, and capacity is granted in order.
                for keyspace in [1; 9].iter().chain(keyspaces) {
                    let claim = Claim::of_keyspace(KeyspaceId(*keyspace));
                    let (count, bytes) = (queue.len(), 0);
                    let checked = shares.check(Amount { count, bytes }, claim, Amount::one(0));
                    if checked.is_ok() {
                        queue.push_back(claim.charge(Amount::one(0)));
                        shares.take(claim.charge(Amount::one(0)));
                    }
                }
                shares.release(queue.pop_front());
            }
            assert!(shares.consists_of(queue.iter().copied()));
            Vec::from_iter(shares.keyspaces.values().map(|held| held.count))
        };
        assert_eq!(flood(&[1]), [2_200 * 7 / 8]);
        let parts = flood(&[1, 2, 3]);
        let is_third = |part: &usize| part.abs_diff(700) < 10;
        assert!(parts.len() == 3 && parts.iter().all(is_third), "{parts:?}");
    }
}
