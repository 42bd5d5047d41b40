//! The steps of a [`Write`]: it stores the chunks of a large value, and then sends the operation.

use std::future::IntoFuture;
use std::sync::Arc;

use dunlin_protocol::Consistency;
use dunlin_protocol::{
    Action, Attributes, Condition, Content, Counts, Key, KeyspaceId, Level, Mutation, OpId, Stamp,
    Status, Times, Topology, UploadId, Version, WHOLE_LEN,
};

use super::{Draft, ResponseFuture, Write, Written};
use crate::chunks::{Cut, Length, Payload, Source, Upload, put_of};
use crate::core::is_limit;
use crate::error::{Error, InDoubt, MAX_VALUE};

impl Write {
    fn check(&self) -> Result<(), Error> {
        let edited = match &self.mutation {
            Mutation::Edit { .. } => self.mutation.byte_len(),
            _ => 0,
        };
        let len = edited
            + self
                .conditions
                .iter()
                .map(Condition::byte_len)
                .sum::<usize>();
        if len > MAX_VALUE {
            return Err(Error::refused(
                Status::ValueTooLarge,
                format!("{len} bytes"),
            ));
        }
        if let Mutation::Put { attributes, .. } = &self.mutation
            && attributes.byte_len() > Attributes::MAX_LEN
        {
            let message = format!(
                "attributes have at most {} bytes, not {}",
                Attributes::MAX_LEN,
                attributes.byte_len()
            );
            return Err(Error::refused(Status::InvalidArgument, message));
        }
        Ok(())
    }

    /// Returns the id for a new upload. All copies of a plain write with an id share their chunks,
    /// and so make the same record.
    pub(super) fn upload_id(&self) -> UploadId {
        let client = &self.draft.client;
        let is_serial_off = |it| client.topology().is_serial_off(it);
        let may_be_plain =
            self.draft.write_id.is_some() || client.keyspace_id().is_none_or(is_serial_off);
        if self.op_id.is_zero() || !may_be_plain {
            client.core.new_upload_id()
        } else {
            UploadId(self.op_id.to_bits())
        }
    }

    /// Fails if the conditions do not hold now, so that no large value is sent in vain. The write
    /// itself checks them again.
    async fn look_first(&self) -> Result<(), Error> {
        // A write that is sent again may have changed the key itself.
        if self.conditions.is_empty() || !self.op_id.is_zero() {
            return Ok(());
        }
        let (client, timeout) = (self.draft.client.clone(), self.draft.timeout);
        // This does not wait for serial writes of the key, and sees all that have succeeded.
        let mut draft = self.draft.clone();
        draft.consistency = Level::Quorum.into();
        let read = Action::Read { value: true };
        let answer = draft.send(read, OpId::ZERO).await?;
        if !matches!(answer.outcome.status, Status::Ok | Status::NotFound) {
            return Err(answer.into());
        }
        let found = answer.download(&client, timeout);
        let holds = |condition: &Condition| match (condition, &found) {
            (Condition::Absent, found) => found.is_none(),
            // Only the write itself compares values.
            (Condition::Below(_) | Condition::Above(_), _) => true,
            (Condition::Version(_), None) => self.conditions.contains(&Condition::Absent),
            (_, None) => false,
            (Condition::Present, Some(_)) => true,
            (Condition::Version(version), Some(found)) => found.version == *version,
            (Condition::Value(value), Some(found)) => {
                found.len == value.len() as u64 && found.hash == *blake3::hash(value).as_bytes()
            }
        };
        if self.conditions.iter().all(holds) {
            return Ok(());
        }
        let current = found.as_ref().map_or(Stamp::ZERO, |found| found.version);
        let found = match found.filter(|_| self.draft.wants_current) {
            // The condition failed, whether the value can be read or not.
            Some(found) => Box::pin(found.into_found()).await.ok(),
            None => None,
        };
        Err(Error::Precondition { current, found })
    }

