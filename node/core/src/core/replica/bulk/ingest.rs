//! [`Ingest`]: a page of blocks on its way into the replica.
//!
//! A reader thread unpacks a block, and the node's thread stores it, in turns. So a client waits
//! for a block, and not for the page. The records go through the log like any others, which keeps
//! `stored_at`, roots, watches and recovery correct.

use dunlin_membership::Placement;
use dunlin_protocol::message::{
    Block, BlockEntry, Blocks, Ingested, PeerReplyBody, RepairReply, Unit,
};
use dunlin_protocol::register::{Change, Decision, Register, RegisterReply};
use dunlin_protocol::{Epoch, HybridClock, Mark, Millis, Status};
use dunlin_storage::{Found, Place, Prepared, WriteError};

use crate::core::replica::carry_out::{Stop, check_deadline, is_cold};
use crate::core::replica::listing::key_in;
use crate::core::replica::reading::Reading;
use crate::core::replica::{Answered, Asker, Replica, Work, refuse};

/// The terms under which a page is stored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IngestCall {
    pub(crate) unit: Unit,
    /// The number of the unit's placement.
    pub(crate) number: Epoch,
    pub(crate) deadline: Millis,
    /// Whether the replica also takes over the source's promises, as a transfer must.
    pub(crate) with_promises: bool,
    /// From when on a record counts as [`Ingested::recent`].
    pub(crate) recent_from: Millis,
}

#[derive(Debug)]
pub(crate) struct Ingest {
    asker: Asker,
    call: IngestCall,
    packed: std::vec::IntoIter<Block>,
    /// The entries for the engine's batch path.
    plain: Vec<BlockEntry>,
    /// The entries that are serial or need a search of the tables, and the results of that search.
    single: Vec<BlockEntry>,
    found: Vec<Found>,
    report: Ingested,
}

impl Ingest {
    /// Unpacks the next block, and searches the tables where needed. Waits for the disk.
    pub(in crate::core::replica) fn prepare(
        &mut self,
        reading: &Reading<'_>,
    ) -> Result<(), PeerReplyBody> {
        let unit = self.call.unit;
        // Dropped here, to spare the node's thread.
        self.plain.clear();
        if self.single.len() < Block::MAX_ENTRIES / 2
            && let Some(block) = self.packed.next()
        {
            let damaged = || refuse(Status::Corruption, "a block arrived damaged");
            self.plain = block.unpack().ok_or_else(damaged)?;
            let is_recent = |it: &&BlockEntry| it.record.stamp.wall() >= self.call.recent_from;
            self.report.recent += self.plain.iter().filter(is_recent).count() as u32;
            let is_large = |it: &mut BlockEntry| {
                it.record.content.manifest().is_some()
                    || reading
                        .store
                        .should_stage(key_in(unit, &it.key), &it.record)
            };
            for entry in self.plain.extract_if(.., is_large) {
                leave(&mut self.report, &entry);
            }
            self.single
                .extend(self.plain.extract_if(.., |it| !it.ballot.is_zero()));
        }
        let found = self
            .single
            .iter()
            .map(|it| reading.find(key_in(unit, &it.key)));
        self.found = found.collect::<Result<_, _>>()?;
        Ok(())
    }
}

impl Replica {
    /// Starts to store a page of blocks. The reply is a [`RepairReply::Ingested`] once the records
    /// are durable, or a refusal, after which some of them may be stored.
    pub(crate) fn ingest(
        &mut self,
        asker: Asker,
        call: IngestCall,
        page: Blocks,
    ) -> Result<(), PeerReplyBody> {
        debug_assert!(
            !call.unit.keyspace.is_chunks(),
            "chunks have their own rules"
        );
        let mut report = Ingested::default();
        report.rest = page.rest;
        self.defer(Work::Ingest(Ingest {
            asker,
            call,
            packed: page.blocks.into_iter(),
            plain: Vec::new(),
            single: Vec::new(),
            found: Vec::new(),
            report,
        }))
    }

    /// Stores what a reader thread has prepared, and continues with the next block.
    pub(in crate::core::replica) fn resume_ingest(
        &mut self,
        wall: Millis,
        placement: &Placement,
        clock: &mut HybridClock,
        mut ingest: Ingest,
        prepared: Result<(), PeerReplyBody>,
    ) -> Option<Answered> {
        let asker = ingest.asker;
        let answer =
            match prepared.and_then(|()| self.store_block(wall, placement, clock, &mut ingest)) {
                Err(refusal) => Err(Stop::Refused(refusal)),
                Ok(()) if ingest.packed.len() + ingest.single.len() > 0 => {
                    Err(Work::Ingest(ingest).into())
                }
                Ok(()) => {
                    let reply = RepairReply::Ingested(Box::new(ingest.report));
                    Ok((PeerReplyBody::Repair(reply), self.engine().end()))
                }
            };
        self.answer(asker, None, answer)
    }

