//! `Item`: a read or a write of one key, as JSON describes it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{
    Attributes, Client, Consistency, Counts, Error, GetStream, Millis, Refusal, Stamp, Status,
    TransactionItem, Write, Written,
};
use dunlin_protocol::forms::field;
use dunlin_protocol::{Version, number_in, parse_duration, parse_ttl};
use serde::{Deserialize, Serialize, Serializer};
use utoipa::ToSchema;

use crate::id::Id;
use crate::json::{self, Attribute};
use crate::line::Line;
use crate::problem::{Problem, json_line};
use crate::request::Collection;

/// Maximum size of a value that an item of a request reads.
pub(super) const VALUE_BYTES: usize = 1 << 20;

/// A read or a write of one key. All conditions must hold.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Item {
    /// What to do. Only the items of a batch or transaction have this field.
    #[serde(default, deserialize_with = "field::optional_word")]
    pub(super) op: Option<Op>,
    /// Makes a write of a batch safe to retry, like the parameter of a single write.
    pub(super) write_id: Option<String>,
    /// The map or set in the request's path.
    #[serde(skip)]
    pub(super) collection: Option<Collection>,
    /// The key. Either this field or `key_base64` is required.
    key: Option<String>,
    /// The key in base64.
    key_base64: Option<String>,
    /// The value of a `put`, or what an `append` adds. Either this field or `value_base64` is
    /// required, except in a set.
    value: Option<String>,
    /// The same in base64.
    value_base64: Option<String>,
    /// The number that an `incr` adds. Default: 1.
    #[serde(default, deserialize_with = "field::integer::<_, i64, _>")]
    by: Option<i64>,
    /// Minimum allowed result of an `incr`.
    #[serde(default, deserialize_with = "field::integer::<_, i64, _>")]
    min: Option<i64>,
    /// Maximum allowed result of an `incr`.
    #[serde(default, deserialize_with = "field::integer::<_, i64, _>")]
    max: Option<i64>,
    /// Maximum length of the value after an `append`, in bytes.
    #[serde(default, deserialize_with = "field::size::<_, u64, _>")]
    max_len: Option<u64>,
    /// The value expires after this time, such as `10s`, or `never`.
    #[serde(default, deserialize_with = "field::text")]
    ttl: Option<String>,
    /// Like `ttl`, but only if an `incr` or `append` creates the value.
    #[serde(default, deserialize_with = "field::text")]
    ttl_if_new: Option<String>,
    /// In a transaction: when the value of a `put` expires, in milliseconds since 1970.
    #[serde(default, deserialize_with = "field::integer::<_, u64, _>")]
    expires_at_millis: Option<u64>,
    /// In a transaction: the attributes of a `put`.
    attributes: Option<BTreeMap<String, String>>,
    /// The same as a list, in which names may repeat. It takes precedence over `attributes`.
    exact_attributes: Option<Vec<Attribute>>,
    /// Lets a `delete` in a merging keyspace remove this version and older ones, but no later one.
    /// It needs cluster version 5.
    seen_version: Option<String>,
    /// The fencing token of a `check_lock`, whose `key` is the name of the lock.
    token: Option<String>,
    /// Writes only if the key has this version.
    if_version: Option<String>,
    /// Writes only if the key has this value.
    if_value: Option<String>,
    /// The same in base64.
    if_value_base64: Option<String>,
    /// Writes only if the key has no value.
    #[serde(default, deserialize_with = "field::boolean")]
    if_absent: bool,
    /// Writes only if the key has a value.
    #[serde(default, deserialize_with = "field::boolean")]
    if_present: bool,
    /// Writes only if the new number is greater than the current value.
    #[serde(default, deserialize_with = "field::boolean")]
    if_greater: bool,
    /// Writes only if the new number is less than the current value.
    #[serde(default, deserialize_with = "field::boolean")]
    if_less: bool,
    /// Writes only if the new value sorts after the current value.
    #[serde(default, deserialize_with = "field::boolean")]
    if_after: bool,
    /// Writes only if the new value sorts before the current value.
    #[serde(default, deserialize_with = "field::boolean")]
    if_before: bool,
    /// If a condition fails, the error includes the stored value as `current`.
    #[serde(default, deserialize_with = "field::boolean")]
    pub(super) return_current: bool,
}

