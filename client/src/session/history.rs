//! `History`: what a session has written and read, for the level `session` (docs/protocol.md 2.10).

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dunlin_protocol::{Consistency, Key, KeyspaceId, Level, Millis, RequestOptions, Stamp, Times};

/// Maximum number of keys that a session remembers.
const MAX_KEYS: usize = 16_384;
/// Maximum number of keys in a token. It has to fit into a header or a cookie.
const TOKEN_KEYS: usize = 24;
/// Maximum length of a token.
const MAX_TOKEN_LEN: usize = 2048;
/// The first byte of a token.
const FORMAT: u8 = 1;
/// The hash under which a token has the highest version of its forgotten keys. Earlier releases
/// take the entry for a key.
const FORGOTTEN: u64 = 0;

/// The latest version that a session knows of its keys.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct History {
    /// By a hash of keyspace and key: when the version was acknowledged at the latest, and the
    /// version. Keys with one hash only make each other's reads slower.
    keys: BTreeMap<u64, (Millis, Stamp)>,
    /// When the versions of all forgotten keys were acknowledged at the latest.
    forgotten: Millis,
    /// The highest of these versions.
    highest_forgotten: Stamp,
    /// The highest version of any key, and so an upper bound of every [floor](Self::floor).
    pub(crate) highest: Stamp,
    /// Whether the session came from a token.
    pub(crate) is_resumed: bool,
    /// Whether the application has asked for the session. Only then do all quorum reads count.
    pub(crate) is_explicit: bool,
    /// Whether the caller keeps no session, so that its earlier writes are unknown.
    pub(crate) is_untracked: bool,
}

impl History {
    /// Notes a version of a key, which was acknowledged by this time if it ever is.
    pub(crate) fn note(&mut self, (keyspace, key): (KeyspaceId, &Key), version: Stamp, by: Millis) {
        self.highest = self.highest.max(floor_of(version));
        let known = self
            .keys
            .entry(hash(keyspace, key))
            .or_insert((by, version));
        if version > known.1 {
            *known = (by.max(known.0), version);
        }
        if self.keys.len() > MAX_KEYS {
            self.keep(MAX_KEYS / 2);
        }
    }

    /// Returns whether the session takes a read at this level like a write of its own.
    pub(crate) fn confirms_at(&self, level: Consistency) -> bool {
        let is_strong = match level {
            Consistency::Level(level) => level != Level::One,
            other => other == Consistency::EachQuorum,
        };
        self.is_explicit && is_strong
    }

    /// Notes an acknowledged version. A retry or an outcome query may return one that is older than
    /// a forgotten version, and must not replace it.
    pub(crate) fn note_write(&mut self, key: (KeyspaceId, &Key), version: Stamp, by: Millis) {
        if version < self.highest_forgotten && !self.keys.contains_key(&hash(key.0, key.1)) {
            self.forgotten = self.forgotten.max(by);
        } else {
            self.note(key, version, by);
        }
    }

    /// Notes writes up to this version, whose keys may be any.
    pub(crate) fn note_unnamed(&mut self, version: Stamp, by: Millis) {
        self.keep(0);
        self.forgotten = self.forgotten.max(by);
        self.highest_forgotten = self.highest_forgotten.max(floor_of(version));
        self.highest = self.highest.max(self.highest_forgotten);
    }

    /// Notes a version that was read. Its write may still be in flight.
    pub(crate) fn note_read(&mut self, key: (KeyspaceId, &Key), version: Stamp) {
        self.note(key, version, version.wall() + Times::default().op_lifetime);
    }

    /// Notes a field that was found deleted at `now`. Its tombstone may have an old version's time.
    pub(crate) fn note_removal(&mut self, key: (KeyspaceId, &Key), version: Stamp, now: Millis) {
        self.note(key, version, now + Times::default().op_lifetime);
    }

    /// Notes that a condition has found a key absent by `now`. That tells no version, so only a
    /// replica that is in sync until then may answer for the key.
    pub(crate) fn note_absence(&mut self, key: (KeyspaceId, &Key), now: Millis) {
        self.note(key, Stamp::ZERO, now);
        if let Some((by, version)) = self.keys.get_mut(&hash(key.0, key.1)) {
            self.highest_forgotten = self.highest_forgotten.max(floor_of(*version));
            (*by, *version) = (now.max(*by), Stamp::ZERO);
        }
    }

    /// Returns the stamp that the next write of a key must exceed.
    pub(crate) fn floor(&self, (keyspace, key): (KeyspaceId, &Key)) -> Stamp {
        let known = self.keys.get(&hash(keyspace, key));
        known
            .map_or(Stamp::ZERO, |it| floor_of(it.1))
            .max(self.highest_forgotten)
    }

