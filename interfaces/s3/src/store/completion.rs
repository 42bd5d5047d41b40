//! The completion of a multipart upload.
//!
//! A manifest cannot join the chunks of several values, so the parts are copied. The copy is
//! invisible and needs no lock. Only the write that makes it visible is exclusive:
//!
//! 1. A compare-and-set puts the operation id of that write into the upload's record.
//! 2. The write is sent, with the client's condition.
//! 3. The record is marked as done.
//!
//! Any other completion or abort first queries the outcome of the recorded id. Either the write was
//! applied, or the query ensures that it never will be. So an upload creates its object at most
//! once and never after an abort, and a crashed completion blocks nobody.
//!
//! Outcomes are forgotten after two minutes. Then the version of the key or its tombstone decides.
//! If that leaves a doubt, the upload ends, because its object may have appeared and gone.

use std::time::Duration;

use dunlin_client::{Level, Millis, OpId, Refusal, Stamp, Status, Write, boxed, join_all};
use dunlin_front::{Boxed, is_serial_off, refusal};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use md5::{Digest, Md5};

use super::conditions::conflict;
use super::object::UPLOAD;
use super::upload::{Commit, FORGOTTEN, Record, no_such_upload};
use super::writing::{MAX_ATTEMPTS, guarded};
use super::{Checksum, ChecksumPlan, Conditions, Content, Digests, Object, Upload};
use crate::error::{Code, Error, Result};
use crate::hex;

/// Number of parts that are looked up at once.
const LOOKUPS: usize = 32;
const MAX_BACKOFF: Duration = Duration::from_secs(32);
/// Tombstones stay for three hours, so one that is younger than this is still there.
const TOMBSTONES_STAY: Duration = Duration::from_secs(3_600);

/// A part as the client lists it.
#[derive(Clone, Debug)]
pub struct ListedPart {
    pub number: u16,
    pub digests: Digests,
}

/// A request to complete an upload.
#[derive(Clone, Default, Debug)]
pub struct Completion {
    pub parts: Vec<ListedPart>,
    pub conditions: Conditions,
    /// What the client claims about the whole object.
    pub checksum: Option<Checksum>,
    pub len: Option<u64>,
}

/// A part that was found as listed.
struct FoundPart {
    number: u16,
    len: u64,
    hash: [u8; 32],
    checksum: Option<Checksum>,
}

fn invalid_part(number: u16) -> Error {
    Code::InvalidPart.because(format!(
        "part {number} is missing, or has another ETag or checksum"
    ))
}

impl Completion {
    /// Checks the list of parts, and returns the object's ETag.
    fn etag(&self) -> Result<String> {
        if self.parts.is_empty() {
            return Err(Code::MalformedXML.because("list at least one part"));
        }
        if !self.parts.is_sorted_by(|a, b| a.number < b.number) {
            return Err(Code::InvalidPartOrder.because("list the parts in ascending order"));
        }
        let mut md5 = Md5::new();
        for part in &self.parts {
            // Anything else matches no part.
            md5.update(hex::decode::<16>(&part.digests.etag).unwrap_or_default());
        }
        Ok(format!(
            "{}-{}",
            hex::encode(&md5.finalize()),
            self.parts.len()
        ))
    }
}

impl Record {
    /// Returns the answer to a repeated completion, if the upload is done.
    fn answer(&self, etag: &str) -> Option<Result<Digests>> {
        let digests = &self.commit.as_ref().filter(|_| self.is_done)?.digests;
        Some(
            (digests.etag == etag)
                .then(|| digests.clone())
                .ok_or_else(no_such_upload),
        )
    }
}