    fn store_block(
        &mut self,
        wall: Millis,
        placement: &Placement,
        clock: &mut HybridClock,
        ingest: &mut Ingest,
    ) -> Result<(), PeerReplyBody> {
        let call = &mut ingest.call;
        check_deadline(self.cuts.latest_time(wall), call.deadline)?;
        self.check_unit(placement, call.unit, call.number)?;
        call.with_promises &= !placement.topology().is_serial_off(call.unit.keyspace);
        let entries = ingest.plain.iter().chain(&ingest.single);
        let stamps = entries.map(|it| it.record.stamp.max(it.ballot).max(it.promised));
        if let Some(highest) = stamps.max() {
            self.observe(clock, wall, call.unit.keyspace, highest)?;
        }
        let stored_at = self.cuts.stored_at(wall, clock.is_confirmed());
        self.store_single(ingest, stored_at)
            .and_then(|()| self.store_plain(ingest, stored_at))
            .map_err(|error| refuse(error.status(), error.to_string()))
    }

    fn store_plain(&mut self, ingest: &mut Ingest, stored_at: Millis) -> Result<(), WriteError> {
        let (unit, entries) = (ingest.call.unit, &ingest.plain);
        let keys = Vec::from_iter(entries.iter().map(|it| (unit, &it.key)));
        let records = Vec::from_iter(entries.iter().map(|it| &it.record));
        let mut is_new = vec![false; entries.len()];
        let results = self.apply_many(&keys, &records, stored_at, |at, register| {
            let change = decide(register, &entries[at]).change;
            is_new[at] = change.is_some();
            change
        });
        for ((entry, result), is_new) in entries.iter().zip(results).zip(is_new) {
            match result.transpose()? {
                None => ingest.single.push(entry.clone()),
                Some(_) => count(&mut ingest.report, entry, is_new),
            }
        }
        Ok(())
    }

    fn store_single(&mut self, ingest: &mut Ingest, stored_at: Millis) -> Result<(), WriteError> {
        let found = std::mem::take(&mut ingest.found);
        for (entry, found) in std::mem::take(&mut ingest.single).into_iter().zip(found) {
            match self.store_entry(ingest, &entry, &found, stored_at) {
                // A memtable was frozen since the search.
                Err(WriteError::Read(error)) if is_cold(&error, true) => ingest.single.push(entry),
                stored => stored?,
            }
        }
        Ok(())
    }

    fn store_entry(
        &mut self,
        ingest: &mut Ingest,
        entry: &BlockEntry,
        found: &Found,
        stored_at: Millis,
    ) -> Result<(), WriteError> {
        let (key, record) = ((ingest.call.unit, &entry.key), Some(&entry.record));
        let prepared = || Prepared {
            found: Some(found.clone()),
            staged: None,
            is_exempt: None,
        };
        let updated = self.apply(key, prepared(), record, stored_at, |register| {
            let decision = decide(register, entry);
            (decision, decision.change)
        })?;
        let (Decision { reply, change }, after) = (updated.reply, updated.entry);
        if reply != RegisterReply::Installed {
            leave(&mut ingest.report, entry);
            return Ok(());
        }
        count(&mut ingest.report, entry, change.is_some());
        // Above the record's ballot, this is a Prepare. Otherwise no rule can tell the difference,
        // but page digests can.
        let ballot = entry.promised;
        let is_raised = |it: &Register<Place>| !it.ballot.is_zero() && ballot > it.promised;
        if ingest.call.with_promises && is_raised(&after.register) {
            Mark::BlockBringsPromise.meet();
            let rule =
                |it: &Register<Place>| ((), is_raised(it).then_some(Change::Promise { ballot }));
            self.apply(key, prepared(), None, stored_at, rule)?;
        }
        Ok(())
    }
}

fn decide(register: &Register<Place>, entry: &BlockEntry) -> Decision {
    register.decide_install(entry.ballot, &entry.record)
}

/// Leaves a record to the job, which handles it key by key.
fn leave(report: &mut Ingested, entry: &BlockEntry) {
    report
        .rest
        .heads
        .push((entry.key.clone(), entry.ballot, entry.record.head()));
}

fn count(report: &mut Ingested, entry: &BlockEntry, is_new: bool) {
    let (records, bytes) = if is_new {
        (&mut report.stored, &mut report.stored_bytes)
    } else {
        (&mut report.known, &mut report.known_bytes)
    };
    *records += 1;
    *bytes += (entry.key.as_bytes().len() + entry.record.content.byte_len()) as u64;
}
