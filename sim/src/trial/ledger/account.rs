//! `Account`: the writes of one key, and what follows from them.

use std::fmt;
use std::time::Duration;

use dunlin_protocol::{Key, Stamp, Tick};

use crate::trace::seconds;

/// More than confirmed clocks differ from the true time.
pub(super) const CLOCK_ERROR: Duration = Duration::from_secs(10);

pub(super) struct Account {
    pub(super) key: Key,
    /// Whether no serial operation ever meets the key.
    pub(super) stays_plain: bool,
    /// The writes that may have taken effect, in their order.
    pub(super) writes: Vec<Entry>,
    /// The latest write that all replicas were seen to hold, and to know that.
    pub(super) everywhere: Option<Entry>,
}

/// A write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) effect: Effect,
    pub(super) is_quorum: bool,
    pub(super) invoked: Tick,
    pub(super) returned: Tick,
    /// `None` if its outcome is unknown.
    pub(super) version: Option<Stamp>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    Put,
    /// A put with this time to live.
    Expiring(Duration),
    Delete,
}

impl Account {
    pub(super) fn new(key: Key, stays_plain: bool) -> Self {
        Self {
            key,
            stays_plain,
            writes: Vec::new(),
            everywhere: None,
        }
    }

    /// Returns the latest write that was acknowledged before a time, at a quorum or at any level.
    pub(super) fn latest(&self, before: Option<Tick>, needs_quorum: bool) -> Option<Entry> {
        let counts = |it: &&Entry| Some(it.returned) < before && (it.is_quorum || !needs_quorum);
        let acknowledged = self.writes.iter().filter(|it| it.version.is_some());
        let writes = acknowledged.filter(counts);
        writes.max_by_key(|it| it.version).copied()
    }

    /// Returns the earliest time at which this write or a later one may have left no value.
    pub(super) fn may_end(&self, write: &Entry) -> Option<Tick> {
        let is_later = |it: &&Entry| it.version.is_none() || it.version >= write.version;
        let end = |it: &Entry| match it.effect {
            Effect::Put => None,
            Effect::Expiring(ttl) => Some(it.invoked + ttl),
            Effect::Delete => Some(it.invoked),
        };
        self.writes.iter().filter(is_later).filter_map(end).min()
    }

    /// Returns the write of a version if its value has expired by every clock.
    pub(super) fn expired(&self, version: Stamp, now: Tick) -> Option<Entry> {
        let is_over = |it: &Entry| match it.effect {
            Effect::Expiring(ttl) => it.returned + ttl + CLOCK_ERROR < now,
            _ => false,
        };
        let mut writes = self.writes.iter().copied();
        writes.find(|it| it.version == Some(version) && is_over(it))
    }
}

impl Entry {
    /// Whether it has put an end to the value of this version.
    pub(super) fn ends(&self, version: Stamp) -> bool {
        Some(version) < self.version
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.effect {
            Effect::Put => write!(f, "the put")?,
            Effect::Expiring(ttl) => write!(f, "the put for {:.3} s", ttl.as_secs_f64())?,
            Effect::Delete => write!(f, "the delete")?,
        }
        let (version, at) = (self.version.unwrap_or(Stamp::ZERO), seconds(self.returned));
        write!(f, " {version}, acknowledged at {at:.3} s")
    }
}