/// What to do with a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Op {
    Get,
    Put,
    Delete,
    Incr,
    Append,
    Expire,
    Check,
    #[serde(rename = "check_lock")]
    CheckLock,
}

impl Op {
    /// Returns the write with this name.
    pub(super) fn of_write(name: &str) -> Option<Self> {
        let all = [
            ("put", Self::Put),
            ("delete", Self::Delete),
            ("incr", Self::Incr),
            ("append", Self::Append),
            ("expire", Self::Expire),
        ];
        all.into_iter().find(|(n, _)| *n == name).map(|(_, op)| op)
    }
}

/// The result of an item: a value, a version or an error.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct ItemResult<'a> {
    /// The HTTP status that the request would have alone.
    status: u16,
    /// The value that was read, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    /// The value that was read in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// The sum after an `incr`, or the length of the value after an `append`.
    #[serde(skip_serializing_if = "Option::is_none")]
    number: Option<i64>,
    /// The version that was read or written.
    #[serde(serialize_with = "as_text")]
    #[schema(value_type = Option<String>)]
    version: Stamp,
    /// Like the header `Dunlin-Superseded`.
    #[serde(skip_serializing_if = "Option::is_none")]
    superseded: Option<bool>,
    /// When the value that was read expires, in milliseconds since 1970. Missing if it never does.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_millis: Option<u64>,
    /// The attributes of the value that was read.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    attributes: BTreeMap<String, String>,
    /// The attributes as they are stored. Only present if `attributes` joins a repeated name.
    #[serde(skip_serializing_if = "Option::is_none")]
    exact_attributes: Option<Vec<Attribute>>,
}

/// A checked item.
#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost each write an allocation"
)]
pub(super) enum Task {
    Get(Bytes),
    Write(Write),
}

/// An item as a single request.
pub(super) enum Single {
    Get(Box<GetStream>),
    Write(Box<Write>),
}

impl<'a> ItemResult<'a> {
    pub(super) fn of_write(written: Written) -> Self {
        Self {
            status: 204,
            number: written.number,
            version: written.version,
            superseded: written.is_superseded.then_some(true),
            ..Self::default()
        }
    }

    pub(super) fn of_transaction(result: &'a dunlin_client::ItemResult) -> Self {
        match &result.found {
            Some(it) => Self::of_read(&it.value, &it.attributes, it.version, it.expires_at),
            None => Self {
                status: if result.is_missing { 404 } else { 204 },
                number: result.number,
                version: result.version,
                ..Self::default()
            },
        }
    }

    pub(super) fn of_read(
        value: &'a [u8],
        attributes: &Attributes,
        version: Stamp,
        expires_at: Millis,
    ) -> Self {
        let text = str::from_utf8(value).ok();
        let mut result = Self {
            status: 200,
            value: text,
            version,
            expires_at_millis: json::expiry(expires_at),
            ..Self::default()
        };
        if text.is_none() {
            (_, result.value_base64) = json::write(value);
        }
        if !attributes.is_empty() {
            result.attributes = json::attributes(attributes);
            result.exact_attributes = json::exact_attributes(attributes);
        }
        result
    }
}

fn as_text<S: Serializer>(version: &Stamp, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(version)
}

impl Item {
    /// Returns how much memory the request and the value that it may bring take.
    pub(super) fn memory(&self) -> usize {
        let brings_value = self.op == Some(Op::Get) || self.return_current;
        size_of::<Write>() + if brings_value { VALUE_BYTES } else { 0 }
    }

