//! [`Reapplication`]: applies the writes that a failover has lost in one keyspace.
//!
//! A write is applied only while its key is unchanged. Nothing tells which writes once formed a
//! transaction, so all those to serial keys are applied together or held back together.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Client, Error, Write, boxed, join_all, retry};
use dunlin_protocol::transaction::{ITEM_BYTES, MAX_BYTES, MAX_KEYS};
use dunlin_protocol::{Attributes, Condition, Key, KeyspaceId, Level, Millis, Status, Times};

use super::abandoned::LostWrite;

/// A lost write, and the condition under which it is safe.
#[derive(Clone, Debug)]
pub struct Redo {
    /// Its key.
    pub key: Key,
    /// The value with its attributes and its expiry, or `None` for a delete.
    pub value: Option<(Bytes, Attributes, Millis)>,
    /// The BLAKE3 of a large value, of which `value` is only the beginning. The caller stores it.
    pub large: Option<[u8; 32]>,
    /// What holds for as long as nobody has changed the key.
    pub conditions: Vec<Condition>,
    /// Whether it may be part of a transaction.
    pub is_serial: bool,
}

/// What becomes of a lost write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fate {
    /// It is applied.
    Apply,
    /// The key was changed to the same value, as by an earlier run.
    Present,
    /// Somebody has changed the key.
    Changed,
    /// The key is absent, but may have been written and deleted since, without a trace.
    TooLate,
    /// It may belong to a transaction of which another part cannot be applied.
    HeldBack,
}

/// Applies lost writes in two passes. [`check`](Self::check) must see all of them first.
#[derive(Debug)]
pub struct Reapplication {
    client: Client,
    /// Whether the writes to serial keys are known to make up whole transactions.
    is_whole: bool,
    /// Whether the operator has said that they may be split.
    splits: bool,
    /// Until when a delete since the export would still have its tombstone.
    until: Millis,
    /// The writes that are not applied, unless they are held back.
    others: BTreeMap<Key, Fate>,
    /// The writes of the next transaction, and their size.
    step: (Vec<Redo>, usize),
}

impl From<&LostWrite> for Redo {
    fn from(write: &LostWrite) -> Self {
        let bytes = write.content.bytes().cloned().unwrap_or_default();
        let attributes = write.content.attributes().cloned();
        Self {
            key: write.key.clone(),
            value: attributes.map(|it| (bytes, it, write.head.expires_at)),
            large: write.content.manifest().map(|it| it.hash()),
            conditions: write.conditions.clone(),
            is_serial: write.is_serial,
        }
    }
}

impl Redo {
    /// Returns an upper bound of its size in a transaction.
    fn size(&self) -> usize {
        let value = self
            .value
            .as_ref()
            .map_or(0, |it| it.0.len() + 2 * it.1.byte_len());
        2 * (self.key.as_bytes().len() + ITEM_BYTES) + value
    }

    fn fits(&self, (writes, bytes): (usize, usize)) -> bool {
        writes < MAX_KEYS && bytes + self.size() <= MAX_BYTES
    }
}

/// Returns until when a key that is deleted from now on is sure to have a tombstone.
pub async fn safe_until(client: &Client, keyspace: KeyspaceId) -> Result<Millis, Error> {
    let kept = retry(|| client.kept()).await?.1.get(&keyspace).copied();
    let kept = kept.map_or(Times::default().grace, Duration::from_millis);
    Ok(retry(|| client.confirm_time()).await? + kept.mul_f64(0.9))
}

/// Returns how many atomic steps these writes to serial keys take.
pub fn steps(writes: impl Iterator<Item = Redo>) -> usize {
    let (mut steps, mut last) = (0, (MAX_KEYS, 0));
    for write in writes {
        if write.large.is_some() {
            steps += 1;
        } else if write.fits(last) {
            last = (last.0 + 1, last.1 + write.size());
        } else {
            (steps, last) = (steps + 1, (1, write.size()));
        }
    }
    steps
}

impl Reapplication {
    /// `is_whole` is false if the export needs a review of any serial key, has met an open
    /// transaction, or lacks a node. With `splits`, each write is applied on its own. `until` is
    /// what [`safe_until`] returned when the export began.
    pub fn new(client: Client, is_whole: bool, splits: bool, until: Millis) -> Self {
        Self {
            client,
            is_whole,
            splits,
            until,
            others: BTreeMap::new(),
            step: Default::default(),
        }
    }

    /// Looks concurrently at the keys of some writes.
    pub async fn check(&mut self, writes: &[Redo]) -> Result<(), Error> {
        let looks = writes.iter().map(|it| boxed(self.look(it)));
        let fates = join_all(looks.collect()).await;
        for (write, fate) in writes.iter().zip(fates) {
            match fate? {
                Fate::Apply => continue,
                fate => self.others.insert(write.key.clone(), fate),
            };
            // An equal value proves nothing: another transaction may have led to it.
            self.is_whole &= !write.is_serial;
        }
        Ok(())
    }

