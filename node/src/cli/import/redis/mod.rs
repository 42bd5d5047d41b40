//! `Keys`: the keys of a Redis database as the rows of an import. It only reads from the server.

mod connection;

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::Client;
use dunlin_exchange::{Expiry, Item, ReadError, Remark, Row};
use dunlin_protocol::{Attributes, Key, Millis, Version, WHOLE_LEN};

pub(super) use self::connection::Server;
use self::connection::{Connection, Refusal, Reply, garbled};

const PAGE: &[u8] = b"250";
/// A pipeline asks for about this many bytes, which the server may have to buffer.
const PIPELINE_BYTES: u64 = 4 << 20;
/// The assumed size of an element.
const ELEMENT_BYTES: u64 = 256;
/// No longer reply fits into a value, although a score takes more bytes as text.
const MAX_COLLECTION_LEN: u64 = 3 * WHOLE_LEN as u64;

/// A type, and the commands that measure, read and create its values.
#[derive(Clone, Copy)]
struct Type {
    name: &'static str,
    measure: &'static str,
    read: &'static str,
    create: Option<&'static str>,
}

impl Type {
    fn named(name: &[u8]) -> Option<Self> {
        let (name, measure, read, create) = match name {
            b"string" => ("string", "STRLEN", "GET", None),
            b"hash" => ("hash", "HLEN", "HGETALL", Some("HSET")),
            b"list" => ("list", "LLEN", "LRANGE 0 -1", Some("RPUSH")),
            b"set" => ("set", "SCARD", "SMEMBERS", Some("SADD")),
            b"zset" => ("zset", "ZCARD", "ZRANGE 0 -1 WITHSCORES", Some("ZADD")),
            _ => return None,
        };
        Some(Self {
            name,
            measure,
            read,
            create,
        })
    }

    fn explain(self, refusal: &Refusal) -> String {
        let limit = self.create.map_or("512 MiB", |_| "256 KiB");
        match refusal {
            Refusal::TooLarge => format!("{} exceeds maximum allowed size ({limit})", self.name),
            Refusal::Error(_) => refusal.to_string(),
        }
    }
}

pub(super) struct Keys {
    /// The number of keys at the start, or 0 if the server does not say.
    pub(super) total: u64,
    /// Has the cluster's time and version. A dry run has none.
    pub(super) client: Option<Client>,
    connection: Connection,
    /// `None` after the last page.
    cursor: Option<Bytes>,
    /// The keys of this page that are not fetched yet, with their estimated sizes.
    waiting: VecDeque<(Key, Type, u64)>,
    items: VecDeque<Item>,
    /// The expiry of keys that have none.
    expiry: Expiry,
    may_have_field_expiry: bool,
}

fn number(words: &[Bytes]) -> io::Result<i64> {
    let number = words.first().and_then(|it| dunlin_protocol::number_in(it));
    number.ok_or_else(garbled)
}

impl Keys {
    pub(super) fn open(server: &Server, ttl: Option<Duration>) -> io::Result<Self> {
        let mut connection = Connection::open(server)?;
        connection.send(&[b"DBSIZE"]);
        connection.send(&[b"INFO"]);
        // Proxies and ACLs often refuse these two.
        let total = number(&connection.reply(Connection::MAX_LEN)?.unwrap_or_default());
        let info = connection
            .reply(Connection::MAX_LEN)?
            .unwrap_or_default()
            .concat();
        let (mut notes, mut may_have_field_expiry) = (Vec::new(), true);
        for line in String::from_utf8_lossy(&info).lines() {
            if line == "cluster_enabled:1" {
                notes.push("this is one shard of a cluster. Import each primary".to_owned());
            }
            if line == "master_link_status:down" {
                let note = "this replica's link to its primary is down, so its data may be stale or missing. Import the primary";
                notes.push(note.to_owned());
            }
            match line
                .strip_prefix("db")
                .and_then(|it| it.split_once(":keys="))
            {
                Some((database, counts)) if database.parse() == Ok(server.database) => {
                    let mut counts = counts.split(',').filter_map(|it| it.split_once('='));
                    may_have_field_expiry = counts.any(|(name, count)| {
                        matches!(name, "subexpiry" | "keys_with_volatile_items") && count != "0"
                    });
                }
                Some((other, _)) => notes.push(format!(
                    "database {other} has keys too. To import them, end the URL with /{other}"
                )),
                None => {}
            }
        }
        Ok(Self {
            total: total.map_or(0, i64::unsigned_abs),
            client: None,
            connection,
            cursor: Some("0".into()),
            waiting: VecDeque::new(),
            items: notes
                .iter()
                .map(|it| Item::Note(Remark::new(0, it)))
                .collect(),
            expiry: ttl.map_or(Expiry::Never, Expiry::of_ttl),
            may_have_field_expiry,
        })
    }

    fn skip(&mut self, key: &[u8], why: impl ToString) {
        self.items
            .push_back(Item::Bad(Remark::of_key(key, why.to_string())));
    }

    fn send(&mut self, command: &str, key: &Key) {
        let mut words = Vec::from_iter(command.split(' ').map(str::as_bytes));
        words.insert(1, key.as_bytes());
        self.connection.send(&words);
    }

    fn reply(&mut self) -> io::Result<Reply> {
        self.connection.reply(Connection::MAX_LEN)
    }