    /// Reads the value from `source`. If it is large, stores its chunks, so that the write only
    /// carries their list. Returns the length and the BLAKE3 of the value.
    pub(super) async fn take_from(
        &mut self,
        source: &mut Source<'_>,
        len: Length,
        id: UploadId,
        is_resumed: bool,
    ) -> Result<(u64, [u8; 32]), Error> {
        self.check()?;
        let key = self.draft.check().await?;
        let core = self.draft.client.core.clone();
        let is_large = |len| len > WHOLE_LEN as u64;
        // The chunks and their manifest must be in one keyspace, and a stream cannot be sent again.
        let (unpinned, timeout) = (self.draft.client.clone(), self.draft.timeout);
        self.draft.client = unpinned.pinned();
        let expected = len.expected.and_then(|len| usize::try_from(len).ok());
        let is_whole = expected.is_some_and(|len| Upload::is_whole(len, core.options().chunk_len));
        if !is_whole && self.draft.client.fixed().is_none() {
            Box::pin(core.refresh_nearby(timeout / 4)).await;
        }
        let (keyspace, is_dry) = match self.draft.client.bind(timeout).await {
            Ok(binding) if is_whole => (binding.keyspace, false),
            Ok(binding) => (binding.fix(), false),
            // The write itself asks there, and needs only the manifest for that.
            Err(error) => (self.former_keyspace(&error).ok_or(error)?, true),
        };
        if len.expected.is_none_or(is_large) {
            self.look_first().await?;
        }
        let mut topology = core.topology();
        let limit =
            |topology: &Topology| topology.keyspace(keyspace).map_or(0, |k| k.max_value_len);
        let large = len.expected.filter(|len| is_large(*len));
        let has_quota = topology.keyspace(keyspace).is_some_and(|k| k.max_bytes > 0);
        if limit(&topology) > 0 || has_quota && large.is_some() {
            // It may have been raised since.
            topology = self.draft.client.refresh_topology().await?;
        }
        let partition = topology.partition_of(keyspace, key.as_bytes());
        // Nodes judge the level by the number of replicas that the key should have, and the old and
        // the new replicas may be fewer or more.
        let counts = topology.replicas(keyspace, partition).map(|replicas| {
            let assigned = topology
                .keyspace(keyspace)
                .map(|k| usize::from(k.assignment));
            let assignment = assigned.and_then(|place| topology.assignments.get(place));
            let factor = assignment.map_or(0, |assignment| usize::from(assignment.factor));
            [factor, replicas.old.len(), replicas.target().len()]
        });
        let is_quorum = |level: &Level| {
            let mut counts = counts.iter().flatten();
            counts.all(|replicas| level.is_quorum(*replicas))
        };
        let put = put_of(bytes::Bytes::new());
        let options = self.draft.options(keyspace, &key, &put);
        let weak = match options.consistency {
            _ if !self.conditions.is_empty() || core.names().version() < Version::PLAIN_WRITES => {
                None
            }
            Consistency::Level(level) if !is_quorum(&level) => Some(level.into()),
            // A default also applies in a region without replicas.
            Consistency::LocalOne if options.is_default => Some(Level::One.into()),
            Consistency::LocalOne => Some(Consistency::LocalOne),
            _ => None,
        };
        let consistency = match options.consistency {
            Consistency::Level(level) if level == Level::Serial || !is_quorum(&level) => {
                Level::Quorum.into()
            }
            // `session` writes to the cheapest quorum that this region may use.
            Consistency::LocalOne => Consistency::Session,
            Consistency::LocalQuorum if options.is_default => Consistency::Session,
            other => other,
        };
        let mut cut = Cut::default();
        let upload = Upload {
            core,
            keyspace,
            partition,
            id: id_for(&key, id),
            is_resumed,
            is_dry,
            is_background: self.draft.client.is_background,
            max_len: match limit(&topology) {
                limit @ 1.. if !is_dry => limit,
                _ => u64::MAX,
            },
            consistency,
            weak: weak.map(|it| (it, Arc::default())),
            timeout: self.draft.timeout,
        };
        let sent = async {
            if let Some((keyspace, len)) =
                topology.keyspace(keyspace).zip(large).filter(|_| !is_dry)
            {
                let bytes = len.saturating_add(key.as_bytes().len() as u64);
                Box::pin(self.draft.client.check_quota(keyspace, bytes)).await?;
            }
            upload.send(source, len, &mut cut).await
        };
        let mut sent = sent.await;
        if let Err(error) = &sent
            && !self.op_id.is_zero()
            && is_limit(error.status())
        {
            match Box::pin(self.was_applied(&key, upload.id, weak.unwrap_or(consistency))).await {
                Some(false) => {
                    self.draft
                        .refusal
                        .iter()
                        .for_each(|it| it.set(Some(error.clone())));
                    return Err(error.clone());
                }
                // The write itself returns its result, and shows whether the id was reused.
                Some(true) => {
                    let (is_dry, max_len) = (true, u64::MAX);
                    let dry = Upload {
                        is_dry,
                        max_len,
                        ..upload
                    };
                    sent = Box::pin(dry.send(source, len, &mut cut)).await;
                }
                None => {}
            }
        }
        let cut = match sent {
            Ok(cut) => cut,
            // The caller may have sent a write with this id before, but not one that is too large
            // for all keyspaces.
            Err(error)
                if !self.op_id.is_zero()
                    && (error.status() != Status::ValueTooLarge || limit(&topology) > 0) =>
            {
                return Err(self.in_doubt(&error, keyspace, key));
            }
            Err(error) => {
                if error.status() == Status::UnknownKeyspace {
                    // There may be a new keyspace of the same name.
                    self.draft.client.refresh_topology().await?;
                    self.draft.client.bind(timeout).await?;
                }
                return Err(error);
            }
        };
        let Mutation::Put {
            value,
            attributes,
            ttl_millis,
        } = &mut self.mutation
        else {
            unreachable!("only a put has a value");
        };
        Ok(match cut {
            Payload::Whole(whole) => {
                let facts = (whole.len() as u64, *blake3::hash(&whole).as_bytes());
                *value = whole;
                self.draft.client = unpinned;
                facts
            }
            Payload::Chunks(manifest) => {
                let facts = (manifest.value_len(), manifest.hash());
                self.mutation = Mutation::PutChunked {
                    manifest,
                    attributes: std::mem::take(attributes),
                    ttl_millis: *ttl_millis,
                };
                facts
            }
        })
    }

