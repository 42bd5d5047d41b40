//! [`ColdRead`]: work that waits for the disk, which a node leaves to other threads.

use dunlin_protocol::message::{Gather, PeerReplyBody, RegisterCall, RepairRequest, ReplicaScan};
use dunlin_protocol::register::{Change, RegisterReply, RegisterRequest, Want};
use dunlin_protocol::{Canary, Key, KeyspaceId, Millis, PartitionId, Record, Tick, Times};
use dunlin_storage::{Entry, Found, KeyRef, Position, Prepared, Wait};

use super::Asker;
use super::batch::ColdBatch;
use super::bulk::Ingest;
use super::collector::{Collected, CollectorStep};
use super::damage::{Inspected, Inspection};
use super::feed::{FeedRead, FeedWork};
use super::gather::{Checked, GatherRead};
use super::listing::{JobRead, JobWork};
use super::reading::{Reading, Unread};
use super::reclaimer::{Limits, Step};
use super::store::Store;
use super::uploads::HeldChunks;
use crate::core::shares::Claim;

/// A read that has to wait for the disk, or a large record to stage there.
///
/// The driver of the node [carries it out](Self::carry_out) on a thread that may wait, and returns
/// the result as [`Input::Read`](crate::Input::Read). Reads may overtake each other.
#[derive(Debug)]
pub struct ColdRead {
    work: Box<Work>,
    store: Store,
    /// When it was deferred.
    since: Tick,
}

/// The result of a [`ColdRead`].
#[derive(Debug)]
pub struct ReadDone(Box<Done>, Tick);

/// What is to be read.
#[derive(Debug)]
pub(crate) enum Work {
    /// Looks a key up in the tables and stages the call's record if it is large. Checks a chunk,
    /// and looks for the chunks of a manifest. The register's rule then runs on the node's thread.
    Prepare(Preparation),
    /// Reads the present state of a key.
    Look {
        asker: Asker,
        call: RegisterCall,
        want: Want,
    },
    /// Reads the records that belong to a reply of the register's rule.
    Show {
        asker: Asker,
        call: RegisterCall,
        entry: Entry,
        reply: RegisterReply<Want>,
    },
    /// Reads a page of keys.
    Page { asker: Asker, scan: ReplicaScan },
    /// Reads a page of what abandoned replicas have stored since this time.
    Abandoned(Asker, ReplicaScan, dunlin_protocol::Millis),
    /// Reads a share of a sorted page or a count, unless that was refused.
    Gather {
        asker: Asker,
        gather: Gather,
        checked: Result<Checked, PeerReplyBody>,
    },
    /// Looks a key up in the tables for an operation that has not been sent yet.
    Check {
        flight: u64,
        partition: PartitionId,
        keyspace: KeyspaceId,
        key: Key,
    },
    /// The same for keys of a batch, each with its index.
    CheckBatch {
        flight: u64,
        keyspace: KeyspaceId,
        keys: Vec<(usize, PartitionId, Key)>,
    },
    /// Unpacks the next block of a page.
    Ingest(Ingest),
    /// Reads or looks up the cold keys of a batch.
    Batch(ColdBatch),
    /// Finds or removes uploads that no key names.
    Collect(CollectorStep),
    /// Gives up some of the expired values.
    Expire(Limits),
    /// Lets the engine give up what the node has forgotten, and the damage of whole partitions.
    Discard {
        pairs: Vec<(PartitionId, KeyspaceId)>,
        whole: Vec<PartitionId>,
        /// How many partitions there are.
        partitions: u32,
    },
    /// Reads changes or surveys for a peer or a job.
    List {
        asker: Asker,
        request: RepairRequest,
        wall: Millis,
        times: Times,
    },
    /// Does something for the job that has allocated this id of a request.
    ForJob { id: u64, work: JobWork },
    /// Reads a page of the change feed for the poll with this id.
    Feed { id: u64, work: FeedWork },
    /// Looks at data that may be damaged or missing.
    Inspect(Inspection),
    /// Syncs what the log has written.
    Sync,
}

/// A call that needs [`Work::Prepare`].
#[derive(Debug)]
pub(crate) struct Preparation {
    pub(super) asker: Asker,
    pub(super) call: RegisterCall,
    /// How often uploads had been removed before.
    pub(super) removals: u64,
}

