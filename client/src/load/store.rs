//! `Store`: the target of a load.

use std::future::Future;

use bytes::Bytes;
use dunlin_protocol::Consistency;
use dunlin_protocol::{Level, Stamp, Status};

use crate::client::Client;
use crate::error::Error;
use crate::scan::Scan;

/// A request of a load.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// Reads an existing value.
    Get {
        /// The key.
        key: Bytes,
        /// Consistency. `None` is the default of the keyspace.
        level: Option<Level>,
    },
    /// Stores a value.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// Consistency. `None` is the default of the keyspace.
        level: Option<Level>,
    },
    /// Stores a value if the key has this version.
    Cas {
        /// The key.
        key: Bytes,
        /// The expected version. Zero if the key has no value.
        version: Stamp,
        /// The value.
        value: Bytes,
    },
    /// Adds one to a number.
    Increment {
        /// The key.
        key: Bytes,
    },
}

/// Why a request failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Failed {
    /// The reason.
    pub status: Status,
    /// Current version of the key, if a condition did not hold.
    pub current: Option<Stamp>,
}

/// The target of a load: a [`Client`], or a substitute in tests.
pub trait Store: Clone + Send + Sync + 'static {
    /// Sends a request, and returns the version that was read or written. Reading a key without a
    /// value is a failure.
    fn send(&self, request: Request) -> impl Future<Output = Result<Stamp, Failed>> + Send;

    /// Sends requests together, and returns their answers in order. By default they are sent one
    /// after another.
    fn send_many(
        &self,
        requests: Vec<Request>,
    ) -> impl Future<Output = Vec<Result<Stamp, Failed>>> + Send {
        async move {
            let mut answers = Vec::with_capacity(requests.len());
            for request in requests {
                answers.push(self.send(request).await);
            }
            answers
        }
    }

    /// Reads up to `limit` keys and their values, from the existing key `start` on. Returns the
    /// first one's version. By default, it fails with `INVALID_ARGUMENT`.
    fn send_scan(
        &self,
        start: Bytes,
        limit: u32,
        level: Option<Level>,
    ) -> impl Future<Output = Result<Stamp, Failed>> + Send {
        let _ = (start, limit, level);
        std::future::ready(Err(Failed {
            status: Status::InvalidArgument,
            current: None,
        }))
    }
}

impl Store for Client {
    async fn send(&self, request: Request) -> Result<Stamp, Failed> {
        let written = match request {
            Request::Get { key, level } => {
                return match self
                    .get(key)
                    .consistency(level.map(Consistency::from))
                    .await
                {
                    Ok(Some(found)) => Ok(found.version),
                    Ok(None) => Err(Failed {
                        status: Status::NotFound,
                        current: None,
                    }),
                    Err(error) => Err(error.into()),
                };
            }
            Request::Put { key, value, level } => {
                self.put(key, value)
                    .consistency(level.map(Consistency::from))
                    .await
            }
            Request::Cas {
                key,
                version,
                value,
            } if version.is_zero() => self.put(key, value).if_absent().await,
            Request::Cas {
                key,
                version,
                value,
            } => self.put(key, value).if_version(version).await,
            Request::Increment { key } => self.increment(key, 1).await,
        };
        Ok(written?.version)
    }

    async fn send_scan(
        &self,
        start: Bytes,
        limit: u32,
        level: Option<Level>,
    ) -> Result<Stamp, Failed> {
        first_page(
            self.scan()
                .start(start)
                .sorted()
                .consistency(level.map(Consistency::from)),
            limit,
        )
        .await
    }
}

/// Implements [`Store::send_scan`] in any order, and at any level.
#[doc(hidden)]
pub async fn first_page(scan: Scan, limit: u32) -> Result<Stamp, Failed> {
    let mut scan = scan.prefix("bench:").limit(limit.into()).page_size(limit);
    let mut first = None;
    while let Some(entry) = scan.next().await {
        first.get_or_insert(entry?.version);
    }
    first.ok_or(Failed {
        status: Status::NotFound,
        current: None,
    })
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        let current = if let Error::Precondition { current, .. } = error {
            Some(current)
        } else {
            None
        };
        Self {
            status: error.status(),
            current,
        }
    }
}