    /// Returns whether an earlier call with the id of this refused upload was applied. If it was
    /// not, it never will be. Returns `None` if the cluster cannot tell.
    async fn was_applied(&self, key: &Key, upload: UploadId, level: Consistency) -> Option<bool> {
        let mut draft = Draft::new(&self.draft.client, key);
        draft.timeout = self.draft.timeout;
        let client = &self.draft.client;
        let is_serial_off = client.topology().is_serial_off(client.keyspace_id()?);
        let may_be_plain = self.draft.write_id.is_some();
        // A front end uploads at this level if it adds conditions afterwards.
        let is_serial = self.draft.consistency == Some(Level::Serial.into());
        if (is_serial || !may_be_plain) && !is_serial_off {
            let answer = draft.clone().send(Action::Outcome, self.op_id).await;
            match answer.ok()?.outcome.status {
                Status::Ok => return Some(true),
                Status::NotApplied if may_be_plain => {}
                Status::NotApplied => return Some(false),
                _ => return None,
            }
        }
        // The write may be plain, and an outcome query would make its key serial.
        draft.consistency = Some(level);
        let found = draft.send(Action::Read { value: true }, OpId::ZERO).await;
        let content = found.ok()?.outcome.content;
        matches!(content, Some(Content::Chunked(it, _)) if it.upload() == upload).then_some(true)
    }

    /// Returns where an earlier call with the id may have been applied, before a rename left the
    /// name without a keyspace.
    fn former_keyspace(&self, error: &Error) -> Option<KeyspaceId> {
        if self.op_id.is_zero() || error.is_keyspace_changed() {
            return None;
        }
        let names = self.draft.client.core.names();
        let mut former = names.former_holders(self.draft.client.keyspace());
        let former = former.find(|it| {
            it.may_cover(self.op_id.wall()) && names.topology.keyspace(it.keyspace).is_some()
        });
        former.map(|it| it.keyspace)
    }

