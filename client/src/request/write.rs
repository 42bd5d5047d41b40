//! `Write`: a change of one key, with its conditions and limits.

use std::time::Duration;

use dunlin_protocol::{
    Attributes, Bound, Condition, Edit, Expiry, Level, Mutation, OpId, Receipt, Stamp, Status,
    Task, WHOLE_LEN, number_in, parse_idempotency_key,
};
use dunlin_protocol::{Command, Consistency, Millis, RegionalReceipt, Version};

use super::receipt::Detail;
use super::{Draft, Refusal, Settled};
use crate::client::Client;
use crate::error::Error;
use crate::value::IntoBytes;

/// A successful write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Written {
    /// The new version of the key.
    pub version: Stamp,
    /// Id of the write. Zero if the coordinator generated the id.
    pub op_id: OpId,
    /// The sum after an increment, or the length of the value after an append. `None` for other
    /// writes, and if a retry found the write applied and the number is no longer known.
    pub number: Option<i64>,
    /// Whether a plain write has met a higher version, and may have lost to a write that ended
    /// before it began. If the value still has to be stored, read the key and write again.
    pub is_superseded: bool,
}

/// A write. Await it to get its version, or [`settle`](Self::settle) it.
///
/// All its conditions and limits are checked at the moment at which it is applied, so there is no
/// need to read the key first:
///
/// ```no_run
/// # use std::time::Duration;
/// # use dunlin_client::{Client, Error};
/// # async fn example(client: Client) -> Result<(), Error> {
/// client.put("code:7", "4711").ttl(Duration::from_secs(300)).await?;
///
/// // Only one of several clients gets the name.
/// match client.put("user:ada", "her").if_absent().return_current().await {
///     Ok(_) => println!("the name is yours"),
///     Err(Error::Precondition { found: Some(found), .. }) => println!("{} has it", found.text()?),
///     Err(error) => return Err(error),
/// }
///
/// client.put("record", 870).if_greater().await?; // the highest of all numbers stays
/// client.increment("pens", -3).at_least(0).await?; // sells three pens, or none
/// client.append("log", "started\n").max_len(4_096).await?;
/// client.delete("lock").if_value("mine").await?;
/// # Ok(())
/// # }
/// ```
///
/// At most 100 requests a minute, counted from the first one:
///
/// ```no_run
/// # use std::time::Duration;
/// # use dunlin_client::{Client, Error};
/// # async fn example(client: Client) -> Result<bool, Error> {
/// let minute = Duration::from_secs(60);
/// match client.increment("requests:ada", 1).at_most(100).ttl_if_new(minute).await {
///     Ok(_) => Ok(true),
///     Err(Error::Precondition { .. }) => Ok(false),
///     Err(error) => Err(error),
/// }
/// # }
/// ```
///
/// A write never returns the value that was there before, because a retry could not tell it. To
/// take a value exactly once, read it, and delete it with [`if_version`](Self::if_version).
///
/// # Cancel safety
/// Nothing is sent until the future is polled. After that, dropping it stops the retries but does
/// not cancel the write: it may still be applied, at most once, and sending it again could apply it
/// twice. Prefer [`timeout`](Self::timeout), whose error can be settled. If you must drop the
/// future, set [`op_id`](Self::op_id) first and query [`Client::outcome`] afterwards.
///
/// # Errors
/// [`Error::Precondition`](crate::Error::Precondition) if a condition or a limit does not hold,
/// [`Error::Refused`](crate::Error::Refused) if the cluster cannot serve the request, and
/// [`Error::Indefinite`](crate::Error::Indefinite) if the write may still take effect.
#[derive(Clone, Debug)]
#[must_use = "a request is sent when it is awaited"]
pub struct Write {
    pub(super) draft: Draft,
    pub(super) op_id: OpId,
    pub(super) conditions: Vec<Condition>,
    pub(super) mutation: Mutation,
}

/// How a condition compares two values.
#[derive(Clone, Copy)]
enum Collation {
    Numeric,
    Bytewise,
}

impl Write {
    fn new(draft: Draft, mutation: Mutation) -> Self {
        Self {
            draft: Draft {
                has_default_ttl: true,
                ..draft
            },
            op_id: OpId::ZERO,
            conditions: Vec::new(),
            mutation,
        }
    }

    pub(crate) fn put(client: &Client, key: impl IntoBytes, value: impl IntoBytes) -> Self {
        let mut draft = Draft::new(client, key);
        let mutation = Mutation::Put {
            value: draft.take(value),
            attributes: Attributes::default(),
            ttl_millis: 0,
        };
        Self::new(draft, mutation)
    }

    pub(crate) fn with_key(mut self, key: Result<bytes::Bytes, Error>) -> Self {
        self.draft.set_key(key);
        self
    }

