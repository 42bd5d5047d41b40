//! `Pulse`: tells whether a connection has stalled, and whether it waits for responses without end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::settings::Settings;

/// Notes when each request of a connection last moved.
///
/// Requests count one by one. Otherwise a client of HTTP/2 could leave responses unread for ever,
/// as long as it sends other requests meanwhile.
#[derive(Clone, Debug)]
pub struct Pulse(Arc<Mutex<Beats>>);

#[derive(Debug)]
struct Beats {
    /// When each request in flight last moved, by its number.
    requests: BTreeMap<u64, Instant>,
    /// Numbers of the requests whose responses are [`Endless`].
    endless: BTreeSet<u64>,
    /// Number of the latest request.
    latest: u64,
    /// When the latest request ended, or when the connection began.
    idle_since: Instant,
}

/// A request in flight. It ends when the client has read the response.
#[derive(Debug)]
pub struct Busy {
    pulse: Pulse,
    number: u64,
}

/// Marks a response that stays open until its connection is [`Closing`].
#[derive(Clone, Copy, Debug)]
pub struct Endless;

/// Tells a request that its connection takes no further ones.
#[derive(Clone, Debug)]
pub struct Closing(pub(crate) watch::Receiver<bool>);

impl Closing {
    /// Waits until the connection is closing, or closed.
    pub async fn begun(&mut self) {
        // An error means that it is closed.
        let _ = self.0.wait_for(|is_closing| *is_closing).await;
    }
}

impl Pulse {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(Beats {
            requests: BTreeMap::new(),
            endless: BTreeSet::new(),
            latest: 0,
            idle_since: Instant::now(),
        })))
    }

    fn beats(&self) -> MutexGuard<'_, Beats> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a request.
    pub fn begin(&self) -> Busy {
        let mut beats = self.beats();
        beats.latest += 1;
        let number = beats.latest;
        beats.requests.insert(number, Instant::now());
        Busy {
            pulse: self.clone(),
            number,
        }
    }

    /// Returns since when no request has been in flight, or `None` if there is one.
    pub fn idle_since(&self) -> Option<Instant> {
        let beats = self.beats();
        beats.requests.is_empty().then_some(beats.idle_since)
    }

    /// Whether an [`Endless`] response is in progress.
    pub fn has_endless(&self) -> bool {
        !self.beats().endless.is_empty()
    }

    /// Whether requests are in flight, and all their responses are [`Endless`].
    pub fn has_only_endless(&self) -> bool {
        let beats = self.beats();
        !beats.endless.is_empty() && beats.endless.len() == beats.requests.len()
    }

    /// Returns when to give the connection up, unless something moves before. While a request is in
    /// flight, the cluster may take its time as well.
    pub fn end(&self, settings: &Settings) -> Instant {
        let beats = self.beats();
        let (last, cluster) = match beats.requests.values().min() {
            Some(slowest) => (*slowest, settings.longest_timeout),
            None => (beats.idle_since, Duration::ZERO),
        };
        last + settings.stall_timeout + cluster
    }
}

impl Busy {
    /// Notes that the response is [`Endless`].
    pub fn never_ends(&self) {
        self.pulse.beats().endless.insert(self.number);
    }

    /// Notes that the client has sent or read a part of this request.
    pub fn moved(&self) {
        self.pulse
            .beats()
            .requests
            .insert(self.number, Instant::now());
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut beats = self.pulse.beats();
        beats.requests.remove(&self.number);
        beats.endless.remove(&self.number);
        beats.idle_since = Instant::now();
    }
}