/// What was read, with the request that needs it.
#[derive(Debug)]
pub(crate) enum Done {
    Prepared {
        asker: Asker,
        call: RegisterCall,
        ready: Result<Ready, PeerReplyBody>,
    },
    Shown {
        asker: Asker,
        call: RegisterCall,
        shown: Result<(PeerReplyBody, Position), PeerReplyBody>,
    },
    Page {
        asker: Asker,
        scan: ReplicaScan,
        page: Result<(PeerReplyBody, Position), PeerReplyBody>,
    },
    Abandoned(Asker, PeerReplyBody),
    Gathered {
        asker: Asker,
        gather: Gather,
        read: GatherRead,
    },
    Checked {
        flight: u64,
        keyspace: KeyspaceId,
        found: Option<Found>,
    },
    BatchChecked {
        flight: u64,
        keyspace: KeyspaceId,
        found: Vec<(usize, Found)>,
    },
    Batch(ColdBatch),
    Ingest(Ingest, Result<(), PeerReplyBody>),
    Listed {
        asker: Asker,
        request: RepairRequest,
        reply: Result<(PeerReplyBody, Position), PeerReplyBody>,
    },
    ForJob {
        id: u64,
        read: JobRead,
    },
    Feed {
        id: u64,
        read: Result<FeedRead, PeerReplyBody>,
    },
    Collected(Collected),
    Inspected(Inspected),
    Expired(Step),
    /// Whether the engine has given up what it was told to.
    Discarded(bool),
    /// Whether the log is synced.
    Synced(bool),
}

/// All that another thread has done for a call that changes a key.
#[derive(Default, Debug)]
pub(crate) struct Ready {
    pub(super) prepared: Prepared,
    /// The chunks of the call's manifest, if it has one.
    pub(super) holding: Option<HeldChunks>,
    /// How often uploads had been removed before it looked.
    pub(super) removals: u64,
}

impl From<Found> for Ready {
    fn from(found: Found) -> Self {
        let (found, staged) = (Some(found), None);
        Self {
            prepared: Prepared {
                found,
                staged,
                is_exempt: None,
            },
            ..Self::default()
        }
    }
}

impl Preparation {
    fn done(self, mut ready: Result<Ready, PeerReplyBody>) -> Done {
        if let Ok(ready) = &mut ready {
            ready.removals = self.removals;
        }
        let Self { asker, call, .. } = self;
        Done::Prepared { asker, call, ready }
    }
}

impl ColdRead {
    pub(super) fn new(work: Box<Work>, store: Store, since: Tick) -> Self {
        Self { work, store, since }
    }