    pub(crate) fn delete(client: &Client, key: impl IntoBytes) -> Self {
        Self::new(Draft::new(client, key), Mutation::Delete)
    }

    pub(crate) fn increment(client: &Client, key: impl IntoBytes, by: i64) -> Self {
        Self::new(Draft::new(client, key), Mutation::increment(by))
    }

    pub(crate) fn append(client: &Client, key: impl IntoBytes, bytes: impl IntoBytes) -> Self {
        let mut draft = Draft::new(client, key);
        let (bytes, max_len) = (draft.take(bytes), None);
        let mutation = Mutation::Edit {
            edit: Edit::Append { bytes, max_len },
            expiry: Expiry::Keep,
        };
        Self::new(draft, mutation)
    }

    /// Returns the write that carries a command, unless the cluster or a request cannot take it.
    #[doc(hidden)]
    pub fn command(client: &Client, key: impl IntoBytes, command: Command) -> Option<Self> {
        let is_known = client.cluster_version() >= Version::COMMANDS;
        let (conditions, edit) = is_known.then(|| command.encode())??;
        let expiry = Expiry::Keep;
        Some(Self {
            conditions,
            ..Self::new(Draft::new(client, key), Mutation::Edit { edit, expiry })
        })
    }

    pub(crate) fn expire(client: &Client, key: impl IntoBytes, ttl: Duration) -> Self {
        let mutation = Mutation::Edit {
            edit: Edit::Keep,
            expiry: Expiry::After(millis(ttl)),
        };
        Self::new(Draft::new(client, key), mutation)
    }

    /// Sets the consistency. The keyspace provides the default. Writes with a condition are
    /// always serial, and so are those that change the value that is there.
    pub fn consistency(mut self, consistency: impl Into<Option<Consistency>>) -> Self {
        self.draft.consistency = consistency.into();
        self
    }

    /// Like [`consistency`](Self::consistency), without the region-aware levels.
    #[deprecated(note = "use `consistency`")]
    pub fn level(self, level: impl Into<Option<Level>>) -> Self {
        self.consistency(level.into().map(Consistency::from))
    }

