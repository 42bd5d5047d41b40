//! `Upload`: a multipart upload and its parts, which are [internal keys](Key::INTERNAL).
//!
//! | Key after the prefix | Value |
//! |---|---|
//! | `u`, the object's key, a zero byte, the id | The [`Record`] |
//! | `p`, a hash of the record's key, five digits | A part |
//! | `p`, that hash, `+` and a name | A marker (`markers.rs`) |
//!
//! An upload is listed until its parts are deleted, so after any crash an abort can remove them.

use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{
    Attributes, Condition, Consistency, Entry, Key, Level, Millis, OpId, Stamp, Status, Write,
    boxed, join_all,
};
use dunlin_front::{Boxed, is_serial_off};
use dunlin_protocol::Version;
use serde::{Deserialize, Serialize};

use super::conditions::conflict;
use super::object::attribute;
use super::writing::{MAX_ATTEMPTS, guarded, settle, try_write};
use super::{Algorithm, Bucket, Conditions, Content, Digests, Listing, Page, Summary};
use crate::error::{Code, Error, Result};

/// The highest part number.
pub const MAX_PARTS: u16 = 10_000;
/// An unfinished upload expires after this time, with its parts.
pub(super) const LIFETIME: Duration = Duration::from_secs(7 * 86_400);
/// How long a completed upload answers repeated completions.
const AFTERLIFE: Duration = Duration::from_secs(86_400);
/// Number of parts that are deleted at once.
const DELETES: usize = 64;
/// The attribute that marks the record of an upload without parts, since lists bring no values.
const DONE: &str = "done";

/// The checksum that an upload's object gets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChecksumPlan {
    pub algorithm: Algorithm,
    /// Whether it is computed from the parts' checksums.
    pub is_composite: bool,
}

/// The stored state of an upload.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) metadata: Attributes,
    pub(super) checksum: Option<ChecksumPlan>,
    /// The latest attempt to make the object visible. All earlier ones have failed for good.
    pub(super) commit: Option<Commit>,
    /// Whether that attempt is known to have succeeded. Without a real ETag, it has only ended
    /// the upload.
    pub(super) is_done: bool,
    /// The conditions that were sent with the creation.
    #[serde(default, skip_serializing_if = "Conditions::is_empty")]
    pub(super) conditions: Conditions,
}

/// What stands for the ETag of an upload that was aborted, or whose outcome is unknown.
const ABORTED: &str = "aborted";
pub(super) const FORGOTTEN: &str = "forgotten";

impl Record {
    fn is_aborted(&self) -> bool {
        (self.commit.as_ref()).is_some_and(|it| it.digests.etag == ABORTED)
    }
}

/// An attempt to make the object visible.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Commit {
    pub(super) op_id: OpId,
    /// The version that the key had before, or zero.
    pub(super) replaces: Stamp,
    pub(super) digests: Digests,
}

/// A multipart upload, which need not exist.
#[derive(Clone, Debug)]
pub struct Upload {
    pub(super) bucket: Bucket,
    pub(super) key: String,
    /// It is unique, and has the time at which the upload began.
    pub id: OpId,
}

fn records() -> Vec<u8> {
    [Key::INTERNAL, b"u"].concat()
}

pub(super) fn no_such_upload() -> Error {
    Code::NoSuchUpload
        .because("the upload does not exist: it may have been completed or aborted, or has expired")
}