impl Upload {
    /// Creates the object, or returns the result of the same completion before. It can be cancelled
    /// at any point. After success, call [`clean_up`](Self::clean_up).
    pub fn complete<'a>(&'a self, request: &'a Completion) -> Boxed<'a, Result<Digests>> {
        boxed(async move {
            let etag = request.etag()?;
            let (record, _) = self.resolve().await?.ok_or_else(no_such_upload)?;
            if let Some(answer) = record.answer(&etag) {
                return answer;
            }
            let [sent, stored] = [&request.conditions, &record.conditions].map(Clone::clone);
            let differ =
                |a: &Option<String>, b: &Option<String>| a.is_some() && b.is_some() && a != b;
            if differ(&sent.if_match, &stored.if_match)
                || differ(&sent.if_none_match, &stored.if_none_match)
            {
                return Err(Code::InvalidRequest.because("the upload began with another condition"));
            }
            let conditions = &Conditions {
                if_match: stored.if_match.or(sent.if_match),
                if_none_match: stored.if_none_match.or(sent.if_none_match),
                version: None,
            };
            self.bucket.admit(conditions).await?;
            let work = boxed(async {
                let (write, digests) =
                    boxed(self.assemble(request, &etag, record, conditions)).await?;
                boxed(self.commit(&write, digests, conditions)).await
            });
            let assembled = tokio::select! {
                biased;
                assembled = work => assembled,
                never = boxed(self.hold_lease()) => match never {},
            };
            match assembled {
                // A concurrent retry may have created the object, and discarded the parts.
                Err(error) if error.code != Code::InternalError => {
                    let (record, _) = self.resolve().await?.ok_or_else(no_such_upload)?;
                    record.answer(&etag).unwrap_or(Err(error))
                }
                assembled => assembled,
            }
        })
    }

    /// Deletes the parts after a completion, and retries for about a minute.
    pub async fn clean_up(&self, request: &Completion) -> Result<()> {
        let mut listed = Vec::from_iter(request.parts.iter().map(|it| self.part_key(it.number)));
        let mut backoff = Duration::from_secs(1);
        loop {
            // Unlike the scan for other parts, this does not need every partition.
            let mut result = self.delete_parts(&listed).await;
            if result.is_ok() {
                listed.clear();
                result = self.discard_parts().await;
            }
            if backoff > MAX_BACKOFF || !result.as_ref().is_err_and(|it| it.code.http() >= 500) {
                return result;
            }
            tokio::time::sleep(backoff).await;
            backoff *= 2;
        }
    }