    /// Sets the time limit, including all attempts. For a value above 256 KiB, the time in which
    /// data gets through does not count.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.draft.timeout = timeout;
        self
    }

    /// Lets the value expire after this time, in whole milliseconds and at least one. Zero means
    /// never. The keyspace provides the default.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        (self.draft.has_default_ttl, self.draft.expires_at) = (false, None);
        match &mut self.mutation {
            Mutation::Put { ttl_millis, .. } | Mutation::PutChunked { ttl_millis, .. } => {
                *ttl_millis = millis(ttl);
            }
            Mutation::Edit { expiry, .. } => *expiry = Expiry::After(millis(ttl)),
            Mutation::Delete => self.draft.refuse(
                Status::InvalidArgument,
                "only a stored value has a time to live",
            ),
        }
        self
    }

    /// Lets the value of a put expire at this time of the cluster, such as the
    /// [`expires_at`](crate::Found::expires_at) of a value that is copied. [`Millis::NONE`] means
    /// never.
    pub fn expires_at(mut self, time: Millis) -> Self {
        if matches!(self.mutation, Mutation::Edit { .. }) {
            let why = "only a put has an expiry time: use `ttl`";
            self.draft.refuse(Status::InvalidArgument, why);
        }
        self = self.ttl(Duration::ZERO);
        self.draft.expires_at = time.is_some().then_some(time);
        self
    }

    /// Lets the value expire after this time if the increment or append creates it. The expiry of a
    /// value that is there stays.
    pub fn ttl_if_new(mut self, ttl: Duration) -> Self {
        self.draft.has_default_ttl = false;
        match &mut self.mutation {
            Mutation::Edit { expiry, .. } => *expiry = Expiry::IfNew(millis(ttl)),
            _ => self.draft.refuse(
                Status::InvalidArgument,
                "only increments and appends leave a value as it is, or create it: use `ttl`",
            ),
        }
        self
    }

    /// Adds only if the sum is at least this. Otherwise, the increment fails like a condition.
    pub fn at_least(mut self, least: i64) -> Self {
        match &mut self.mutation {
            Mutation::Edit {
                edit: Edit::Increment { min, .. },
                ..
            } => *min = Some(least),
            _ => self.refuse_sum(),
        }
        self
    }

    /// Adds only if the sum is at most this. Otherwise, the increment fails like a condition.
    pub fn at_most(mut self, most: i64) -> Self {
        match &mut self.mutation {
            Mutation::Edit {
                edit: Edit::Increment { max, .. },
                ..
            } => *max = Some(most),
            _ => self.refuse_sum(),
        }
        self
    }

    fn refuse_sum(&mut self) {
        let message = "only an increment has a minimum and a maximum";
        self.draft.refuse(Status::InvalidArgument, message);
    }

    /// Appends only if the value has at most this many bytes then. Otherwise, the append fails like
    /// a condition. Without this limit, it fails above 256 KiB.
    pub fn max_len(mut self, most: u64) -> Self {
        match &mut self.mutation {
            Mutation::Edit {
                edit: Edit::Append { max_len, .. },
                ..
            } => *max_len = Some(most),
            _ => self.draft.refuse(
                Status::InvalidArgument,
                "only an append has a maximum length",
            ),
        }
        self
    }

    /// Adds an attribute to the value.
    pub fn attribute(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        match &mut self.mutation {
            Mutation::Put { attributes, .. } | Mutation::PutChunked { attributes, .. } => {
                attributes.0.push((name.into(), value.into()))
            }
            Mutation::Delete | Mutation::Edit { .. } => self.draft.refuse(
                Status::InvalidArgument,
                "only a stored value has attributes",
            ),
        }
        self
    }

    /// Replaces all attributes of the value.
    pub(super) fn attributes(mut self, all: Attributes) -> Self {
        if let Mutation::Put { attributes, .. } | Mutation::PutChunked { attributes, .. } =
            &mut self.mutation
        {
            *attributes = all;
        }
        self
    }

    /// Sets the id of the write. Generate it with [`Client::draw_op_id`] just before, and use it
    /// only once.
    pub fn op_id(mut self, op_id: OpId) -> Self {
        self.op_id = op_id;
        self
    }

    /// Names the write by a key of the application: a UUID of version 7, or the text of an
    /// operation id. The write takes effect once, however often and by whomever it is sent with
    /// this key.
    ///
    /// ```no_run
    /// # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
    /// // The key came with the order, so a second delivery of the order changes nothing.
    /// let order = "0197a5e2-79b0-7cc3-98c4-dc0c0c07398f";
    /// client.increment("sold", 1).idempotency_key(order).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Make the key just before the first attempt. After two minutes it has expired, and the write
    /// fails with `OUTCOME_UNKNOWN`. If a condition did not hold, the same key never takes effect
    /// later. Once the keyspace is dropped, no answer says whether the write was applied.
    pub fn idempotency_key(mut self, key: &str) -> Self {
        match parse_idempotency_key(key) {
            Ok(id) => self.op_id = id,
            Err(error) => {
                let message = error.to_string();
                self.draft.refuse(Status::InvalidArgument, &message);
            }
        }
        self
    }

    /// Tells `refusal` if this call is refused, while an earlier one with the same id may have been
    /// applied.
    pub fn report_refusal(mut self, refusal: &Refusal) -> Self {
        self.draft.refusal = Some(refusal.clone());
        self
    }

    /// Applies the write only if this condition holds, too. A write has at most eight.
    pub fn condition(mut self, condition: Condition) -> Self {
        self.conditions.push(condition);
        if let Mutation::Edit {
            edit: Edit::Append { .. },
            ..
        } = self.mutation
        {
            Task::unmark(&mut self.conditions);
        }
        self
    }

    /// Applies the write only if the key has this version.
    pub fn if_version(self, version: Stamp) -> Self {
        self.condition(Condition::Version(version))
    }

    /// Lets a delete in a merging keyspace remove this version and older ones, but no later one.
    /// The delete stays plain, and a repetition changes nothing. It needs cluster version 5.
    pub fn seen_version(mut self, version: Stamp) -> Self {
        let is_delete = matches!(self.mutation, Mutation::Delete);
        if !is_delete || version.is_zero() || !self.draft.client.has_seen_versions() {
            let why = "`seen_version` needs a delete, a version that was read, a merging keyspace \
                       and cluster version 5";
            self.draft.refuse(Status::InvalidArgument, why);
        }
        self.draft.seen_version = Some(version);
        self
    }

    /// Applies the write only if the key has no value.
    pub fn if_absent(self) -> Self {
        self.condition(Condition::Absent)
    }

    /// Applies the write only if the key has a value.
    pub fn if_present(self) -> Self {
        self.condition(Condition::Present)
    }

    /// Applies the write only if the key has this value. It may have at most 1 MiB. For larger
    /// ones, there is [`if_version`](Self::if_version).
    pub fn if_value(mut self, value: impl IntoBytes) -> Self {
        let value = self.draft.take(value);
        self.condition(Condition::Value(value))
    }

    /// Stores the value only if it is a greater number than the present one, or if there is none.
    pub fn if_greater(self) -> Self {
        self.compare(Condition::Below, Collation::Numeric)
    }

    /// Stores the value only if it is a smaller number than the present one, or if there is none.
    pub fn if_less(self) -> Self {
        self.compare(Condition::Above, Collation::Numeric)
    }

    /// Stores the value only if it sorts after the present one, or if there is none. Values are
    /// compared byte by byte, which is the order of dates such as `2026-12-31`. They may have at
    /// most 256 KiB.
    pub fn if_after(self) -> Self {
        self.compare(Condition::Below, Collation::Bytewise)
    }

    /// Stores the value only if it sorts before the present one, as [`if_after`](Self::if_after)
    /// does for the opposite.
    pub fn if_before(self) -> Self {
        self.compare(Condition::Above, Collation::Bytewise)
    }

    /// Adds the condition that the present value lies below or above the new one.
    fn compare(mut self, condition: fn(Bound) -> Condition, collation: Collation) -> Self {
        let refused = match &self.mutation {
            Mutation::Put { value, .. } if value.len() > WHOLE_LEN => {
                "only values of up to 256 KiB are compared"
            }
            Mutation::Put { value, .. } => {
                let bound = match collation {
                    Collation::Numeric => number_in(value).map(Bound::Number),
                    Collation::Bytewise => Some(Bound::Bytes(value.clone())),
                };
                match bound {
                    Some(bound) => return self.condition(condition(bound)),
                    None => "the value is not a number: `if_after` and `if_before` compare others",
                }
            }
            _ => "only a stored value is compared with the current value",
        };
        self.draft.refuse(Status::InvalidArgument, refused);
        self
    }

    /// Asks for the current value if a condition fails. [`Error::Precondition`] has it then, so
    /// there is no need to read the key again.
    pub fn return_current(mut self) -> Self {
        self.draft.wants_current = true;
        self
    }

    /// Sends the write, and also returns what the cluster did for it: how many replicas confirmed,
    /// and in how many round trips. There is no receipt if no node has decided the request.
    ///
    /// ```no_run
    /// # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
    /// let (written, receipt) = client.put("a", 1).with_regional_receipt().await;
    /// written?;
    /// if let Some(receipt) = receipt {
    ///     println!("{receipt}"); // quorum, 2 of 3 replicas, 1 round trip, version 01M82..
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn with_regional_receipt(
        mut self,
    ) -> (Result<Written, Error>, Option<RegionalReceipt>) {
        let slot = self.draft.ask_for_receipt(Detail::Regions);
        let result = self.await;
        (result, slot.take())
    }

    /// Like [`with_regional_receipt`](Self::with_regional_receipt), without the regions.
    #[deprecated(note = "use `with_regional_receipt`")]
    pub async fn with_receipt(mut self) -> (Result<Written, Error>, Option<Receipt>) {
        let slot = self.draft.ask_for_receipt(Detail::Counts);
        let result = self.await;
        (result, slot.take().map(|it| it.receipt))
    }

    /// Sends the write, and finds out what became of it.
    ///
    /// If no answer comes in time, the client asks the cluster whether the write was applied. It
    /// gives up [`Options::settle_timeout`](crate::Options::settle_timeout) after the time limit of
    /// the write. At a level above a quorum, a write that only a quorum confirms stays unknowable.
    ///
    /// ```no_run
    /// # use dunlin_client::{Client, Settled};
    /// # async fn example(client: Client) {
    /// match client.put("order:7", "paid").if_value("open").settle().await {
    ///     Settled::Applied(written) => println!("paid, version {}", written.version),
    ///     Settled::NotApplied(reason) => println!("not paid, and it never will be: {reason}"),
    ///     Settled::Unknowable(doubt) => println!("look at order 7: {doubt}"),
    /// }
    /// # }
    /// ```
    pub async fn settle(self) -> Settled {
        let (client, level) = (self.draft.client.clone(), self.named_level());
        match self.await {
            Ok(written) => Settled::Applied(written),
            Err(error) => client.settle_error(error, level).await,
        }
    }

    /// Returns the level, unless it is the keyspace's default.
    pub(super) fn named_level(&self) -> Option<Consistency> {
        let is_serial =
            !self.conditions.is_empty() || matches!(self.mutation, Mutation::Edit { .. });
        let serial = is_serial.then_some(dunlin_protocol::Level::Serial.into());
        serial.or(self.draft.consistency)
    }

    /// Returns the length and BLAKE3 of the value of a put.
    #[doc(hidden)]
    pub fn value_digest(&self) -> Option<(u64, [u8; 32])> {
        match &self.mutation {
            Mutation::Put { value, .. } => Some((value.len() as u64, blake3::hash(value).into())),
            Mutation::PutChunked { manifest, .. } => Some((manifest.value_len(), manifest.hash())),
            Mutation::Delete | Mutation::Edit { .. } => None,
        }
    }

    pub(super) fn client(&self) -> &Client {
        &self.draft.client
    }
}

/// Returns a time to live in milliseconds, of which 0 means never.
fn millis(ttl: Duration) -> u64 {
    if ttl.is_zero() {
        0
    } else {
        u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1)
    }
}