impl Bucket {
    pub fn create_upload<'a>(
        &'a self,
        key: &'a str,
        metadata: Attributes,
        checksum: Option<ChecksumPlan>,
        conditions: Conditions,
    ) -> Boxed<'a, Result<Upload>> {
        boxed(async move {
            // This also updates the client's time and version.
            self.client.resolve_keyspace().await?;
            if self.client.cluster_version() < Version::S3 {
                return Err(Error::unsupported(
                    "multipart uploads before `dunlin upgrade finish`",
                ));
            }
            if !conditions.is_empty() && self.client.cluster_version() < Version::FRONT_ENDS {
                return Err(Error::unsupported(
                    "conditions in CreateMultipartUpload before `dunlin upgrade finish`",
                ));
            }
            self.admit(&conditions).await?;
            // This saves a futile upload.
            self.evaluate(key, &conditions).await?;
            let upload = Upload {
                bucket: self.clone(),
                key: key.to_owned(),
                id: self.client.draw_op_id(),
            };
            let max_len = Key::MAX_LEN - (upload.record_key().len() - key.len());
            if key.len() > max_len {
                return Err(Code::KeyTooLongError.because(format!(
                    "the key of a multipart upload has at most {max_len} bytes"
                )));
            }
            let record = Record {
                metadata,
                checksum,
                commit: None,
                is_done: false,
                conditions,
            };
            settle(upload.put_of(&record).consistency(upload.level())).await?;
            Ok(upload)
        })
    }

    pub fn upload(&self, key: &str, id: &str) -> Result<Upload> {
        Ok(Upload {
            bucket: self.clone(),
            key: key.to_owned(),
            id: id.parse().map_err(|_| no_such_upload())?,
        })
    }

    /// Lists the unfinished uploads after the one with this key and id, by key and then by time.
    pub async fn uploads(
        &self,
        mut listing: Listing<'_>,
        key: &str,
        id: &str,
    ) -> Result<Page<OpId>> {
        fn item_of<'k>(key: &'k str, entry: &Entry) -> Option<(&'k str, OpId)> {
            let (key, id) = key
                .rsplit_once('\0')
                .filter(|_| attribute(&entry.attributes, DONE).is_none())?;
            Some((key, id.parse().ok()?))
        }
        listing.start_after(key);
        if !key.is_empty() && listing.common_prefix(key).is_none() {
            listing.after.push(0);
            listing.after.extend(if id.is_empty() {
                b"\xff"
            } else {
                id.as_bytes()
            });
        }
        boxed(self.fold(&records(), &listing, Level::Quorum.into(), item_of)).await
    }
}