    /// Returns a stamp that is at least the version of a tracked key, even if that was abandoned.
    pub(crate) fn bound(&self, (keyspace, key): (KeyspaceId, &Key)) -> Stamp {
        match self.keys.get(&hash(keyspace, key)) {
            Some((by, Stamp::ZERO)) => Stamp::new(Millis(by.0.saturating_add(1)), 0, 0),
            known => known.map_or(Stamp::ZERO, |it| floor_of(it.1)),
        }
    }

    /// Stops ordering writes after these versions. The cluster's time stands in for the forgotten
    /// versions below them. Reads keep their times, and so their guarantee.
    pub(crate) fn abandon(&mut self, is_abandoned: &dyn Fn(Stamp) -> bool, now: Millis) {
        if is_abandoned(self.highest_forgotten) {
            self.highest_forgotten = Stamp::new(now, 0, 0);
        }
        self.highest = self.highest_forgotten;
        for (_, version) in self.keys.values_mut() {
            if is_abandoned(*version) {
                *version = Stamp::ZERO;
            }
            self.highest = self.highest.max(floor_of(*version));
        }
    }

    /// Adds what the session knows of a key to the options of a read.
    pub(crate) fn complete(
        &self,
        (keyspace, key): (KeyspaceId, &Key),
        options: &mut RequestOptions,
    ) {
        let known = self.keys.get(&hash(keyspace, key)).copied();
        (options.acknowledged_by, options.session_version) =
            known.unwrap_or((self.forgotten, Stamp::ZERO));
        options.acknowledged_by = options.acknowledged_by.max(self.forgotten);
    }

    /// Returns whether the session may have evicted this key while the write that it read can still
    /// be in flight.
    pub(crate) fn has_evicted(&self, (keyspace, key): (KeyspaceId, &Key), now: Millis) -> bool {
        may_be_in_flight(self.forgotten, now) && !self.keys.contains_key(&hash(keyspace, key))
    }

    /// Returns the part of the session whose writes may not have reached a quorum yet, if any.
    pub(crate) fn in_flight(&self, now: Millis) -> Option<Self> {
        let keys = self.keys.iter().filter(|it| may_be_in_flight(it.1.0, now));
        let keys = BTreeMap::from_iter(keys.map(|(hash, known)| (*hash, *known)));
        (!keys.is_empty() || may_be_in_flight(self.forgotten, now)).then(|| Self {
            keys,
            ..Self::default()
        })
    }

    /// Returns whether the session has seen a later version of a key.
    pub(crate) fn is_past(&self, (keyspace, key): (KeyspaceId, &Key), version: Stamp) -> bool {
        (self.keys.get(&hash(keyspace, key))).is_some_and(|it| it.1 > version)
    }

    /// Forgets all keys but those that were acknowledged last. Replicas know soonest that they have
    /// the others.
    fn keep(&mut self, most: usize) {
        let mut order: Vec<(Millis, u64)> =
            self.keys.iter().map(|(hash, it)| (it.0, *hash)).collect();
        order.sort_unstable();
        for (by, hash) in &order[..order.len().saturating_sub(most)] {
            let version = self.keys.remove(hash).unwrap_or_default().1;
            self.highest_forgotten = self.highest_forgotten.max(floor_of(version));
            self.forgotten = self.forgotten.max(*by);
        }
    }

