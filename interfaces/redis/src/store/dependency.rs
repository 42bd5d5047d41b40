//! `Dependency`: what a transaction must know of a key. The less it is, the fewer writes conflict.

use bytes::Bytes;
use dunlin_client::{Check, Condition, TransactionItem, Write};

use super::snapshot::Snapshot;
use super::step::Step;
use super::target::{Target, ttl};
use super::transaction::Transaction;
use super::updates::{change, conditions};
use crate::command::{Expire, Expiry, Kind, Op};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dependency {
    /// The key is overwritten.
    Nothing,
    /// The cluster adds this much. The steps count from zero, and their replies are corrected.
    Sum(i64),
    /// Only whether the key exists.
    Presence,
    Version,
}

impl Dependency {
    pub(super) fn of(key: &Bytes, transaction: &Transaction, target: &Target) -> Self {
        let own = transaction
            .steps
            .iter()
            .filter(|it| it.1.keys(&it.0).contains(key));
        let steps = Vec::from_iter(own.map(|it| &it.1));
        if transaction.watched.contains_key(key) {
            return Self::Version;
        }
        if steps[0].kind() == Kind::Overwrite {
            return Self::Nothing;
        }
        if let Some(sum) = sum_of(&steps).filter(|_| !target.context.has_strict_integers) {
            return Self::Sum(sum);
        }
        let uses_value = steps
            .iter()
            .take_while(|it| !matches!(it.kind(), Kind::Overwrite | Kind::Delete))
            .any(|it| !matches!(it, Step::Op(Op::Exists)) && !sets_ttl(it));
        if uses_value {
            Self::Version
        } else {
            Self::Presence
        }
    }

    pub(super) fn needs_read(self) -> bool {
        matches!(self, Self::Presence | Self::Version)
    }

    /// Returns the item that stores what the steps have made of a snapshot.
    pub(super) fn item(self, key: &Bytes, snapshot: Snapshot, target: &Target) -> TransactionItem {
        let conditions = match self {
            Self::Nothing => Vec::new(),
            Self::Sum(by) => {
                let increment = target.client.increment(key.clone(), by);
                return match snapshot.state.entry.map(|it| it.expiry) {
                    Some(Expiry::After(millis)) => increment.ttl(ttl(millis)).into(),
                    _ => increment.into(),
                };
            }
            Self::Presence if !snapshot.version.is_zero() => vec![Condition::Present],
            Self::Presence | Self::Version => conditions(&snapshot, target),
        };
        let conditions = conditions.into_iter();
        match change(key, snapshot, target) {
            Some(write) => conditions.fold(write, Write::condition).into(),
            None => conditions
                .fold(target.client.check(key.clone()), Check::condition)
                .into(),
        }
    }
}

/// Returns the total if the steps only count, and then perhaps set a TTL. They must count in one
/// direction, so that none overflows unless the total does.
fn sum_of(steps: &[&Step]) -> Option<i64> {
    let [Step::Op(Op::Increment(first)), rest @ ..] = steps else {
        return None;
    };
    rest.iter().try_fold(*first, |sum, step| match step {
        Step::Op(Op::Increment(by)) if by.signum() == first.signum() => sum.checked_add(*by),
        _ => sets_ttl(step).then_some(sum),
    })
}

fn sets_ttl(step: &Step) -> bool {
    matches!(
        step,
        Step::Op(Op::Expire(Expire {
            expiry: Expiry::After(1..),
            conditions: [false, false, false, false],
        }))
    )
}
