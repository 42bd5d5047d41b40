//! `Ledger`: keys with a single writer, who knows what each of them may hold.
//!
//! The keys lie untouched for long times, so no later write or read hides what catch-up and
//! collection do to them. An [`account`] has the writes of one key. The [`writer`] makes them, and
//! judges its reads. The [`watcher`] looks into the replicas, which repairs nothing.

mod account;
mod watcher;
mod writer;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dunlin_protocol::Key;
use tokio::sync::Notify;

use self::account::Account;
pub(super) use self::writer::Mix;
use super::invariant::Invariant;
use crate::cluster::Net;
use crate::random::Random;
use crate::trace::seconds;

pub(super) struct Ledger {
    net: Net,
    grace: Duration,
    /// The length of the longest value.
    value_bytes: u64,
    accounts: RefCell<Vec<Account>>,
    random: RefCell<Random>,
    /// The first violation of each invariant, and the first one that belongs to none.
    violations: RefCell<BTreeMap<Option<Invariant>, String>>,
    /// Tells the watcher that much is about to happen.
    stirred: Notify,
    tally: Cell<Tally>,
}

/// What a ledger has done.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Tally {
    pub(super) acknowledged: u64,
    pub(super) unknown: u64,
    pub(super) refused: u64,
}

impl Ledger {
    /// Opens a ledger of so many keys, and watches their replicas until the run ends.
    pub(super) fn open(
        net: &Net,
        (keys, value_bytes): (usize, u64),
        grace: Duration,
        mut random: Random,
    ) -> Rc<Self> {
        let account = |number: usize| {
            // Tables leave out what a key shares with the one before, which the end never is.
            let name = format!("ledger-{number}-{:016x}", random.next());
            let key = Key::new(name).expect("a short name");
            Account::new(key, number.is_multiple_of(2))
        };
        let ledger = Rc::new(Self {
            net: net.clone(),
            grace,
            value_bytes,
            accounts: RefCell::new((0..keys).map(account).collect()),
            random: RefCell::new(random),
            violations: RefCell::default(),
            stirred: Notify::new(),
            tally: Cell::default(),
        });
        tokio::task::spawn_local(ledger.clone().watch());
        ledger
    }

    pub(super) fn keys(&self) -> Vec<Key> {
        let accounts = self.accounts.borrow();
        accounts.iter().map(|it| it.key.clone()).collect()
    }

    pub(super) fn violations(&self) -> Vec<String> {
        self.violations.borrow().values().cloned().collect()
    }

    pub(super) fn tally(&self) -> Tally {
        self.tally.get()
    }

    /// Keeps the message of a violation that somebody else has found.
    pub(super) fn note_violation(&self, invariant: Invariant, message: String) {
        let mut violations = self.violations.borrow_mut();
        violations.entry(Some(invariant)).or_insert(message);
    }

    fn fail(&self, invariant: Option<Invariant>, key: &Key, how: String) {
        let at = seconds(self.net.world().now());
        let how = format!("key {key}, at {at:.3} s: {how}");
        let message = invariant.map_or(how.clone(), |it| it.broken(how));
        let mut violations = self.violations.borrow_mut();
        violations.entry(invariant).or_insert(message);
    }
}
