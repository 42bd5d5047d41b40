//! `Transfers`: turns a load of gets into transactions on two accounts.

use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use dunlin_client::Stamp;
use dunlin_client::load::{Failed, Request, Store};

use super::Result;

/// No run empties an account, so every transfer writes.
const OPENING_BALANCE: i64 = 1_000_000;
/// Both stores allow a transaction this many keys.
const KEYS_PER_READ: usize = 100;

/// A store with transactions.
pub(super) trait Bank: Store {
    /// Moves one unit, unless the source is empty.
    fn transfer(
        &self,
        from: Bytes,
        to: Bytes,
    ) -> impl Future<Output = Result<Stamp, Failed>> + Send;

    /// Reads accounts atomically, and returns their sum.
    async fn sum(&self, keys: &[Bytes]) -> Result<i64>;
}

/// A put opens an account, and any other request is a transfer between two random accounts.
#[derive(Clone)]
pub(super) struct Transfers<B> {
    pub(super) bank: B,
    pub(super) accounts: u64,
}

/// Returns the load generator's key at this index.
fn account(index: u64) -> Bytes {
    format!("bench:v:{:016}", index + 1).into()
}

impl<B: Bank> Transfers<B> {
    /// Fails if the sum of all accounts has changed.
    pub(super) async fn audit(&self) -> Result<()> {
        let mut excess = 0;
        for keys in Vec::from_iter((0..self.accounts).map(account)).chunks(KEYS_PER_READ) {
            excess += self.bank.sum(keys).await? - OPENING_BALANCE * i64::try_from(keys.len())?;
        }
        match excess {
            0 => Ok(()),
            _ => Err(format!("the sum of the accounts has changed by {excess}").into()),
        }
    }
}

impl<B: Bank> Store for Transfers<B> {
    async fn send(&self, mut request: Request) -> Result<Stamp, Failed> {
        if let Request::Put { value, .. } = &mut request {
            *value = OPENING_BALANCE.to_string().into();
            return self.bank.send(request).await;
        }
        let below = |end: u64| RandomState::new().hash_one(end) % end;
        let from = below(self.accounts);
        let to = (from + 1 + below(self.accounts - 1)) % self.accounts;
        self.bank.transfer(account(from), account(to)).await
    }
}
