//! `Follower`: tells when the key of a lock changes.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::{Millis, Stamp};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::claim::Claim;
use crate::changes::{Watch, WatchEvent};
use crate::client::Client;
use crate::time::backoff::Backoff;
use crate::time::ticks::end_of;

/// How long to go without a watch after the cluster has refused one.
const WATCH_AGAIN: Duration = Duration::from_secs(10);
/// Shortest wait for a time of the cluster. The node that decides may have a slower clock.
const LEAST_WAIT: Duration = Duration::from_millis(100);

/// Watches one key. Where the cluster gives no watch, it says at least once a second that the key
/// may have changed.
#[derive(Debug)]
pub(super) struct Follower {
    client: Client,
    key: Bytes,
    watch: Option<Watch>,
    watch_again: Instant,
    backoff: Backoff,
}

impl Follower {
    pub(super) fn new(client: &Client, key: Bytes) -> Self {
        Self {
            client: client.clone(),
            key,
            watch: None,
            watch_again: Instant::now(),
            backoff: client.core.backoff(),
        }
    }

    /// Waits for a later claim than `known`. Returns `None` if it is time to ask the cluster: at
    /// `until`, after a deletion, and when a change may have been missed. This is cancel-safe.
    pub(super) async fn next(&mut self, known: Stamp, until: Instant) -> Option<Claim> {
        let Some(watch) = &mut self.watch else {
            self.begin_or_pause(until).await;
            return None;
        };
        loop {
            match timeout_at(until, watch.next()).await.ok()? {
                Some(Ok(WatchEvent::Put(entry))) if entry.version > known => {
                    return Some(Claim::from(&entry));
                }
                Some(Ok(WatchEvent::Delete { version, .. })) if version >= known => return None,
                Some(Ok(WatchEvent::Reset)) => return None,
                Some(Ok(_)) => {}
                Some(Err(_)) | None => {
                    self.watch = None;
                    self.watch_again = Instant::now() + WATCH_AGAIN;
                    return None;
                }
            }
        }
    }

    async fn begin_or_pause(&mut self, until: Instant) {
        if Instant::now() < self.watch_again {
            return sleep_until(until.min(Instant::now() + self.backoff.next_delay())).await;
        }
        let beginning = self.client.watch(self.key.clone()).into_future();
        match timeout_at(until, beginning).await {
            Ok(Ok(watch)) => self.watch = Some(watch),
            Ok(Err(error)) => {
                tracing::debug!(%error, "cannot watch a lock, and asks for it regularly");
                self.watch_again = Instant::now() + WATCH_AGAIN;
            }
            Err(_) => {}
        }
    }

    /// Returns the instant at which the cluster has this time. [`Millis::NONE`] never comes.
    pub(super) fn instant_of(&self, time: Millis) -> Instant {
        match self.client.cluster_time().filter(|_| time.is_some()) {
            Some(now) => end_of(time.since(now).max(LEAST_WAIT)),
            None => end_of(Duration::MAX),
        }
    }
}