    /// Lists a page of keys. Their sizes come first, because reading a huge value blocks a server.
    fn list(&mut self, cursor: &[u8]) -> io::Result<()> {
        let page = self.connection.ask(&[b"SCAN", cursor, b"COUNT", PAGE])?;
        let (next, names) = page.split_first().ok_or_else(garbled)?;
        self.cursor = Some(next.clone()).filter(|it| it != "0");
        let (mut keys, mut typed) = (Vec::new(), Vec::new());
        for name in names {
            match Key::new(name.clone()) {
                Ok(key) => keys.push(key),
                Err(error) => self.skip(name, error),
            }
        }
        keys.iter().for_each(|it| self.send("TYPE", it));
        for key in keys {
            match self.reply()?.map(|it| it.concat()) {
                Ok(name) if name == b"none" => {}
                Ok(name) => match Type::named(&name) {
                    Some(kind) => typed.push((key, kind)),
                    None => self.skip(
                        key.as_bytes(),
                        format!("Dunlin has no type `{}`", name.escape_ascii()),
                    ),
                },
                Err(refusal) => self.skip(key.as_bytes(), refusal),
            }
        }
        typed.iter().for_each(|it| self.send(it.1.measure, &it.0));
        for (key, kind) in typed {
            match self.reply()? {
                Ok(len) => match number(&len)?.unsigned_abs() {
                    len if kind.create.is_none() => self.waiting.push_back((key, kind, len)),
                    // An element takes at least two bytes.
                    len if len > WHOLE_LEN as u64 / 2 => {
                        self.skip(key.as_bytes(), kind.explain(&Refusal::TooLarge))
                    }
                    len => self.waiting.push_back((key, kind, len * ELEMENT_BYTES)),
                },
                Err(refusal) => self.skip(key.as_bytes(), refusal),
            }
        }
        Ok(())
    }

    /// Fetches some of the waiting keys in one pipeline.
    fn fetch(&mut self) -> io::Result<()> {
        let (mut asked, mut bytes) = (Vec::new(), 0);
        while bytes < PIPELINE_BYTES
            && let Some((key, kind, len)) = self.waiting.pop_front()
        {
            self.send(kind.read, &key);
            self.send("PTTL", &key);
            asked.push((key, kind));
            bytes += len;
        }
        // Counting from now, neither a slow import nor the server's clock prolongs a TTL.
        let now = self.client.as_ref().and_then(Client::confirmed_time);
        let mut found = Vec::new();
        for (key, kind) in asked {
            let max_len = kind
                .create
                .map_or(Connection::MAX_LEN, |_| MAX_COLLECTION_LEN);
            match (self.connection.reply(max_len)?, self.reply()?) {
                (Ok(words), Ok(ttl)) => {
                    if let Some(expiry) = self.expiry_of(number(&ttl)?, now)
                        && !words.is_empty()
                    {
                        found.push((key, kind, words, expiry));
                    }
                }
                (Err(refusal), _) | (_, Err(refusal)) => {
                    self.skip(key.as_bytes(), kind.explain(&refusal))
                }
            }
        }
        let checks_fields = self.may_have_field_expiry;
        for (key, _, pairs, _) in found
            .iter()
            .filter(|it| checks_fields && it.1.name == "hash")
        {
            let count = (pairs.len() / 2).to_string();
            let mut words = vec![b"HPTTL", key.as_bytes(), b"FIELDS", count.as_bytes()];
            words.extend(pairs.iter().step_by(2).map(|it| &**it));
            self.connection.send(&words);
        }
        for (key, kind, words, expiry) in found {
            // A server without that command has no such fields.
            if checks_fields
                && kind.name == "hash"
                && self
                    .reply()?
                    .is_ok_and(|ttls| ttls.iter().any(|it| it != "-1"))
            {
                self.skip(
                    key.as_bytes(),
                    "it has fields that expire, and in Dunlin only keys do",
                );
                continue;
            }
            match self.encode(&key, kind, words) {
                Ok((value, attributes)) => {
                    if value.len() > dunlin_redis::Config::default().max_value_len {
                        let text = "to read so long a string, raise redis.max_value_bytes";
                        self.items
                            .push_back(Item::Note(Remark::of_key(key.as_bytes(), text)));
                    }
                    let mut row = Row::new(key, value);
                    (row.attributes, row.expiry) = (attributes, expiry);
                    self.items.push_back(Item::Row(0, row));
                }
                Err(why) => self.skip(key.as_bytes(), why),
            }
        }
        Ok(())
    }

    /// Converts a reply to `PTTL`. Returns `None` if the key is gone.
    fn expiry_of(&self, millis: i64, now: Option<Millis>) -> Option<Expiry> {
        let ttl = Duration::from_millis(millis.unsigned_abs());
        match millis {
            -1 => Some(self.expiry),
            1.. => Some(now.map_or(Expiry::After(ttl), |it| Expiry::At(it + ttl))),
            _ => None,
        }
    }

    fn encode(
        &self,
        key: &Key,
        kind: Type,
        mut words: Vec<Bytes>,
    ) -> Result<(Bytes, Attributes), String> {
        let Some(create) = kind.create else {
            return Ok((words.swap_remove(0), Attributes::default()));
        };
        if kind.name == "zset" {
            // `ZADD` takes each score before its member.
            words.reverse();
        }
        words.splice(..0, [create.into(), key.to_bytes()]);
        let version = self.client.as_ref().map(Client::cluster_version);
        dunlin_redis::value_created_by(&words, version.unwrap_or(Version::NEWEST))
    }
}

impl Iterator for Keys {
    type Item = Result<Item, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.items.is_empty() {
            let advanced = if self.waiting.is_empty() {
                self.cursor.take().map(|cursor| self.list(&cursor))?
            } else {
                self.fetch()
            };
            if let Err(error) = advanced {
                (self.cursor, self.waiting, self.items) = Default::default();
                return Some(Err(ReadError::of(0, &io::Error::other(error))));
            }
        }
        self.items.pop_front().map(Ok)
    }
}
