//! `Etcd`: a cluster of etcd as the target of a load.

mod connection;
mod message;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::load::{Failed, Request, Store};
use dunlin_client::{Level, Stamp};

use super::transfers::Bank;
use super::{Options, Outcome, Result, answer};
use connection::Connection;
use message::{
    Compare, KeyValue, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest,
    TxnResponse,
};

const CONNECTIONS_TO_A_NODE: usize = 4;

/// Spreads the calls over all nodes, as etcd's own client does. A version is a revision of etcd.
#[derive(Clone, Debug)]
pub(crate) struct Etcd {
    connections: Arc<[Connection]>,
    turn: Arc<AtomicUsize>,
    timeout: Duration,
}

/// What became of a compare-and-set.
enum Swapped {
    /// It was applied, and made this revision.
    Yes(i64),
    /// The keys have these values instead.
    No(Vec<KeyValue>),
}

fn read_of(key: &Bytes) -> RequestOp {
    let range = Some(RangeRequest {
        key: key.clone(),
        range_end: Bytes::new(),
    });
    RequestOp { range, put: None }
}

/// Returns what a transaction has read. An absent key has revision 0.
fn values_in(answer: TxnResponse) -> Vec<KeyValue> {
    let found = answer.responses.into_iter().map(|it| it.range?.kvs.pop());
    found.map(Option::unwrap_or_default).collect()
}

fn number_in(found: &KeyValue) -> Result<i64> {
    match found.mod_revision {
        0 => Ok(0),
        _ => Ok(std::str::from_utf8(&found.value)?.parse()?),
    }
}

impl Etcd {
    pub(super) async fn connect(options: &Options) -> Result<Self> {
        let mut connections = Vec::new();
        for _ in 0..CONNECTIONS_TO_A_NODE {
            for address in options.addresses() {
                connections.push(Connection::open(address).await?);
            }
        }
        Ok(Self {
            connections: connections.into(),
            turn: Arc::default(),
            timeout: options.timeout,
        })
    }

    fn connection(&self) -> &Connection {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        &self.connections[turn % self.connections.len()]
    }

    /// Reads a range, or one key if `range_end` is empty. Returns the first key.
    async fn range(&self, key: Bytes, range_end: Bytes) -> Result<Option<KeyValue>> {
        let request = RangeRequest { key, range_end };
        let answer: RangeResponse = self.connection().call("Range", &request).await?;
        Ok(answer.kvs.into_iter().next())
    }

    async fn read(&self, key: Bytes) -> Result<Option<KeyValue>> {
        self.range(key, Bytes::new()).await
    }

    /// Bounds the scan by an end key, which is known because keys are numbered. With only a limit,
    /// etcd would still count all keys after `start`.
    async fn scan(&self, start: Bytes, limit: u32) -> Result<Outcome> {
        let text = std::str::from_utf8(&start)?;
        let (family, number) = text.rsplit_once(':').ok_or("a key without a number")?;
        let end = format!("{family}:{:016}", number.parse::<u64>()? + u64::from(limit));
        let first = self.range(start, end.into()).await?;
        Ok(Ok(first.ok_or("a key is missing")?.mod_revision))
    }

    /// Reads keys atomically. A transaction without writes bypasses etcd's log.
    async fn read_all(&self, keys: &[Bytes]) -> Result<Vec<KeyValue>> {
        let request = TxnRequest {
            success: keys.iter().map(read_of).collect(),
            ..TxnRequest::default()
        };
        Ok(values_in(self.connection().call("Txn", &request).await?))
    }

    /// Stores values if their keys have these revisions. A failure brings the current values, as
    /// in etcd's own package for transactions.
    async fn swap(&self, writes: Vec<(Bytes, i64, Bytes)>) -> Result<Swapped> {
        let mut request = TxnRequest::default();
        for (key, revision, value) in writes {
            request.compare.push(Compare {
                target: Compare::MOD,
                key: key.clone(),
                mod_revision: Some(revision),
            });
            request.failure.push(read_of(&key));
            let put = Some(PutRequest { key, value });
            request.success.push(RequestOp { range: None, put });
        }
        let answer: TxnResponse = self.connection().call("Txn", &request).await?;
        if answer.succeeded {
            return Ok(Swapped::Yes(answer.header.unwrap_or_default().revision));
        }
        Ok(Swapped::No(values_in(answer)))
    }

    /// Adds to numbers atomically, unless one would become negative.
    async fn add(&self, keys: &[Bytes], amounts: &[i64]) -> Result<Outcome> {
        let mut found = self.read_all(keys).await?;
        loop {
            let mut writes = Vec::new();
            for ((key, amount), found) in keys.iter().zip(amounts).zip(&found) {
                let sum = number_in(found)? + amount;
                if sum < 0 {
                    return Ok(Err(found.mod_revision));
                }
                writes.push((key.clone(), found.mod_revision, sum.to_string().into()));
            }
            match self.swap(writes).await? {
                Swapped::Yes(revision) => return Ok(Ok(revision)),
                Swapped::No(current) => found = current,
            }
        }
    }

    async fn carry_out(&self, request: Request) -> Result<Outcome> {
        let revision = match request {
            Request::Get { key, .. } => {
                let found = self.read(key).await?.ok_or("a key is missing")?;
                found.mod_revision
            }
            Request::Put { key, value, .. } => {
                let put = PutRequest { key, value };
                let answer: PutResponse = self.connection().call("Put", &put).await?;
                answer.header.unwrap_or_default().revision
            }
            Request::Cas {
                key,
                version,
                value,
            } => {
                let expected = i64::try_from(version.to_bits())?;
                match self.swap(vec![(key, expected, value)]).await? {
                    Swapped::Yes(revision) => revision,
                    Swapped::No(found) => return Ok(Err(found[0].mod_revision)),
                }
            }
            Request::Increment { key } => return self.add(&[key], &[1]).await,
        };
        Ok(Ok(revision))
    }
}

impl Bank for Etcd {
    async fn transfer(&self, from: Bytes, to: Bytes) -> Result<Stamp, Failed> {
        answer(self.timeout, self.add(&[from, to], &[-1, 1])).await
    }

    async fn sum(&self, keys: &[Bytes]) -> Result<i64> {
        self.read_all(keys).await?.iter().map(number_in).sum()
    }
}

impl Store for Etcd {
    async fn send(&self, request: Request) -> std::result::Result<Stamp, Failed> {
        answer(self.timeout, self.carry_out(request)).await
    }

    async fn send_scan(
        &self,
        start: Bytes,
        limit: u32,
        _: Option<Level>,
    ) -> std::result::Result<Stamp, Failed> {
        answer(self.timeout, self.scan(start, limit)).await
    }
}
