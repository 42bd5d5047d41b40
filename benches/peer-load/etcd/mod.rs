//! `Etcd`: a cluster of etcd as the target of a load.

mod connection;
mod message;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::load::{Failed, Request, Store};
use dunlin_client::{Level, Stamp};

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
    /// The key has this value instead, if any.
    No(Option<KeyValue>),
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

    /// Stores a value if the key has this revision, which is 0 for an absent key. A failure brings
    /// the current value, as in etcd's own package for transactions.
    async fn swap(&self, key: Bytes, revision: i64, value: Bytes) -> Result<Swapped> {
        let compare = Compare {
            target: Compare::MOD,
            key: key.clone(),
            mod_revision: Some(revision),
        };
        let range = Some(RangeRequest {
            key: key.clone(),
            range_end: Bytes::new(),
        });
        let put = Some(PutRequest { key, value });
        let request = TxnRequest {
            compare: vec![compare],
            success: vec![RequestOp { range: None, put }],
            failure: vec![RequestOp { range, put: None }],
        };
        let answer: TxnResponse = self.connection().call("Txn", &request).await?;
        if answer.succeeded {
            return Ok(Swapped::Yes(answer.header.unwrap_or_default().revision));
        }
        let found = answer.responses.into_iter().next().and_then(|r| r.range);
        Ok(Swapped::No(found.and_then(|r| r.kvs.into_iter().next())))
    }

    /// Adds one to a number, or fails with the current revision if a condition does not hold.
    async fn increment(&self, key: Bytes) -> Result<i64> {
        let mut found = self.read(key.clone()).await?;
        loop {
            let (revision, number) = match &found {
                Some(found) => (
                    found.mod_revision,
                    std::str::from_utf8(&found.value)?.parse()?,
                ),
                None => (0, 0_i64),
            };
            let sum = (number + 1).to_string().into();
            match self.swap(key.clone(), revision, sum).await? {
                Swapped::Yes(revision) => return Ok(revision),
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
                match self.swap(key, expected, value).await? {
                    Swapped::Yes(revision) => revision,
                    Swapped::No(found) => return Ok(Err(found.unwrap_or_default().mod_revision)),
                }
            }
            Request::Increment { key } => self.increment(key).await?,
        };
        Ok(Ok(revision))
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