    pub(super) fn key(&self) -> Result<Bytes, Problem> {
        self.whole_key(self.key.clone(), self.key_base64.clone())
    }

    fn take_key(&mut self) -> Result<Bytes, Problem> {
        let (text, base64) = (self.key.take(), self.key_base64.take());
        self.whole_key(text, base64)
    }

    fn whole_key(&self, text: Option<String>, base64: Option<String>) -> Result<Bytes, Problem> {
        let key = json::read("key", text, base64)?;
        match &self.collection {
            Some(collection) => collection.key(&key),
            None => Ok(key),
        }
    }

    /// Checks an item of a batch.
    pub(super) fn check(mut self, client: &Client) -> Result<Task, Problem> {
        match self.op.take() {
            None => Err(Problem::invalid("an item needs an `op`")),
            Some(Op::Get) => {
                self.check_fields(Op::Get)?;
                self.take_key().map(Task::Get)
            }
            Some(op) => self.write(op, client).map(Task::Write),
        }
    }

    /// Checks an item of a transaction.
    pub(super) fn in_transaction(mut self, client: &Client) -> Result<TransactionItem, Problem> {
        if self.return_current && client.cluster_version() < Version::BOOKKEEPING {
            return Err(Problem::invalid(
                "in a transaction, `return_current` needs cluster version 5",
            ));
        }
        if self.op == Some(Op::CheckLock) {
            self.check_fields(Op::CheckLock)?;
            let missing = || Problem::invalid("a `check_lock` needs the lock's `token`");
            let token = version("token", self.token.as_deref().ok_or_else(missing)?)?;
            return Ok(client.check_lock(self.take_key()?, token).into());
        }
        if self.op.take_if(|it| *it == Op::Check).is_some() {
            let check = TransactionItem::from(self.write(Op::Delete, client)?).without_change();
            let why = "a `check` needs a condition, and neither `null` nor `false` is one: for a key that must not exist, use `\"if_absent\": true`";
            return Some(check)
                .filter(TransactionItem::has_condition)
                .ok_or_else(|| Problem::invalid(why));
        }
        if self.op.take_if(|it| *it == Op::Put).is_none() {
            return Ok(match self.check(client)? {
                Task::Get(key) => client.get(key).into(),
                Task::Write(write) => write.into(),
            });
        }
        let expiry = self.expires_at_millis.take().map(Millis);
        if expiry.is_some_and(|it| self.ttl.is_some() || !it.is_some() || it > Millis::MAX) {
            return Err(Problem::invalid(
                "`expires_at_millis` must be a time after 1970, and excludes `ttl`",
            ));
        }
        let attributes: Vec<_> = match (self.exact_attributes.take(), self.attributes.take()) {
            (Some(list), _) => list.into_iter().map(|it| (it.name, it.value)).collect(),
            (None, object) => object.into_iter().flatten().collect(),
        };
        let write = self.write(Op::Put, client)?;
        let write = attributes
            .into_iter()
            .fold(write, |write, (name, value)| write.attribute(name, value));
        Ok(expiry.into_iter().fold(write, Write::expires_at).into())
    }