    /// Returns a text from which [`from_token`](Self::from_token) makes a session that promises as
    /// much.
    pub(crate) fn to_token(&self) -> String {
        let mut short = self.clone();
        short.keep(TOKEN_KEYS);
        if short.forgotten.is_some() {
            short
                .keys
                .insert(FORGOTTEN, (short.forgotten, short.highest_forgotten));
        }
        let mut bytes = vec![FORMAT];
        bytes.extend(short.forgotten.0.to_be_bytes());
        for (hash, (by, version)) in short.keys {
            bytes.extend(hash.to_be_bytes());
            bytes.extend(by.0.to_be_bytes());
            bytes.extend(version.to_bits().to_be_bytes());
        }
        bytes.extend(checksum(&bytes));
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Returns `None` if the text is no whole token.
    pub(crate) fn from_token(token: &str) -> Option<Self> {
        let token = Some(token.trim()).filter(|token| token.len() <= MAX_TOKEN_LEN)?;
        let bytes = URL_SAFE_NO_PAD.decode(token).ok()?;
        let (bytes, _) = bytes
            .split_last_chunk()
            .filter(|(it, sum)| checksum(it) == **sum)?;
        let (forgotten, rest) = bytes.strip_prefix(&[FORMAT])?.split_first_chunk()?;
        let entry = |bytes: &[u8]| {
            let (hash, rest) = bytes.split_first_chunk()?;
            let (by, version) = rest.split_first_chunk()?;
            let version = Stamp::from_bits(u128::from_be_bytes(version.try_into().ok()?));
            Some((
                u64::from_be_bytes(*hash),
                (Millis(u64::from_be_bytes(*by)), version),
            ))
        };
        let mut keys: BTreeMap<_, _> = rest.chunks(32).map(entry).collect::<Option<_>>()?;
        let forgotten = Millis(u64::from_be_bytes(*forgotten));
        let highest = keys.remove(&FORGOTTEN).map(|it| it.1);
        // An earlier release has kept only the latest keys.
        let latest = keys.values().map(|it| floor_of(it.1)).max();
        let highest = highest.or(latest.filter(|_| forgotten.is_some()));
        Some(Self {
            keys,
            forgotten,
            highest_forgotten: highest.unwrap_or_default(),
            highest: highest.max(latest).unwrap_or_default(),
            is_resumed: true,
            is_explicit: true,
            is_untracked: false,
        })
    }
}

/// Returns whether a write that is acknowledged by this time, if it ever is, may be in flight.
fn may_be_in_flight(by: Millis, now: Millis) -> bool {
    now + Times::default().max_clock_skew < by
}

/// Returns the stamp that a write must exceed to follow a version. A successor may lie far in the
/// future, but its key is serial, so Paxos orders the writes.
fn floor_of(version: Stamp) -> Stamp {
    if version.is_successor() {
        Stamp::ZERO
    } else {
        version
    }
}

fn hash(keyspace: KeyspaceId, key: &Key) -> u64 {
    twox_hash::XxHash3_64::oneshot_with_seed(keyspace.0.into(), key.as_bytes())
}

/// A token that was cut short would promise less without saying so.
fn checksum(bytes: &[u8]) -> [u8; 4] {
    (twox_hash::XxHash3_64::oneshot(bytes) as u32).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> Key {
        Key::new(number.to_string().into_bytes()).expect("it is short")
    }

    fn terms(history: &History, number: u64) -> (Stamp, Millis) {
        let mut options = RequestOptions::at(Consistency::Session);
        history.complete((KeyspaceId::DEFAULT, &key(number)), &mut options);
        (options.session_version, options.acknowledged_by)
    }

    #[test]
    fn an_abandoned_version_takes_no_other_floor_with_it() {
        let (mut history, at) = (History::default(), |millis| {
            Stamp::new(Millis(millis), 0, 0)
        });
        for (number, time) in [(1, 9_000), (2, 9_001), (3, 105)] {
            history.note(
                (KeyspaceId::DEFAULT, &key(number)),
                at(time),
                Millis(number),
            );
        }
        history.keep(2);
        history.abandon(&|it| it >= at(9_000), Millis(100));
        let floors = [1, 2, 3].map(|it| history.floor((KeyspaceId::DEFAULT, &key(it))));
        assert_eq!(
            (floors, history.highest),
            ([100, 100, 105].map(at), at(105))
        );
    }

    #[test]
    fn a_future_version_binds_reads_but_delays_no_write() {
        let (now, future) = (Millis(1_000), Stamp::new(Millis(86_400_000), 0, 7));
        let (mut history, present) = (History::default(), Stamp::new(now, 0, 7));
        for (number, version) in [(1, future), (2, present)] {
            let version = version.unless_future(Some(now));
            history.note_read((KeyspaceId::DEFAULT, &key(number)), version);
        }
        let resumed = History::from_token(&history.to_token()).expect("it is a token");
        for history in [history, resumed] {
            let floors = [1, 2].map(|it| history.floor((KeyspaceId::DEFAULT, &key(it))));
            assert_eq!((floors, history.highest), ([Stamp::ZERO, present], present));
            assert!((present..=future).contains(&terms(&history, 1).0));
            assert_eq!(terms(&history, 1).0.hlc() + 1, future.hlc());
        }
    }

    #[test]
    fn every_key_is_remembered_or_covered_by_a_time() {
        let (mut history, count) = (History::default(), 2 * MAX_KEYS as u64);
        assert_eq!(terms(&history, 1), (Stamp::ZERO, Millis::NONE));
        for number in 1..=count {
            let version = Stamp::from_hlc(number, 1);
            history.note((KeyspaceId::DEFAULT, &key(number)), version, Millis(number));
        }
        let token = history.to_token();
        let resumed = History::from_token(&token).expect("it is a token");
        assert!(history.keys.len() <= MAX_KEYS && token.len() <= MAX_TOKEN_LEN);
        for session in [&history, &resumed] {
            for number in 1..=count {
                let (version, by) = terms(session, number);
                assert!(version.is_zero() || version == Stamp::from_hlc(number, 1));
                assert!(by >= Millis(number));
                let floor = session.floor((KeyspaceId::DEFAULT, &key(number)));
                assert!(floor >= Stamp::from_hlc(number, 1));
            }
            assert_eq!(terms(session, count).0, Stamp::from_hlc(count, 1));
        }
        for len in 0..token.len() {
            assert_eq!(History::from_token(&token[..len]), None);
        }
    }
}
