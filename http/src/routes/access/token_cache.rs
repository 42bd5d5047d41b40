//! `TokenCache`: the tokens of the cluster, read again and again.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use dunlin_client::{Level, Status};
use dunlin_protocol::{Rights, Tokens};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::link::Link;
use crate::problem::Problem;

/// Time between two reads. With the read itself, a revoked token still works for 5 seconds at most,
/// unless the cluster is slow.
const PERIOD: Duration = Duration::from_secs(3);
/// Shortest time between two reads, however many unknown tokens clients send.
const PAUSE: Duration = Duration::from_millis(100);
/// Time limit of a read.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// How long tokens still work while the cluster cannot tell whether they were revoked.
const GRACE: Duration = Duration::from_secs(3_600);

/// The tokens as this interface knows them.
#[derive(Clone, Debug)]
pub(crate) struct TokenCache {
    link: Link,
    latest: Arc<watch::Sender<Latest>>,
    /// Notified when a client sent a token that is not known yet.
    wanted: Arc<Notify>,
}

#[derive(Debug)]
struct Latest {
    tokens: Tokens,
    /// When the latest read began that brought the tokens.
    confirmed: Option<Instant>,
    /// When the latest read began, whether it succeeded or not.
    tried: Option<Instant>,
    /// Why the latest read failed.
    failure: String,
}

impl TokenCache {
    pub(crate) fn new(link: Link) -> Self {
        let latest = Latest {
            tokens: Tokens::default(),
            confirmed: None,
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
    pub(crate) async fn follow(&self) -> Infallible {
        loop {
            let began = Instant::now();
            let read = self.read().await;
            self.latest.send_modify(|latest| {
                latest.tried = Some(began);
                match read {
                    Ok(tokens) => {
                        latest.tokens = tokens;
                        latest.confirmed = Some(began);
                    }
                    Err(failure) => latest.failure = failure,
                }
            });
            sleep(PAUSE).await;
            // It makes no difference whether somebody asks or the time is over.
            let _ = timeout(PERIOD - PAUSE, self.wanted.notified()).await;
        }
    }

    async fn read(&self) -> Result<Tokens, String> {
        let client = self
            .link
            .client()
            .map_err(|problem| problem.detail().to_owned())?;
        let client = client.in_keyspace("system");
        let read = client.get(Tokens::KEY).level(Level::Quorum);
        match read.timeout(READ_TIMEOUT).await {
            Ok(Some(found)) => Tokens::from_bytes(&found.value).map_err(|error| error.to_string()),
            Ok(None) => Ok(Tokens::default()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns the rights of a client that sends this token, or `None` if there is no such token.
    ///
    /// A token that is not known may be new. So the client waits for the next read, which it shares
    /// with all others that wait.
    pub(super) async fn rights_of(&self, token: &str) -> Result<Option<Rights>, Problem> {
        let asked = Instant::now();
        if let Some(rights) = self.known(token) {
            return Ok(Some(rights));
        }
        let mut latest = self.latest.subscribe();
        self.wanted.notify_one();
        let tried = latest.wait_for(|latest| latest.tried >= Some(asked));
        // After the time is over, the tokens are as old as before.
        let _ = timeout(READ_TIMEOUT * 2 + PAUSE, tried).await;
        if let Some(rights) = self.known(token) {
            return Ok(Some(rights));
        }
        let latest = self.latest.borrow();
        if latest.confirmed >= Some(asked) {
            return Ok(None);
        }
        let message = format!("the token cannot be checked now: {}", latest.failure);
        Err(Problem::of(Status::NotReady, message))
    }

    fn known(&self, token: &str) -> Option<Rights> {
        let now = self.link.client().ok()?.cluster_time()?;
        let latest = self.latest.borrow();
        let is_usable = latest.confirmed?.elapsed() < GRACE;
        let rights = latest.tokens.rights_of(token, now)?;
        is_usable.then(|| rights.clone())
    }
}