    /// Does the work. Blocks while the disk is busy.
    pub fn carry_out(self) -> ReadDone {
        let reading = Reading {
            store: &self.store,
            wait: Wait::Allowed,
        };
        let done = Box::new(match *self.work {
            Work::Prepare(it) => {
                let ready = reading.prepare(&[&it.call]).pop();
                it.done(ready.expect("one result for each call"))
            }
            Work::Look { asker, call, want } => look(&reading, asker, call, want),
            Work::Show {
                asker,
                call,
                entry,
                reply,
            } => {
                let reply = reply.show(|want| reading.view(key_of(&call), &entry, want));
                shown(asker, call, reply.map(|reply| (reply, entry.position)))
            }
            Work::Abandoned(asker, scan, since) => {
                let page = reading.abandoned(&scan, since);
                Done::Abandoned(
                    asker,
                    page.map_or_else(Unread::into_refusal, PeerReplyBody::Page),
                )
            }
            Work::Page { asker, scan } => {
                let page = reading.page(&scan).map_err(Unread::into_refusal);
                let page = page.map(|(page, position)| (PeerReplyBody::Page(page), position));
                Done::Page { asker, scan, page }
            }
            Work::Gather {
                asker,
                gather,
                checked,
            } => Done::Gathered {
                asker,
                read: checked.and_then(|checked| reading.gather(&gather, checked)),
                gather,
            },
            Work::Check {
                flight,
                partition,
                keyspace,
                key,
            } => {
                let found = reading.find(KeyRef {
                    partition,
                    keyspace,
                    key: key.as_bytes(),
                });
                // The write itself will report what cannot be read.
                Done::Checked {
                    flight,
                    keyspace,
                    found: found.ok(),
                }
            }
            Work::CheckBatch {
                flight,
                keyspace,
                keys,
            } => {
                let find = |(at, partition, key): (usize, PartitionId, Key)| {
                    let key = key.as_bytes();
                    Some((
                        at,
                        reading
                            .find(KeyRef {
                                partition,
                                keyspace,
                                key,
                            })
                            .ok()?,
                    ))
                };
                let found = keys.into_iter().filter_map(find).collect();
                Done::BatchChecked {
                    flight,
                    keyspace,
                    found,
                }
            }
            Work::Ingest(mut ingest) => {
                let prepared = ingest.prepare(&reading);
                Done::Ingest(ingest, prepared)
            }
            Work::Batch(batch) => Done::Batch(batch.read(&reading)),
            Work::Collect(step) => Done::Collected(reading.collect(step)),
            Work::Expire(limits) => Done::Expired(self.store.expire(&limits)),
            Work::Discard {
                pairs,
                whole,
                partitions,
            } => {
                let engine = &self.store.engine;
                let discarded = engine.discard(&pairs, &whole);
                if let Err(error) = &discarded {
                    warn!(%error, "discarded data still takes up space");
                } else if let Err(error) = engine.clear_suspects_from(partitions) {
                    debug!(%error, "unused partitions stay suspect");
                }
                Done::Discarded(discarded.is_ok())
            }
            Work::List {
                asker,
                request,
                wall,
                times,
            } => {
                let reply = reading.list(&request, wall, &times);
                Done::Listed {
                    asker,
                    request,
                    reply: reply.map_err(Unread::into_refusal),
                }
            }
            Work::ForJob { id, work } => Done::ForJob {
                id,
                read: reading.for_job(work),
            },
            Work::Feed { id, work } => Done::Feed {
                id,
                read: reading.feed(&work),
            },
            Work::Inspect(work) => Done::Inspected(reading.inspect(work)),
            Work::Sync => {
                let synced = self.store.engine.sync_written();
                if let Err(error) = &synced {
                    warn!(%error, "transferred data cannot be synced");
                }
                Done::Synced(synced.is_ok())
            }
        });
        ReadDone(done, self.since)
    }

    /// Returns whether this stages a large record. Several of these are best carried out
    /// [together](Self::carry_out_together).
    pub(crate) fn stages(&self) -> bool {
        match &*self.work {
            Work::Prepare(Preparation { call, .. }) => record_of(&call.request)
                .is_some_and(|record| self.store.should_stage(key_of(call), record)),
            _ => false,
        }
    }

    /// Returns whether this is background work, for which no client waits.
    pub(crate) fn is_background(&self) -> bool {
        matches!(
            &*self.work,
            Work::Ingest(_)
                | Work::Collect(_)
                | Work::Expire(_)
                | Work::Discard { .. }
                | Work::List { .. }
                | Work::ForJob { .. }
                | Work::Inspect(_)
                | Work::Page {
                    asker: Asker::Client(_),
                    ..
                }
        )
    }

    /// Does the work of all, and syncs their staged records once.
    pub(crate) fn carry_out_together(reads: Vec<Self>) -> Vec<ReadDone> {
        let mut done = Vec::with_capacity(reads.len());
        let (mut calls, mut stores) = (Vec::new(), Vec::new());
        for Self { work, store, since } in reads {
            match *work {
                Work::Prepare(preparation) => {
                    calls.push((preparation, since));
                    stores.push(store);
                }
                other => done.push(Self::new(Box::new(other), store, since).carry_out()),
            }
        }
        // The latest of them knows best what the node holds.
        let Some(store) = stores.last() else {
            return done;
        };
        let reading = Reading {
            store,
            wait: Wait::Allowed,
        };
        let all = reading.prepare(&calls.iter().map(|(it, _)| &it.call).collect::<Vec<_>>());
        let prepared = calls.into_iter().zip(all);
        done.extend(prepared.map(|((it, since), ready)| ReadDone(Box::new(it.done(ready)), since)));
        done
    }

