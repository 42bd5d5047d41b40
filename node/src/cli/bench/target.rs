//! [`Target`]: sends a load at any level, also at those that know of regions.

use bytes::Bytes;
use dunlin_client::load::{Failed, Request, Store, first_page};
use dunlin_client::{Client, Consistency, Found, Key, Level, ScanCursor, Stamp, Status};

/// A client, and the level of the reads and writes that name none.
#[derive(Clone)]
pub(super) struct Target {
    client: Client,
    level: Option<Consistency>,
    /// Whether scans are in partition order.
    is_unsorted: bool,
}

impl Target {
    pub(super) fn new(client: &Client, level: Option<Consistency>, is_unsorted: bool) -> Self {
        let client = client.clone();
        Self {
            client,
            level,
            is_unsorted,
        }
    }
}

impl Store for Target {
    async fn send(&self, request: Request) -> Result<Stamp, Failed> {
        match request {
            Request::Get { key, level: None } => {
                let found = self.client.get(key).consistency(self.level).await?;
                version_of(found)
            }
            Request::Put {
                key,
                value,
                level: None,
            } => {
                let write = self.client.put(key, value).consistency(self.level);
                Ok(write.await?.version)
            }
            request => self.client.send(request).await,
        }
    }

    async fn send_scan(
        &self,
        start: Bytes,
        limit: u32,
        level: Option<Level>,
    ) -> Result<Stamp, Failed> {
        let level = level.map(Consistency::from).or(self.level);
        let scan = self.client.scan().consistency(level);
        if !self.is_unsorted {
            return first_page(scan.start(start).sorted(), limit).await;
        }
        let keyspace = match self.client.keyspace_id() {
            Some(known) => known,
            None => self.client.resolve_keyspace().await?,
        };
        let partition = self.client.topology().partition_of(keyspace, &start);
        // A cursor excludes its own key.
        let after = Key::new(start.slice(..start.len() - 1)).ok();
        first_page(scan.resume(ScanCursor { partition, after }), limit).await
    }

    async fn send_many(&self, requests: Vec<Request>) -> Vec<Result<Stamp, Failed>> {
        let mut answers = Vec::with_capacity(requests.len());
        if let Some(&Request::Get { level, .. }) = requests.first() {
            let keys = requests.into_iter().map(|request| match request {
                Request::Get { key, .. } => key,
                _ => unreachable!("a batch has only gets, or only puts"),
            });
            let level = level.map(Consistency::from).or(self.level);
            let mut gets = self.client.get_many(keys).consistency(level);
            while let Some(found) = gets.next().await {
                answers.push(found.map_err(Failed::from).and_then(version_of));
            }
        } else {
            let puts = requests.into_iter().map(|request| match request {
                Request::Put { key, value, .. } => {
                    self.client.put(key, value).consistency(self.level)
                }
                _ => unreachable!("a batch has only gets, or only puts"),
            });
            let mut puts = self.client.write_many(puts);
            while let Some(written) = puts.next().await {
                answers.push(written.map(|it| it.version).map_err(Failed::from));
            }
        }
        answers
    }
}

fn version_of(found: Option<Found>) -> Result<Stamp, Failed> {
    found.map(|found| found.version).ok_or(Failed {
        status: Status::NotFound,
        current: None,
    })
}
