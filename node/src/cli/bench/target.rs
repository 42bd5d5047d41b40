//! [`Target`]: sends a load at any level, also at those that know of regions.

use dunlin_client::load::{Failed, Request, Store};
use dunlin_client::{Client, Consistency, Stamp, Status};

/// A client, and the level of the reads and writes that name none.
#[derive(Clone)]
pub(super) struct Target {
    client: Client,
    level: Option<Consistency>,
}

impl Target {
    pub(super) fn new(client: &Client, level: Option<Consistency>) -> Self {
        let client = client.clone();
        Self { client, level }
    }
}

impl Store for Target {
    async fn send(&self, request: Request) -> Result<Stamp, Failed> {
        match request {
            Request::Get { key, level: None } => {
                let found = self.client.get(key).consistency(self.level).await?;
                found.map(|found| found.version).ok_or(Failed {
                    status: Status::NotFound,
                    current: None,
                })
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
}