    /// Returns the error of a failed upload whose id may have been used before.
    fn in_doubt(&self, error: &Error, keyspace: KeyspaceId, key: Key) -> Error {
        if let Some(refusal) = &self.draft.refusal {
            refusal.set(Some(error.clone()));
        }
        let message = format!(
            "the upload ended with {}, but an earlier attempt may have been applied",
            error.status()
        );
        Error::Indefinite(InDoubt {
            status: Status::Timeout,
            message,
            counts: Counts::default(),
            keyspace,
            key,
            op_id: self.op_id,
        })
    }

    /// Sends the write, which carries no more than a request may have.
    pub(super) async fn send(mut self) -> Result<Written, Error> {
        let (core, op_id) = (&self.draft.client.core, self.op_id);
        let is_early = |now: &_| {
            !op_id.is_zero() && Times::default().check_chosen(op_id, *now) == Err(Status::ClockSkew)
        };
        let mut behind = core.latest_time().filter(is_early);
        if behind.is_some() {
            // The cluster's time may have stepped forward since the last reply.
            let began = tokio::time::Instant::now();
            crate::task::boxed(core.refresh_nearby(self.draft.timeout / 2)).await;
            self.draft.timeout = self.draft.timeout.saturating_sub(began.elapsed());
            behind = core.latest_time().filter(is_early);
        }
        if let Some(now) = behind {
            // Earlier attempts were refused, too. For them, the id was even further ahead.
            let ahead = self.op_id.wall().since(now).as_secs();
            let message = format!("the operation id is {ahead} s ahead of the cluster's time");
            return Err(Error::refused(Status::ClockSkew, message));
        }
        self.mutation.drop_stale_digests();
        let mut action = Action::Write {
            conditions: self.conditions,
            mutation: self.mutation,
        };
        if let Some(id) = self.draft.write_id.as_deref().copied() {
            self.op_id = id.prepare(&mut self.draft, &mut action)?;
        }
        let (client, timeout) = (self.draft.client.clone(), self.draft.timeout);
        let answer = self.draft.send(action, self.op_id).await?;
        match answer.outcome.status {
            Status::Ok => Ok(answer.written()),
            Status::PreconditionFailed => {
                let current = answer.outcome.version;
                let found = match answer.outcome.content {
                    // The condition failed, whether the value can be read or not.
                    Some(_) => answer.found(&client, timeout).await.ok().flatten(),
                    None => None,
                };
                Err(Error::Precondition { current, found })
            }
            _ => Err(answer.into()),
        }
    }
}

impl IntoFuture for Write {
    type Output = Result<Written, Error>;
    type IntoFuture = ResponseFuture<Written>;

    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async move {
            self.check()?;
            let core = &self.draft.client.core;
            if self.draft.client.is_background {
                // Chunks are paced one by one.
                Box::pin(core.pace(1, self.value_len().min(WHOLE_LEN))).await;
            }
            if let Mutation::Put { value, .. } = &mut self.mutation
                && !Upload::is_whole(value.len(), core.options().chunk_len)
                // The cluster's own records cannot be chunked.
                && self.draft.client.keyspace_id() != Some(KeyspaceId::SYSTEM)
            {
                let (value, id) = (std::mem::take(value), self.upload_id());
                let (len, is_named) = (value.len() as u64, self.draft.client.pin.is_none());
                let mut source = Source::Memory(value.clone());
                let taken =
                    Box::pin(self.take_from(&mut source, Length::exactly(len), id, false)).await;
                match taken {
                    Err(error) if is_named && error.status() == Status::UnknownKeyspace => {
                        self.draft.client.pin = None;
                        let mut source = Source::Memory(value);
                        Box::pin(self.take_from(&mut source, Length::exactly(len), id, false))
                            .await?;
                    }
                    taken => drop(taken?),
                }
            }
            self.send().await
        })
    }
}

/// Binds an upload to a key. Whoever resumes it for another key begins a new one, because two
/// values that share their chunks would lose them together.
fn id_for(key: &Key, id: UploadId) -> UploadId {
    let mut bits = [0; 16];
    let mut hasher = blake3::Hasher::new();
    hasher.update(key.as_bytes()).finalize_xof().fill(&mut bits);
    UploadId(id.0 ^ u128::from_be_bytes(bits))
}
