//! `State`: what a key holds, and how commands have changed it.

use bytes::Bytes;
use dunlin_protocol::Attributes;

use crate::resp::Reply;

/// The attribute that marks the type of a value.
pub(super) const TYPE: &str = "redis-type";

const WRONG_TYPE: Reply =
    Reply::error("WRONGTYPE Operation against a key holding the wrong kind of value");
pub(super) const TOO_LONG: Reply =
    Reply::error("ERR string exceeds maximum allowed size (redis.max_value_bytes)");
pub(super) const HASH_TOO_LONG: Reply =
    Reply::error("ERR hash exceeds maximum allowed size (256 KiB)");
pub(super) const COLLECTION_TOO_LONG: Reply =
    Reply::error("ERR list, set or sorted set exceeds maximum allowed size (256 KiB)");
pub(super) const TOO_MANY_KEYS: Reply =
    Reply::error("ERR this command takes at most 100 keys, with 4 MiB in total");
pub(super) const TRANSACTION_TOO_WIDE: Reply = Reply::error(
    "ERR a transaction, script or atomic command takes at most 100 keys: send fewer at once, \
     use a pipeline without MULTI (transaction=False in redis-py), or give up atomicity with \
     redis.cross_key = \"split\"",
);
pub(super) const TOO_MANY_PICKS: Reply =
    Reply::error("ERR a negative count can ask for at most 100000 members");
pub(super) const NEEDS_UPGRADE: Reply = Reply::error(
    "ERR lists, sets and sorted sets need cluster version 4: run `dunlin upgrade finish`",
);

/// Returns whether a command has hit a limit that Redis does not have. Its transaction or script
/// must then have no effect.
pub(crate) fn is_over_limit(reply: &Reply) -> bool {
    static LIMITS: [Reply; 7] = [
        TOO_LONG,
        HASH_TOO_LONG,
        COLLECTION_TOO_LONG,
        TOO_MANY_KEYS,
        TRANSACTION_TOO_WIDE,
        TOO_MANY_PICKS,
        NEEDS_UPGRADE,
    ];
    LIMITS.contains(reply)
}

/// What a command knows beside its key. Times are in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Context {
    pub(crate) now: i64,
    /// The keyspace's time to live. Zero means never.
    pub(crate) default_ttl: i64,
    pub(crate) max_value_len: usize,
    pub(crate) has_strict_integers: bool,
    /// Whether the cluster version allows lists, sets and sorted sets.
    pub(crate) has_collections: bool,
    /// Selects the members of `SPOP` and its relatives.
    pub(crate) seed: u64,
}

/// When a value expires, in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Expiry {
    Never,
    /// As the keyspace says.
    Default,
    /// Stays relative until it is written, because nodes check the time of a write, but not the
    /// time in a [`Context`].
    After(i64),
    At(i64),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Entry {
    pub(crate) value: Bytes,
    /// The length of a large value that was not fetched.
    pub(crate) unread_len: Option<usize>,
    pub(crate) attributes: Attributes,
    pub(crate) expiry: Expiry,
}

/// What has to be written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Change {
    #[default]
    Nothing,
    Expiry,
    Value,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct State {
    pub(crate) entry: Option<Entry>,
    pub(crate) change: Change,
}

/// Returns what `TYPE` says of a value.
pub(crate) fn type_name(attributes: &Attributes) -> &'static str {
    let is_marked = |name: &&str| attributes.0.iter().any(|it| it.0 == TYPE && it.1 == *name);
    let found = ["hash", "list", "set", "zset"].into_iter().find(is_marked);
    found.unwrap_or("string")
}

impl Expiry {
    /// Returns the Unix time, or `None` for never.
    pub(crate) fn time(self, cx: &Context) -> Option<i64> {
        match self {
            Self::Never => None,
            Self::Default => (cx.default_ttl > 0).then(|| cx.now.saturating_add(cx.default_ttl)),
            Self::After(millis) => Some(cx.now.saturating_add(millis)),
            Self::At(time) => Some(time),
        }
    }
}

impl Entry {
    pub(super) fn new(value: Bytes, expiry: Expiry) -> Self {
        Self {
            value,
            unread_len: None,
            attributes: Attributes::default(),
            expiry,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.unread_len.unwrap_or(self.value.len())
    }

    pub(crate) fn bytes(&self) -> Result<&Bytes, Reply> {
        self.unread_len.map_or(Ok(&self.value), |_| Err(TOO_LONG))
    }
}

impl State {
    /// Returns the entry, unless it has another type.
    pub(super) fn typed(&self, name: &str) -> Result<Option<&Entry>, Reply> {
        match &self.entry {
            Some(entry) if type_name(&entry.attributes) != name => Err(WRONG_TYPE),
            entry => Ok(entry.as_ref()),
        }
    }

    pub(super) fn string(&self) -> Result<Option<&Bytes>, Reply> {
        self.typed("string")?.map(Entry::bytes).transpose()
    }

    /// Replaces the value, and keeps its attributes and expiry.
    pub(super) fn edit(&mut self, value: Bytes) -> &mut Entry {
        self.change = Change::Value;
        let entry = self
            .entry
            .get_or_insert(Entry::new(Bytes::new(), Expiry::Default));
        entry.value = value;
        entry
    }

    /// Returns whether there was a value.
    pub(super) fn delete(&mut self) -> bool {
        self.entry
            .take()
            .inspect(|_| self.change = Change::Value)
            .is_some()
    }

    /// Sets the expiry of the value, or deletes it if that time has come.
    pub(super) fn expire(&mut self, expiry: Expiry, cx: &Context) {
        if expiry.time(cx).is_some_and(|time| time <= cx.now) {
            self.delete();
        } else if let Some(entry) = self.entry.as_mut()
            && [entry.expiry, expiry] != [Expiry::Never; 2]
        {
            entry.expiry = expiry;
            self.change = self.change.max(Change::Expiry);
        }
    }
}