impl Upload {
    /// Stores a part, and replaces any with the same number.
    pub fn put_part(&self, number: u16, mut content: Content) -> Boxed<'_, Result<Digests>> {
        boxed(async move {
            if let Some(ChecksumPlan { algorithm, .. }) = self.open_record().await?.checksum
                && *content.algorithm.get_or_insert(algorithm) != algorithm
            {
                return Err(Code::InvalidRequest.because(format!(
                    "the parts of this upload need the checksum {}",
                    algorithm.name()
                )));
            }
            let (client, key) = (&self.bucket.client, self.part_key(number));
            let announced = content.len;
            if let Some(len) = announced {
                boxed(self.check_total(number, len)).await?;
            }
            let (write, digests) = content
                .stage(&self.bucket, key.clone(), self.level())
                .await?;
            if announced.is_none()
                && let Some((len, _)) = write.value_digest()
            {
                boxed(self.check_total(number, len)).await?;
            }
            settle(
                digests
                    .attach(write, Attributes::default(), None)
                    .expires_at(self.expiry()),
            )
            .await?;
            // An abort or a completion may have discarded the other parts meanwhile.
            if let Err(error) = self.open_record().await
                && error.code == Code::NoSuchUpload
            {
                settle(client.delete(key).consistency(self.level())).await?;
                return Err(error);
            }
            Ok(digests)
        })
    }

    /// Fails if a call brings a condition that the completion would not enforce.
    pub async fn check_conditions(&self, sent: &Conditions) -> Result<()> {
        if sent.is_empty() || self.open_record().await?.conditions == *sent {
            return Ok(());
        }
        Err(Error::unsupported(
            "a condition that the upload did not begin with",
        ))
    }

    /// Refuses a part with which the upload could not be completed. It adds up the others only if
    /// equally long ones would be too much.
    async fn check_total(&self, number: u16, len: u64) -> Result<()> {
        let client = &self.bucket.client;
        let check = |total: u64| {
            let topology = client.topology();
            let keyspace = client.keyspace_id().and_then(|it| topology.keyspace(it));
            let (most, quota) = keyspace.map_or((0, 0), |it| (it.max_value_len, it.max_bytes));
            let most = client
                .max_value_len()
                .min(if most > 0 { most } else { u64::MAX });
            if total > most {
                let why = format!("the parts have {total} bytes, and an object at most {most}");
                return Err(Code::EntityTooLarge.because(why));
            } else if (1..total.saturating_mul(2)).contains(&quota) {
                return Err(Code::QuotaExceeded.because(format!(
                    "the parts have {total} bytes, and their completion needs as much again, but \
                     the quota is {quota}"
                )));
            }
            Ok(())
        };
        if check(len.saturating_mul(number.into())).is_ok() {
            return Ok(());
        }
        // The limits may have been raised.
        client.refresh_topology().await?;
        let (own, mut total) = (self.part_key(number), len);
        let scan = client.scan().prefix(self.parts_prefix()).sorted();
        let mut pages = scan.attributes_only().consistency(Level::Quorum).pages();
        while let Some(page) = pages.next().await? {
            let others = page.iter().filter(|it| it.key.as_bytes() != own);
            total = others.fold(total, |sum, it| sum.saturating_add(it.value_len));
        }
        check(total)
    }

    /// Lists the parts after a number. Their keys are their numbers in five digits.
    pub async fn parts(
        &self,
        after: u16,
        limit: usize,
    ) -> Result<(Option<ChecksumPlan>, Page<Summary>)> {
        let plan = self.open_record().await?.checksum;
        let listing = Listing {
            after: format!("{after:05}").into(),
            limit,
            ..Listing::default()
        };
        let parts = self.parts_prefix();
        Ok((
            plan,
            boxed(
                self.bucket
                    .fold(&parts, &listing, Level::Quorum.into(), Summary::of),
            )
            .await?,
        ))
    }

    /// Ends the upload. After success, no completion can make its object appear.
    pub fn abort(&self) -> Boxed<'_, Result<()>> {
        boxed(async move {
            for _ in 0..MAX_ATTEMPTS {
                match self.resolve().await? {
                    Some((record, _)) if record.is_aborted() => {}
                    Some((record, version)) if !record.is_done => {
                        if !self.close(record, version, ABORTED).await? {
                            continue;
                        }
                    }
                    _ => {
                        // An earlier request may have been interrupted before this step.
                        self.discard_parts().await?;
                        return Err(no_such_upload());
                    }
                }
                let checked = if is_serial_off(&self.bucket.client) {
                    self.check_unclaimed().await
                } else {
                    Ok(())
                };
                if !(checked.as_ref()).is_err_and(|it| it.code != Code::NoSuchUpload) {
                    self.discard_parts().await?;
                }
                return checked;
            }
            Err(conflict())
        })
    }

    /// Ends the upload without an object. Returns `false` if the record has another version.
    pub(super) async fn close(
        &self,
        mut record: Record,
        version: Stamp,
        etag: &str,
    ) -> Result<bool> {
        let (etag, checksum) = (etag.to_owned(), None);
        record.commit = Some(Commit {
            op_id: OpId::ZERO,
            replaces: Stamp::ZERO,
            digests: Digests { etag, checksum },
        });
        record.is_done = true;
        let replaced = match self.replace(self.put_of(&record), version).await {
            // A full keyspace or disk still takes deletes.
            Err(error) if matches!(error.status, Status::KeyspaceFull | Status::DiskFull) => {
                let delete = self.bucket.client.delete(self.record_key());
                self.replace(delete, version).await
            }
            replaced => replaced,
        };
        Ok(replaced?.is_some())
    }

    /// Deletes the parts of an upload that has ended, and then takes it off the list.
    pub fn discard_parts(&self) -> Boxed<'_, Result<()>> {
        boxed(async move {
            let client = &self.bucket.client;
            let scan = client
                .scan()
                .prefix(self.parts_prefix())
                .sorted()
                .keys_only();
            let mut pages = scan.consistency(Level::Quorum).pages();
            while let Some(page) = pages.next().await? {
                self.delete_parts(&Vec::from_iter(page.iter().map(|it| it.key.to_bytes())))
                    .await?;
            }
            if let Some((record, version)) = self.record().await?.filter(|it| it.0.is_done) {
                let write = if record.is_aborted() {
                    client.delete(self.record_key())
                } else {
                    self.write_of(&record).attribute(DONE, "").ttl(AFTERLIFE)
                };
                self.replace(write, version).await?;
            }
            Ok(())
        })
    }

    pub(super) async fn delete_parts(&self, keys: &[Bytes]) -> Result<()> {
        let delete = |key: &Bytes| {
            boxed(settle(
                self.bucket
                    .client
                    .delete(key.clone())
                    .consistency(self.level()),
            ))
        };
        for batch in keys.chunks(DELETES) {
            join_all(batch.iter().map(delete).collect())
                .await
                .into_iter()
                .try_for_each(|it| it.map(drop))?;
        }
        Ok(())
    }

    pub fn part_key(&self, number: u16) -> Bytes {
        [self.parts_prefix(), format!("{number:05}").into()]
            .concat()
            .into()
    }

    pub(super) fn parts_prefix(&self) -> Vec<u8> {
        [
            Key::INTERNAL,
            b"p",
            &blake3::hash(&self.record_key()).as_bytes()[..16],
        ]
        .concat()
    }

    fn record_key(&self) -> Vec<u8> {
        [records(), format!("{}\0{}", self.key, self.id).into()].concat()
    }

    fn expiry(&self) -> Millis {
        self.id.wall() + LIFETIME
    }

    pub(super) fn level(&self) -> Option<Consistency> {
        self.bucket.internal_level()
    }

    /// Returns the record and its version.
    pub(super) async fn record(&self) -> Result<Option<(Record, Stamp)>> {
        let read = self
            .bucket
            .client
            .get(self.record_key())
            .consistency(Level::Quorum);
        let Some(found) = read.await? else {
            return Ok(None);
        };
        let malformed = |error| {
            Code::InternalError.because(format!("the upload's record is malformed: {error}"))
        };
        Ok(Some((
            rmp_serde::from_slice(&found.value).map_err(malformed)?,
            found.version,
        )))
    }

    pub(super) async fn open_record(&self) -> Result<Record> {
        let record = self.record().await?.map(|(it, _)| it);
        record.filter(|it| !it.is_done).ok_or_else(no_such_upload)
    }

    fn write_of(&self, record: &Record) -> Write {
        let value = rmp_serde::to_vec(record).expect("writing to memory cannot fail");
        self.bucket.client.put(self.record_key(), value)
    }

    pub(super) fn put_of(&self, record: &Record) -> Write {
        self.write_of(record).expires_at(self.expiry())
    }

    /// Changes the record if it has this version, and returns the new one. With `--serial off`, the
    /// last writer wins.
    pub(super) async fn replace(&self, write: Write, version: Stamp) -> Result<Option<Stamp>> {
        let write = if is_serial_off(&self.bucket.client) {
            write.consistency(self.level())
        } else {
            guarded(write, Some(Condition::Version(version)))
        };
        Ok(try_write(write).await?.map(|it| it.version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Checksum;

    #[test]
    fn the_record_keeps_its_format() {
        let algorithm = Algorithm::Crc32;
        let digests = Digests {
            etag: "e".into(),
            checksum: Some(Checksum {
                algorithm,
                value: "c".into(),
            }),
        };
        let record = Record {
            metadata: Attributes(vec![("a".into(), "b".into())]),
            checksum: Some(ChecksumPlan {
                algorithm,
                is_composite: true,
            }),
            commit: Some(Commit {
                op_id: OpId::ZERO,
                replaces: Stamp::ZERO,
                digests,
            }),
            is_done: false,
            conditions: Conditions::default(),
        };
        let bytes = rmp_serde::to_vec(&record).unwrap();
        assert_eq!(
            crate::hex::encode(&bytes),
            "949192a161a16292a54372633332c39392000092000092a16592a54372633332a163c2"
        );
        assert_eq!(rmp_serde::from_slice::<Record>(&bytes).unwrap(), record);
    }
}
