//! Dunlin as the target of the loads that `dunlin bench` lacks.

use bytes::Bytes;
use dunlin_client::load::{Failed, Request, Store};
use dunlin_client::{Client, Error, KeyspaceSettings, Map, Stamp, Status};

use super::Result;
use super::transfers::Bank;

const KEYSPACE: &str = "maps";
const FIELDS: u64 = 10;

impl Bank for Client {
    async fn transfer(&self, from: Bytes, to: Bytes) -> Result<Stamp, Failed> {
        let items = [self.increment(from, -1).at_least(0), self.increment(to, 1)];
        Ok(self.transact(items).await.map_err(Error::from)?[0].version)
    }

    async fn sum(&self, keys: &[Bytes]) -> Result<i64> {
        let results = self
            .transact(keys.iter().map(|it| self.get(it.clone())))
            .await?;
        results
            .into_iter()
            .map(|it| Ok(it.found.ok_or("a key is missing")?.number()?))
            .sum()
    }
}

/// Makes each key a field of a map. A put updates the field, and a get reads its whole map.
#[derive(Clone)]
pub(super) struct Maps(Client);

impl Maps {
    pub(super) async fn open(client: &Client) -> Result<Self> {
        if client.topology().keyspace_named(KEYSPACE).is_none() {
            client
                .create_keyspace_with(KEYSPACE, &KeyspaceSettings::new(&[]).merging())
                .await?;
        }
        Ok(Self(client.in_keyspace(KEYSPACE)))
    }

    /// The stored key is as long as the plain one.
    fn locate(&self, key: &[u8]) -> (Map, String) {
        let digits = key.iter().filter(|it| it.is_ascii_digit());
        let index = digits
            .fold(0, |sum, it| sum * 10 + u64::from(it - b'0'))
            .saturating_sub(1);
        (
            self.0.map(format!("bench:{:012}", index / FIELDS)),
            (index % FIELDS).to_string(),
        )
    }
}

impl Store for Maps {
    async fn send(&self, request: Request) -> Result<Stamp, Failed> {
        match request {
            Request::Put { key, value, .. } => {
                let (map, field) = self.locate(&key);
                Ok(map.put(field, value).await?.version)
            }
            Request::Get { key, .. } => {
                let (mut items, mut count) = (self.locate(&key).0.items(), 0);
                while items.next().await.transpose()?.is_some() {
                    count += 1;
                }
                (count == FIELDS).then_some(Stamp::ZERO).ok_or(Failed {
                    status: Status::NotFound,
                    current: None,
                })
            }
            request => self.0.send(request).await,
        }
    }
}
