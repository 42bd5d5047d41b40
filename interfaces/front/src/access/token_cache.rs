//! `TokenCache`: the tokens of the cluster, read again and again.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use dunlin_client::{Client, Level, Millis, Stamp, Status};
use dunlin_protocol::{AccessKey, Rights, S3Key, S3Seed, TokenError, Tokens};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::link::Link;
use crate::refusal::{Error, refusal};

/// Time between two reads. With the read itself, a revoked token still works for 5 seconds at most,
/// unless the cluster is slow.
const PERIOD: Duration = Duration::from_secs(3);
/// Shortest time between two reads, however many unknown tokens clients send.
const PAUSE: Duration = Duration::from_millis(100);
/// Time limit of a read.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit of a read from one near replica.
const NEAR_TIMEOUT: Duration = Duration::from_millis(500);
/// How long tokens still work while no read succeeds.
const GRACE: Duration = Duration::from_secs(3_600);

/// The tokens as this interface knows them.
#[derive(Clone, Debug)]
pub struct TokenCache {
    link: Link,
    latest: Arc<watch::Sender<Latest>>,
    /// Notified when a client sent a token that is not known yet.
    wanted: Arc<Notify>,
}

#[derive(Debug)]
struct Latest {
    tokens: Tokens,
    s3_seed: Option<S3Seed>,
    /// The version of their record.
    version: Stamp,
    /// When the latest read began that brought the tokens from a quorum.
    confirmed: Option<Instant>,
    /// When the latest read began that succeeded, also from one near replica.
    renewed: Option<Instant>,
    /// When the latest read began, whether it succeeded or not.
    tried: Option<Instant>,
    /// Why the latest read failed.
    failure: String,
}

impl TokenCache {
    pub(crate) fn new(link: Link) -> Self {
        let latest = Latest {
            tokens: Tokens::default(),
            s3_seed: None,
            version: Stamp::ZERO,
            confirmed: None,
            renewed: None,
            tried: None,
            failure: String::new(),
        };
        Self {
            link,
            latest: Arc::new(watch::Sender::new(latest)),
            wanted: Arc::new(Notify::new()),
        }
    }

    /// Reads the tokens regularly, and soon after a client sent an unknown one. Never returns.
    pub(crate) async fn follow(&self, has_s3_keys: bool) -> Infallible {
        loop {
            let began = Instant::now();
            let client = self.link.client();
            let client = client.map_err(|error| error.to_string());
            let (mut sure, near) = match &client {
                Ok(client) => read_any(client, Tokens::KEY, Tokens::from_bytes).await,
                Err(failure) => (Err(failure.clone()), None),
            };
            // The seed is stored before the first token that needs it, so it is read second.
            if let (Ok(client), true) = (&client, has_s3_keys)
                && let Err(failure) = self.read_s3_seed(client).await
            {
                sure = Err(failure);
            }
            self.latest.send_modify(|latest| {
                latest.tried = Some(began);
                match sure {
                    Ok(record) => {
                        (latest.tokens, latest.version) = record;
                        (latest.confirmed, latest.renewed) = (Some(began), Some(began));
                    }
                    Err(failure) => latest.failure = failure,
                }
                if let Some(record) = near {
                    latest.renewed = Some(began);
                    // A replica that is behind must not bring a revoked token back.
                    if record.1 > latest.version {
                        (latest.tokens, latest.version) = record;
                    }
                }
            });
            sleep(PAUSE).await;
            // It makes no difference whether somebody asks or the time is over.
            let _ = timeout_at(began + PERIOD, self.wanted.notified()).await;
        }
    }

    /// Fails only while no seed is known, so that revocations never depend on a second record.
    async fn read_s3_seed(&self, client: &Client) -> Result<(), String> {
        let decode = |record: &[u8]| S3Seed::from_bytes(record).map(Some);
        let seed = match read_any(client, S3Seed::KEY, decode).await {
            (Ok((seed, _)), _) => seed,
            (Err(failure), near) => {
                let known = self.latest.borrow().s3_seed.clone();
                Some(known.or(near.and_then(|(seed, _)| seed)).ok_or(failure)?)
            }
        };
        self.latest.send_modify(|latest| latest.s3_seed = seed);
        Ok(())
    }

    /// Returns the rights of a client that sends this token, or `None` if there is no such token.
    ///
    /// A token that is not known may be new. So the client waits for the next read, which it shares
    /// with all others that wait.
    pub async fn rights_of(&self, token: &str) -> Result<Option<Rights>, Error> {
        self.look_up(|| self.known(token)).await
    }

    /// Like [`rights_of`](Self::rights_of), for an S3 access key.
    pub async fn s3_key(&self, key: AccessKey) -> Result<Option<S3Key>, Error> {
        let find = |latest: &Latest, now| {
            let (name, token) = latest.tokens.with_access_key(key, now)?;
            Some(latest.s3_seed.as_ref()?.key_of(name, token))
        };
        self.look_up(|| self.find(find)).await
    }

    async fn look_up<T>(&self, known: impl Fn() -> Option<T>) -> Result<Option<T>, Error> {
        let asked = Instant::now();
        if let Some(found) = known() {
            return Ok(Some(found));
        }
        let mut latest = self.latest.subscribe();
        self.wanted.notify_one();
        let tried = latest.wait_for(|latest| latest.tried >= Some(asked));
        // After the time is over, the tokens are as old as before.
        let _ = timeout((READ_TIMEOUT + NEAR_TIMEOUT) * 2 + PAUSE, tried).await;
        if let Some(found) = known() {
            return Ok(Some(found));
        }
        let latest = self.latest.borrow();
        if latest.confirmed >= Some(asked) {
            return Ok(None);
        }
        let message = format!("the token cannot be checked now: {}", latest.failure);
        Err(refusal(Status::NotReady, message))
    }

    /// Returns the rights of a token by the latest read.
    pub fn known(&self, token: &str) -> Option<Rights> {
        self.find(|latest, now| latest.tokens.rights_of(token, now).cloned())
    }

    pub(super) fn rights_of_key(&self, key: AccessKey) -> Option<Rights> {
        self.find(|latest, now| Some(latest.tokens.with_access_key(key, now)?.1.rights.clone()))
    }

    fn find<T>(&self, find: impl Fn(&Latest, Millis) -> Option<T>) -> Option<T> {
        let now = self.link.time()?;
        let latest = self.latest.borrow();
        let is_usable = latest.renewed?.elapsed() < GRACE;
        find(&latest, now).filter(|_| is_usable)
    }
}

/// Reads a record and its version from a quorum. If that fails in a cluster of several regions,
/// also reads it from the nearest replica: an isolated region uses the tokens that it knows.
async fn read_any<T: Default>(
    client: &Client,
    key: &[u8],
    decode: fn(&[u8]) -> Result<T, TokenError>,
) -> (Result<(T, Stamp), String>, Option<(T, Stamp)>) {
    let read = |level: Level, limit| async move {
        let read = client.in_keyspace("system").get(key).consistency(level);
        Ok(
            match read.timeout(limit).await.map_err(|it| it.to_string())? {
                Some(found) => (
                    decode(&found.value).map_err(|it| it.to_string())?,
                    found.version,
                ),
                None => (T::default(), Stamp::ZERO),
            },
        )
    };
    let sure = read(Level::Quorum, READ_TIMEOUT).await;
    let near = if sure.is_err() && client.topology().regions().len() > 1 {
        read(Level::One, NEAR_TIMEOUT).await.ok()
    } else {
        None
    };
    (sure, near)
}