    /// Returns the record and its version. Unless it is done, its commit will never take effect.
    pub(super) fn resolve(&self) -> Boxed<'_, Result<Option<(Record, Stamp)>>> {
        boxed(async move {
            let Some((mut record, version)) = self.record().await? else {
                return Ok(None);
            };
            let Some(commit) = record.commit.as_ref().filter(|_| !record.is_done) else {
                return Ok(Some((record, version)));
            };
            match self
                .was_applied(commit.op_id, Some(commit.replaces))
                .await?
            {
                Some(true) => self.finish(&mut record, version).await,
                Some(false) => {}
                // The object may have appeared and been overwritten, so it must not appear again.
                None if self.close(record.clone(), version, FORGOTTEN).await? => {
                    return self.discard_parts().await.map(|()| None);
                }
                None => return Err(conflict()),
            }
            Ok(Some((record, version)))
        })
    }

    /// Fences a commit. If the cluster has forgotten it, returns `None` unless the key has either
    /// the upload's object or still the version `before`.
    async fn was_applied(&self, op_id: OpId, before: Option<Stamp>) -> Result<Option<bool>> {
        match self.bucket.client.outcome(&self.key, op_id).await {
            Ok(version) => Ok(Some(version.is_some())),
            Err(error) if matches!(error.status(), Status::OutcomeUnknown | Status::OpExpired) => {
                let object = self.bucket.read(&self.key, Level::Serial.into()).await?;
                let is_own = object.as_ref().is_some_and(|it| self.has_created(it));
                let version = object.map_or(Stamp::ZERO, |it| it.value.version);
                let is_untouched = before == Some(version)
                    && (!version.is_zero() || boxed(self.is_missing_since(op_id)).await?);
                Ok((is_own || is_untouched).then_some(is_own))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether the key has certainly had no value since an operation began.
    async fn is_missing_since(&self, op_id: OpId) -> Result<bool> {
        let client = &self.bucket.client;
        let get = client.get(&self.key).head_only().consistency(Level::Serial);
        let (found, receipt) = get.with_regional_receipt().await;
        let is_recent = |now: Millis| now.since(op_id.wall()) < TOMBSTONES_STAY;
        Ok(found?.is_none()
            && receipt.is_none_or(|it| it.receipt.version < op_id)
            && client.cluster_time().is_some_and(is_recent))
    }

    pub(super) fn has_created(&self, object: &Object) -> bool {
        object.upload_id() == Some(&self.id.to_string())
    }

    /// Marks the record as done. If that fails, the next reader finds out for itself.
    async fn finish(&self, record: &mut Record, version: Stamp) {
        record.is_done = true;
        if let Err(error) = self.replace(self.put_of(record), version).await {
            tracing::debug!(%error, "cannot mark a multipart upload as done");
        }
    }

    /// Copies the parts, and returns the write that makes the object visible.
    async fn assemble(
        &self,
        request: &Completion,
        etag: &str,
        record: Record,
        conditions: &Conditions,
    ) -> Result<(Write, Digests)> {
        let parts = self.find_parts(&request.parts).await?;
        let len = parts.iter().map(|it| it.len).sum();
        if request.len.is_some_and(|it| it != len) {
            return Err(Code::InvalidRequest.because(format!(
                "x-amz-mp-object-size differs from the {len} bytes of the parts"
            )));
        }
        let sent = request.checksum.as_ref();
        let plan = record.checksum.or(sent.map(|it| ChecksumPlan {
            algorithm: it.algorithm,
            is_composite: it.is_composite(),
        }));
        if plan
            .zip(sent)
            .is_some_and(|(plan, sent)| plan.algorithm != sent.algorithm)
        {
            return Err(Code::InvalidRequest
                .because("the upload was created with another checksum algorithm"));
        }
        let composite = plan
            .filter(|it| it.is_composite)
            .map(|plan| composite(plan, &parts, sent))
            .transpose()?;
        self.bucket.evaluate(&self.key, conditions).await?;
        let part_len = parts.split_last().and_then(|(last, others)| {
            let len = others.first()?.len;
            (others.iter().all(|it| it.len == len) && (1..=len).contains(&last.len)).then_some(len)
        });

        let upload = self.clone();
        let open = move |part: FoundPart| {
            let upload = upload.clone();
            boxed(async move {
                let value = upload.part(part.number).await?.value;
                if value.hash != part.hash {
                    return Err(invalid_part(part.number));
                }
                Ok(Content::of_value(value, 0..part.len).pieces)
            })
        };
        let mut content = Content::new(
            stream::iter(parts).then(open).try_flatten().boxed(),
            Some(len),
        );
        content.etag = Some(etag.to_owned());
        if composite.is_none() {
            content.algorithm = plan.map(|it| it.algorithm);
            content.checksum = sent.map(|it| it.value.clone());
        }
        let (write, mut digests) = content
            .stage(&self.bucket, self.key.clone().into(), self.level())
            .await?;
        digests.checksum = composite.or(digests.checksum);
        Ok((
            digests
                .attach(write, record.metadata, part_len)
                .attribute(UPLOAD, self.id.to_string()),
            digests,
        ))
    }

    async fn part(&self, number: u16) -> Result<Object> {
        let found = self
            .bucket
            .read(self.part_key(number), Level::Quorum.into())
            .await?;
        found.ok_or_else(|| invalid_part(number))
    }

    async fn find_parts(&self, listed: &[ListedPart]) -> Result<Vec<FoundPart>> {
        let (mut parts, least) = (Vec::new(), self.bucket.min_part_len);
        for batch in listed.chunks(LOOKUPS) {
            let found =
                join_all(batch.iter().map(|it| boxed(self.part(it.number))).collect()).await;
            for (
                &ListedPart {
                    number,
                    digests: ref sent,
                },
                found,
            ) in batch.iter().zip(found)
            {
                let Object { digests, value } = found?;
                if sent.etag != digests.etag
                    || sent.checksum.is_some() && sent.checksum != digests.checksum
                {
                    return Err(invalid_part(number));
                }
                if value.len < least && parts.len() + 1 < listed.len() {
                    return Err(Code::EntityTooSmall.because(format!(
                        "part {number} has {} bytes, but all except the last need {least}",
                        value.len
                    )));
                }
                parts.push(FoundPart {
                    number,
                    len: value.len,
                    hash: value.hash,
                    checksum: digests.checksum,
                });
            }
        }
        Ok(parts)
    }

    async fn commit(
        &self,
        write: &Write,
        digests: Digests,
        conditions: &Conditions,
    ) -> Result<Digests> {
        let client = &self.bucket.client;
        for _ in 0..MAX_ATTEMPTS {
            let (mut record, mut version) = self.resolve().await?.ok_or_else(no_such_upload)?;
            if let Some(answer) = record.answer(&digests.etag) {
                return answer;
            }
            let condition = self.bucket.evaluate(&self.key, conditions).await?;
            let present = client
                .get(&self.key)
                .head_only()
                .consistency(Level::Quorum)
                .await?;
            self.bucket.check_rights()?;
            let op_id = client.draw_op_id();
            record.commit = Some(Commit {
                replaces: present.map_or(Stamp::ZERO, |it| it.version),
                op_id,
                digests: digests.clone(),
            });
            if is_serial_off(client) && condition.is_none() {
                boxed(self.publish_plainly(write.clone())).await?;
                // If this fails, a retry needs the parts again.
                record.is_done = true;
                let marked = self.replace(self.put_of(&record), version).await;
                return marked.map(|_| digests).map_err(|error| Error {
                    code: Code::InternalError,
                    ..error
                });
            }
            match self.replace(self.put_of(&record), version).await? {
                Some(claimed)
                    if self
                        .publish(guarded(write.clone(), condition), op_id)
                        .await? =>
                {
                    version = claimed
                }
                _ => continue,
            }
            self.finish(&mut record, version).await;
            return Ok(digests);
        }
        Err(conflict())
    }

    /// Sends the visible write. Returns `false` if its condition failed, or if it was fenced.
    async fn publish(&self, write: Write, op_id: OpId) -> Result<bool> {
        let refused = Refusal::default();
        let Err(error) = write.op_id(op_id).report_refusal(&refused).await else {
            return Ok(true);
        };
        if matches!(
            error.status(),
            Status::PreconditionFailed | Status::NotApplied
        ) {
            return Ok(false);
        }
        if !error.is_indefinite() {
            return Err(error.into());
        }
        match self.was_applied(op_id, None).await {
            Ok(Some(true)) => Ok(true),
            // With a chosen id, the client reports even a refusal as a doubt.
            Ok(Some(false)) => refused
                .status()
                .map_or(Ok(false), |it| Err(refusal(it, "").into())),
            Ok(None) | Err(_) => Err(error.into()),
        }
    }
}

fn composite(plan: ChecksumPlan, parts: &[FoundPart], sent: Option<&Checksum>) -> Result<Checksum> {
    let checksums = parts.iter().map(|part| {
        let checksum = part
            .checksum
            .as_ref()
            .filter(|it| it.algorithm == plan.algorithm);
        checksum.ok_or_else(|| invalid_part(part.number))
    });
    let checksum = Checksum::composite(plan.algorithm, &checksums.collect::<Result<Vec<_>>>()?);
    sent.map_or(Ok(()), |it| checksum.verify(&it.value))?;
    Ok(checksum)
}