    /// Returns the write that the fields describe.
    pub(super) fn write(mut self, op: Op, client: &Client) -> Result<Write, Problem> {
        if self.op.is_some() {
            return Err(Problem::invalid("the URL names the operation: omit `op`"));
        }
        if matches!(op, Op::Check | Op::CheckLock) {
            return Err(Problem::invalid(
                "only a transaction has the `op` `check` or `check_lock`",
            ));
        }
        self.check_fields(op)?;
        if self.ttl.is_some() && self.ttl_if_new.is_some() {
            let message = "`ttl` also applies to a new value: omit either it or `ttl_if_new`";
            return Err(Problem::invalid(message));
        }
        let key = self.take_key()?;
        let is_member = self.collection.as_ref().is_some_and(Collection::is_set);
        let value = match op {
            Op::Put if is_member && self.value.is_none() && self.value_base64.is_none() => {
                Bytes::new()
            }
            Op::Put | Op::Append => json::read("value", self.value, self.value_base64)?,
            Op::Check | Op::CheckLock | Op::Get | Op::Delete | Op::Incr | Op::Expire => {
                Bytes::new()
            }
        };
        if (self.if_greater || self.if_less) && number_in(&value).is_none() {
            let message = "only numbers are greater or less: use `if_after` for other values";
            return Err(Problem::invalid(message));
        }
        let ttl = self.ttl.map(|ttl| parse_ttl(&ttl)).transpose();
        let ttl = ttl.map_err(|error| Problem::invalid(format!("`ttl` {error}")))?;
        let mut write = match op {
            Op::Put => client.put(key, value),
            Op::Get | Op::Check | Op::CheckLock => {
                return Err(Problem::invalid("this `op` is not a write"));
            }
            Op::Delete => client.delete(key),
            Op::Incr => {
                let write = client.increment(key, self.by.unwrap_or(1));
                let write = self.min.into_iter().fold(write, Write::at_least);
                self.max.into_iter().fold(write, Write::at_most)
            }
            Op::Append => {
                let write = client.append(key, value);
                self.max_len.into_iter().fold(write, Write::max_len)
            }
            Op::Expire => {
                let missing = || Problem::invalid("an `expire` needs a `ttl`");
                client.expire(key, ttl.ok_or_else(missing)?)
            }
        };
        if let Some(ttl) = ttl.filter(|_| op != Op::Expire) {
            write = write.ttl(ttl);
        }
        if let Some(ttl) = self.ttl_if_new {
            write = write.ttl_if_new(duration("ttl_if_new", &ttl)?);
        }
        if let Some(text) = self.seen_version {
            if !client.has_seen_versions() {
                let message = "`seen_version` needs a merging keyspace and cluster version 5";
                return Err(Problem::invalid(message));
            }
            write = write.seen_version(version("seen_version", &text)?);
        }
        if let Some(text) = self.if_version {
            write = write.if_version(version("if_version", &text)?);
        }
        if self.if_value.is_some() || self.if_value_base64.is_some() {
            write = write.if_value(json::read("if_value", self.if_value, self.if_value_base64)?);
        }
        type Add = fn(Write) -> Write;
        let others: [(bool, Add); 7] = [
            (self.if_absent, Write::if_absent),
            (self.if_present, Write::if_present),
            (self.if_greater, Write::if_greater),
            (self.if_less, Write::if_less),
            (self.if_after, Write::if_after),
            (self.if_before, Write::if_before),
            (self.return_current, Write::return_current),
        ];
        for (_, add) in others.into_iter().filter(|(is_wanted, _)| *is_wanted) {
            write = add(write);
        }
        Ok(write)
    }

