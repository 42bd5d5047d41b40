//! The steps of a replica that concern large values: it stores a manifest only if it has all chunks
//! of it, and asks for those that it lacks (docs/protocol.md 2.9).

use dunlin_protocol::message::{PeerReplyBody, RegisterCall};
use dunlin_protocol::register::{Change, Register, RegisterRequest};
use dunlin_protocol::{Ballot, ChunkKey, Content, Millis, Record, Status};
use dunlin_storage::{Place, Prepared, ReadError, WriteError};

use super::collector::Refusal;
use super::uploads::{HeldChunks, Upload};
use super::{Replica, refuse};

impl Replica {
    /// Prepares for the record of a call that carries a manifest. First notes durably to which key
    /// the upload belongs, so that the collector can tell whether the key still names it.
    ///
    /// Returns a refusal if chunks are missing, or `None` if another thread has to look again.
    pub(super) fn take_manifest(
        &mut self,
        wall: Millis,
        call: &RegisterCall,
        record: &Record,
        holding: HeldChunks,
    ) -> Result<(), Option<PeerReplyBody>> {
        let Some(manifest) = record.content.manifest() else {
            return Ok(());
        };
        let upload = holding.upload;
        if self.reclaimer.collector.is_removing(&upload) {
            let message = "the upload was unused, and its chunks are being removed";
            return Err(Some(refuse(Status::MissingChunks, message)));
        }
        if !holding.missing.is_empty() {
            let (count, of) = (holding.missing.len(), manifest.chunk_count());
            let is_repair = matches!(call.request, RegisterRequest::Install { .. });
            if holding.owner.is_none() {
                let refusal = Refusal {
                    upload,
                    key: call.key.clone(),
                    stamp: record.stamp,
                    value_len: manifest.value_len(),
                };
                self.reclaimer.collector.note_refusal(refusal, self.tick);
            }
            for chunk in holding.missing {
                if is_repair {
                    self.audit.miss_for_repair(upload.keyspace, chunk);
                } else {
                    self.audit.miss(upload.keyspace, chunk);
                }
            }
            let message = format!("this replica lacks {count} of {of} chunks, and fetches them");
            return Err(Some(refuse(Status::MissingChunks, message)));
        }
        if holding
            .owner
            .as_ref()
            .is_some_and(|owner| owner != call.key.as_bytes())
        {
            // The collector would remove the chunks once that key does not name them any more.
            let message = "the chunks were uploaded for another key";
            return Err(Some(refuse(Status::InvalidArgument, message)));
        }
        let entry = ChunkKey::owner(upload.partition, upload.id).to_key();
        let owner = Content::value(call.key.to_bytes());
        let owner = Record::plain(record.stamp, owner, Millis::NONE);
        let prepared = Prepared {
            found: Some(holding.owner_entry),
            staged: None,
            is_exempt: None,
        };
        let store = Change::Store {
            ballot: Ballot::ZERO,
        };
        let was_known = holding.owner.is_some();
        let rule = |register: &Register<Place>| {
            let is_known = register.record.is_some();
            (is_known, (!is_known).then_some(store))
        };
        let key = upload.at_chunk(&entry);
        let noted = self
            .store
            .try_update(key, prepared, Some(&owner), wall, rule);
        match noted {
            // Another key has just named the upload, perhaps.
            Ok(noted) if noted.reply && !was_known => return Err(None),
            Ok(_) => {}
            Err(WriteError::Read(ReadError::WouldBlock)) => return Err(None),
            Err(error) => return Err(Some(refuse(error.status(), error.to_string()))),
        }
        self.reclaimer.collector.keep(upload);
        Ok(())
    }

    /// Tells the collector of a request for a chunk. Refuses it while its upload is being removed.
    pub(super) fn use_chunk(
        &mut self,
        upload: Upload,
        request: &RegisterRequest,
    ) -> Result<(), PeerReplyBody> {
        let collector = &mut self.reclaimer.collector;
        if collector.is_removing(&upload) {
            // What this reply says of the chunk would soon be wrong.
            let message = "the chunk's upload is being removed";
            return Err(refuse(Status::Overloaded, message));
        }
        match request {
            RegisterRequest::Read { want } if want.value_upto == 0 => {
                collector.note_probe(upload, self.tick);
            }
            RegisterRequest::Read { .. } => collector.touch(upload, self.tick),
            _ => collector.note_write(upload, self.tick),
        }
        Ok(())
    }
}