    /// On whose behalf it is read, unless it is background work. [`ReadDone::claim`] says the same.
    pub(super) fn claim(&self) -> Option<Claim<'_>> {
        match &*self.work {
            Work::Prepare(Preparation { call, .. })
            | Work::Look { call, .. }
            | Work::Show { call, .. } => Some(Claim::of_key(call.keyspace, &call.key)),
            Work::Page { scan, .. } => Some(Claim::of_keyspace(scan.keyspace)),
            Work::Gather { gather, .. } => Some(Claim::of_keyspace(gather.keyspace)),
            Work::Batch(batch) => Some(Claim::of_keyspace(batch.call.keyspace)),
            Work::Check { keyspace, .. } | Work::CheckBatch { keyspace, .. } => {
                Some(Claim::of_keyspace(*keyspace))
            }
            _ => None,
        }
    }

    /// Size of the value that waits with it.
    pub(crate) fn bytes(&self) -> usize {
        match &*self.work {
            Work::Prepare(Preparation { call, .. }) => value_bytes(call),
            Work::Batch(batch) => batch.bytes,
            _ => 0,
        }
    }
}

impl ReadDone {
    /// On whose behalf it was read. [`ColdRead::claim`] says the same.
    pub(super) fn claim(&self) -> Option<Claim<'_>> {
        match &*self.0 {
            Done::Prepared { call, .. } | Done::Shown { call, .. } => {
                Some(Claim::of_key(call.keyspace, &call.key))
            }
            Done::Page { scan, .. } => Some(Claim::of_keyspace(scan.keyspace)),
            Done::Gathered { gather, .. } => Some(Claim::of_keyspace(gather.keyspace)),
            Done::Batch(batch) => Some(Claim::of_keyspace(batch.call.keyspace)),
            Done::Checked { keyspace, .. } | Done::BatchChecked { keyspace, .. } => {
                Some(Claim::of_keyspace(*keyspace))
            }
            _ => None,
        }
    }

    pub(crate) fn into_done(self) -> Done {
        *self.0
    }

    /// Returns who has waited for the read and since when, unless that is background work.
    pub(crate) fn waiter(&self) -> Option<(Asker, Tick)> {
        match &*self.0 {
            Done::Prepared { asker, .. }
            | Done::Shown { asker, .. }
            | Done::Page { asker, .. }
            | Done::Batch(ColdBatch { asker, .. })
            | Done::Gathered { asker, .. } => Some((*asker, self.1)),
            _ => None,
        }
    }

    /// Same as [`ColdRead::bytes`].
    pub(crate) fn bytes(&self) -> usize {
        match &*self.0 {
            Done::Prepared { call, .. } => value_bytes(call),
            Done::Batch(batch) => batch.bytes,
            _ => 0,
        }
    }
}

fn look(reading: &Reading<'_>, asker: Asker, call: RegisterCall, want: Want) -> Done {
    let key = key_of(&call);
    let seen = reading.look(key, want);
    if Canary::FailedReadIsDamage.is_planted() && reading.store.is_damaged(key) {
        let _ = reading.store.update(key, None, Millis::NONE, |it| {
            ((), (!it.is_absent()).then_some(Change::Forget))
        });
    }
    let seen = seen.map(|(view, position)| (RegisterReply::View(view), position));
    shown(asker, call, seen)
}

fn shown(to: Asker, call: RegisterCall, read: Result<(RegisterReply, Position), Unread>) -> Done {
    let shown = read.map(|(reply, position)| (PeerReplyBody::Register(reply), position));
    Done::Shown {
        asker: to,
        call,
        shown: shown.map_err(Unread::into_refusal),
    }
}

pub(crate) fn key_of(call: &RegisterCall) -> KeyRef<'_> {
    KeyRef {
        partition: call.partition,
        keyspace: call.keyspace,
        key: call.key.as_bytes(),
    }
}

/// The record that a request carries, if any.
pub(crate) fn record_of(request: &RegisterRequest) -> Option<&Record> {
    match request {
        RegisterRequest::Write { record }
        | RegisterRequest::Accept { record, .. }
        | RegisterRequest::Fast { record, .. }
        | RegisterRequest::Install { record, .. }
        | RegisterRequest::Commit {
            record: Some(record),
            ..
        } => Some(record),
        _ => None,
    }
}

pub(super) fn value_bytes(call: &RegisterCall) -> usize {
    record_of(&call.request)
        .and_then(|record| record.content.carried())
        .map_or(0, |bytes| bytes.len())
}