    /// Fails if a field does not belong to this kind of item.
    fn check_fields(&self, op: Op) -> Result<(), Problem> {
        use Op::{Append, Delete, Expire, Incr, Put};
        if self.write_id.is_some() {
            return Err(Problem::invalid(
                "only a write in an HTTP batch has the field `write_id`",
            ));
        }
        if self.attributes.is_some()
            || self.exact_attributes.is_some()
            || self.expires_at_millis.is_some()
        {
            return Err(Problem::invalid(
                "only a `put` in a transaction has `attributes` or `expires_at_millis`",
            ));
        }
        let has_value = self.value.is_some() || self.value_base64.is_some();
        let has_old = self.if_value.is_some() || self.if_value_base64.is_some();
        let writes = &[Put, Delete, Incr, Append, Expire][..];
        let fields: [(&str, bool, &[Op]); 18] = [
            ("token", self.token.is_some(), &[Op::CheckLock]),
            ("value", has_value, &[Put, Append]),
            ("by", self.by.is_some(), &[Incr]),
            ("min", self.min.is_some(), &[Incr]),
            ("max", self.max.is_some(), &[Incr]),
            ("max_len", self.max_len.is_some(), &[Append]),
            ("ttl", self.ttl.is_some(), &[Put, Incr, Append, Expire]),
            ("ttl_if_new", self.ttl_if_new.is_some(), &[Incr, Append]),
            ("seen_version", self.seen_version.is_some(), &[Delete]),
            ("if_version", self.if_version.is_some(), writes),
            ("if_value", has_old, writes),
            ("if_absent", self.if_absent, writes),
            ("if_present", self.if_present, writes),
            ("if_greater", self.if_greater, &[Put]),
            ("if_less", self.if_less, &[Put]),
            ("if_after", self.if_after, &[Put]),
            ("if_before", self.if_before, &[Put]),
            ("return_current", self.return_current, writes),
        ];
        let mut wrong = fields.iter().filter(|(_, is_there, _)| *is_there);
        match wrong.find(|(_, _, ops)| !ops.contains(&op)) {
            Some((name, ..)) => {
                let message = format!("`{name}` has no meaning for this `op`");
                Err(Problem::invalid(message))
            }
            None => Ok(()),
        }
    }
}

fn version(name: &str, text: &str) -> Result<Stamp, Problem> {
    text.parse()
        .map_err(|error| Problem::invalid(format!("`{name}`: {error}")))
}

fn duration(name: &str, text: &str) -> Result<Duration, Problem> {
    parse_duration(text).map_err(|error| Problem::invalid(format!("`{name}` {error}")))
}

/// How an item is carried out.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) level: Option<Consistency>,
    /// `None` stands for the time limit of the client.
    pub(super) timeout: Option<Duration>,
    /// Maximum length of a value that is read.
    pub(super) max_len: usize,
    pub(super) id: Option<Id>,
}

impl Task {
    pub(super) fn into_single(self, client: &Client) -> Single {
        match self {
            Self::Get(key) => Single::Get(client.get_stream(key).into()),
            Self::Write(write) => Single::Write(write.into()),
        }
    }
}

impl Single {
    /// Returns the status, and the result as JSON.
    pub(super) async fn carry_out(self, bounds: Bounds) -> (Status, Line) {
        let refusal = Refusal::default();
        let result = match self {
            Self::Get(get) => read(*get, bounds).await,
            Self::Write(write) => {
                let write = write.consistency(bounds.level).report_refusal(&refusal);
                let write = bounds.timeout.into_iter().fold(write, Write::timeout);
                (write.await).map(|it| json_line(&ItemResult::of_write(it)).into())
            }
        };
        match result {
            Ok(line) => (Status::Ok, line),
            Err(error) => (
                error.status(),
                json_line(&Problem::of_write(error, &refusal, bounds.id)).into(),
            ),
        }
    }
}

/// Returns the error of a read that the cluster has answered.
pub(super) fn refused(status: Status, message: String) -> Error {
    Error::Refused {
        status,
        message,
        counts: Counts::default(),
    }
}

async fn read(get: GetStream, bounds: Bounds) -> Result<Line, Error> {
    let read = bounds
        .timeout
        .into_iter()
        .fold(get.consistency(bounds.level), GetStream::timeout);
    let found = read.await?;
    let found = found.ok_or_else(|| refused(Status::NotFound, String::new()))?;
    if found.len > bounds.max_len as u64 {
        let message = format!(
            "the value has {} bytes, and an item of a batch reads at most {}: read this key \
             by itself",
            found.len, bounds.max_len
        );
        return Err(refused(Status::InvalidArgument, message));
    }
    let (version, expires_at) = (found.version, found.expires_at);
    let attributes = found.attributes.clone();
    let value = found.into_bytes().await?;
    Ok(Line::with_value(&value, |value| {
        json_line(&ItemResult::of_read(
            value,
            &attributes,
            version,
            expires_at,
        ))
    }))
}