    /// Returns what the checks so far mean for a write.
    pub fn fate(&self, write: &Redo) -> Fate {
        if let Some(fate) = self.others.get(&write.key) {
            *fate
        } else if write.is_serial && !self.is_whole && !self.splits {
            Fate::HeldBack
        } else {
            Fate::Apply
        }
    }

    /// Applies some writes, except large ones that have not expired. Those to serial keys may wait
    /// for [`finish`](Self::finish). Afterwards, [`fate`](Self::fate) says what has become of each.
    pub async fn apply(&mut self, writes: &[Redo]) -> Result<(), Error> {
        let due = writes.iter().filter(|it| {
            !(it.large.is_some() && self.live(it).is_some()) && self.fate(it) == Fate::Apply
        });
        let (together, single): (Vec<_>, Vec<_>) = due.partition(|it| it.is_serial && !self.splits);
        let sent = single
            .iter()
            .map(|it| boxed(self.send(std::slice::from_ref(*it))));
        let sent = join_all(sent.collect()).await;
        for (write, is_applied) in single.into_iter().zip(sent) {
            if !is_applied? {
                self.others.insert(write.key.clone(), Fate::Changed);
            }
        }
        for write in together {
            if !write.fits((self.step.0.len(), self.step.1)) {
                self.finish().await?;
            }
            self.step.0.push(write.clone());
            self.step.1 += write.size();
        }
        Ok(())
    }

    /// Applies the writes to serial keys that wait. Fails with `PRECONDITION_FAILED` if one of
    /// their keys was changed since its check.
    pub async fn finish(&mut self) -> Result<(), Error> {
        let (writes, _) = std::mem::take(&mut self.step);
        if writes.is_empty() || self.send(&writes).await? {
            return Ok(());
        }
        Err(Error::Refused {
            status: Status::PreconditionFailed,
            message: "somebody has changed a serial key since the plan was made".to_owned(),
            counts: Default::default(),
        })
    }

    /// Sends writes atomically. Returns whether the keys now have their values.
    async fn send(&self, writes: &[Redo]) -> Result<bool, Error> {
        let attempt = || async {
            match writes {
                [write] => self.write(write).await.map(drop),
                _ => Ok(self
                    .client
                    .transact(writes.iter().map(|it| self.write(it)))
                    .await
                    .map(drop)?),
            }
        };
        match retry(attempt).await {
            Ok(()) => Ok(true),
            Err(error) if error.status() == Status::PreconditionFailed => {
                // An attempt whose answer was lost may have applied them.
                for write in writes {
                    if self.look(write).await? != Fate::Present {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the value of a write, unless it has expired.
    fn live<'a>(&self, write: &'a Redo) -> Option<&'a (Bytes, Attributes, Millis)> {
        let now = self.client.confirmed_time().unwrap_or_default();
        write
            .value
            .as_ref()
            .filter(|it| !it.2.is_some() || it.2 > now)
    }

    fn write(&self, redo: &Redo) -> Write {
        let write = match self.live(redo) {
            None => self.client.delete(redo.key.to_bytes()),
            Some((value, attributes, expires_at)) => {
                let put = self.client.put(redo.key.to_bytes(), value.clone());
                let put = attributes
                    .0
                    .iter()
                    .fold(put, |put, (name, value)| put.attribute(name, value));
                if expires_at.is_some() {
                    put.expires_at(*expires_at)
                } else {
                    put.ttl(Duration::ZERO)
                }
            }
        };
        redo.conditions
            .iter()
            .cloned()
            .fold(write, Write::condition)
    }

    async fn look(&self, write: &Redo) -> Result<Fate, Error> {
        let get = || {
            self.client
                .get(write.key.to_bytes())
                .consistency(Level::Quorum)
        };
        let (version, is_live) = retry(|| get().version()).await?;
        let holds = |it: &Condition| {
            *it == Condition::Version(version) || *it == Condition::Absent && !is_live
        };
        if !write.conditions.is_empty() && write.conditions.iter().all(holds) {
            let is_late = version.is_zero() && self.client.cluster_time() > Some(self.until);
            return Ok(if is_late { Fate::TooLate } else { Fate::Apply });
        }
        let is_present = match self.live(write) {
            None => !is_live,
            Some((value, attributes, _)) => {
                let stream = || {
                    self.client
                        .get_stream(write.key.to_bytes())
                        .consistency(Level::Quorum)
                };
                let hash = write.large.unwrap_or_else(|| blake3::hash(value).into());
                let found = retry(stream).await?;
                found.is_some_and(|it| it.hash == hash && it.attributes == *attributes)
            }
        };
        Ok(if is_present {
            Fate::Present
        } else {
            Fate::Changed
        })
    }
}
