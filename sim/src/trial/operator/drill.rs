//! [`Drill`]: the keys by which the end of a failover's runbook is judged.
//!
//! They are judged by their values alone. The operator applies the lost writes with the code of
//! `dunlin region apply`.

use std::time::Duration;

use dunlin_client::{Client, Error};
use dunlin_node_core::admin::abandoned::LostWrite;
use dunlin_node_core::admin::reapply::{Fate, Reapplication, Redo};
use dunlin_protocol::{Consistency, Level, Millis};

use super::Operator;
use super::recovery::TIMEOUT;
use crate::random::Random;
use crate::trial::coverage::{HELD_BACK, REAPPLIED};
use crate::trial::invariant::Invariant;

/// The name of a keyspace with its home in the region, and of the key that both homes write.
pub(super) const DRILL: &str = "drill";
const ACCOUNTS: [&str; 3] = ["ada", "bob", "cy"];
const BALANCE: i64 = 100;
const KEPT_KEYS: usize = 16;

pub(super) struct Drill {
    /// The keys that both regions had before the failover, and that nobody writes again.
    kept: Vec<String>,
    has_accounts: bool,
}

/// What one run of `region restore` has exported of the keyspace.
pub(super) struct Folder {
    writes: Vec<Redo>,
    is_whole: bool,
}

impl Folder {
    pub(super) fn new(is_whole: bool) -> Self {
        Self {
            writes: Vec::new(),
            is_whole,
        }
    }

    /// Takes a batch. The operator knows that no transaction has the key that both homes write.
    pub(super) fn add(&mut self, batch: &[LostWrite], has_open_transaction: bool) {
        self.is_whole &= !has_open_transaction;
        for write in batch {
            if !write.needs_review {
                self.writes.push(write.into());
            } else if write.key.as_bytes() != DRILL.as_bytes() {
                self.is_whole &= !write.is_serial;
            }
        }
    }
}

impl Drill {
    pub(super) async fn prepare(client: &Client) -> Self {
        let mut kept = Vec::from_iter((0..KEPT_KEYS).map(|it| format!("kept-{it}")));
        let put = |key: &str| {
            let put = client
                .put(key, BALANCE)
                .consistency(Consistency::EachQuorum);
            put.timeout(Duration::from_secs(1)).into_future()
        };
        let keys = ACCOUNTS.into_iter().chain(kept.iter().map(String::as_str));
        let written = dunlin_client::join_all(keys.map(put).collect()).await;
        let (accounts, others) = written.split_at(ACCOUNTS.len());
        let mut others = others.iter();
        kept.retain(|_| others.next().is_some_and(Result::is_ok));
        Self {
            kept,
            has_accounts: accounts.iter().all(Result::is_ok),
        }
    }

    /// Tries a transfer from this account to the next one.
    pub(super) async fn pay(&self, client: &Client, from: usize) {
        if self.has_accounts {
            let amount = 30 - 20 * from as i64;
            let items = [
                client.increment(ACCOUNTS[from], -amount),
                client.increment(ACCOUNTS[from + 1], amount),
            ];
            client.transact(items).timeout(TIMEOUT).await.ok();
        }
    }

    /// Applies the exports, and checks the result. `is_complete` says that no disk has rotted, and
    /// that every node of the region was exported.
    pub(super) async fn apply(
        &self,
        operator: &Operator,
        folders: &[Folder],
        is_complete: bool,
        random: &mut Random,
    ) {
        let journal = &operator.journal;
        let client = journal
            .insist("connect", async || operator.start_command().await)
            .await;
        let client = &client.in_keyspace(DRILL);
        if random.chance(0.2) {
            self.pay(client, 1).await;
        }
        let read = async |key: &str| {
            let get = async || client.get(key).consistency(Level::Serial).text().await;
            journal.insist("read", get).await
        };
        let sum = async || {
            let all = async || client.transact(ACCOUNTS.map(|it| client.get(it))).await;
            let results = journal.insist("read the accounts", all).await;
            let numbers = results
                .iter()
                .filter_map(|it| it.found.as_ref()?.text().ok()?.parse::<i64>().ok());
            numbers.sum::<i64>()
        };
        let before = (read(DRILL).await, sum().await);
        for folder in folders {
            let run = async || -> Result<_, Error> {
                let mut work =
                    Reapplication::new(client.clone(), folder.is_whole, false, Millis::MAX);
                work.check(&folder.writes).await?;
                work.apply(&folder.writes).await?;
                work.finish().await.map(|()| work)
            };
            let work = journal.insist("apply the lost writes", run).await;
            for write in folder
                .writes
                .iter()
                .filter(|it| it.is_serial && it.key.as_bytes() == b"ada")
            {
                let mark = if work.fate(write) == Fate::Apply {
                    REAPPLIED
                } else {
                    HELD_BACK
                };
                journal.marks.borrow_mut().insert(mark);
            }
        }
        let after = (read(DRILL).await, sum().await);
        let total = BALANCE * ACCOUNTS.len() as i64;
        let is_undone = before.0.as_deref() == Some("new") && after.0 != before.0;
        let is_durable = is_complete && journal.plan.sync_interval.is_none();
        if is_undone || is_durable && self.has_accounts && before.1 == total && after.1 != total {
            journal.fail(
                Invariant::LostWritesAreSafe.broken(format!("{before:?} has become {after:?}")),
            );
        }
        for key in self.kept.iter().filter(|_| is_durable) {
            if read(key).await.is_none() {
                return journal.fail(Invariant::LastCopyStays.broken(key));
            }
        }
    }
}
