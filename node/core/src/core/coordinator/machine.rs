//! [`Machine`]: the state machine that carries out one operation, whichever kind it is.

use std::time::Duration;

use crate::core::coordinator::selection::{Selection, plan_read};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{
    Action, Content, Level, Millis, Mutation, Operation, PreferenceList, Record, Stamp, Tick,
};
use dunlin_quorum::{Read, ReadEnding, Write, WriteEnding};

use super::Context;
use super::flight::Flight;
use super::ordering::due_at;
use super::serial::HandOver;

/// The machine of one operation, or what it waits for before it has one.
pub(super) enum Machine {
    /// Waits until the disk has told whether a later version of its key is stored
    /// (`superseded_before`), but not longer than this. A retry also waits here, and so does an
    /// operation whose id is ahead.
    Checking {
        until: Tick,
    },
    Write(Write),
    Read(Read),
    /// In the hands of the proposer with this number.
    Proposed(u64),
    /// In the hands of another node.
    Handed(HandOver),
    /// A read that shares the round of another one.
    Sharing(Sharing),
}

/// How far a read without a round of its own is.
#[derive(Clone, Copy)]
pub(super) enum Sharing {
    /// It waits for the next round. With `until`, it begins that round then.
    Waiting { until: Option<Tick> },
    /// It waits for the ending of the round that this operation leads.
    Following { leader: u64 },
    /// The round has ended, with this [confirmation](Machine::confirmation).
    Served {
        leader: u64,
        confirmed: usize,
        repairs: bool,
    },
}

/// How a machine ended.
pub(super) enum Ending {
    Write(WriteEnding),
    Read(ReadEnding),
}

/// What a machine wants done next.
pub(super) enum Step {
    Send {
        replica: usize,
        request: RegisterRequest,
    },
    Finish(Ending),
}

impl Machine {
    #[inline]
    pub(super) fn poll(&mut self) -> Option<Step> {
        use dunlin_quorum::{ReadEffect, WriteEffect};
        Some(match self {
            Self::Checking { .. } | Self::Proposed(_) | Self::Handed(_) => return None,
            Self::Sharing(_) => return None,
            Self::Write(write) => match write.poll_effect()? {
                WriteEffect::Send { replica, request } => Step::Send { replica, request },
                WriteEffect::Finish(ending) => Step::Finish(Ending::Write(ending)),
            },
            Self::Read(read) => match read.poll_effect()? {
                ReadEffect::Send { replica, request } => Step::Send { replica, request },
                ReadEffect::Finish(ending) => Step::Finish(Ending::Read(ending)),
            },
        })
    }

    pub(super) fn poll_timeout(&self) -> Option<Tick> {
        match self {
            Self::Checking { until } => Some(*until),
            Self::Sharing(Sharing::Waiting { until }) => *until,
            Self::Proposed(_) | Self::Sharing(_) => None,
            Self::Handed(handed) => Some(handed.until),
            Self::Write(write) => write.poll_timeout(),
            Self::Read(read) => read.poll_timeout(),
        }
    }

    /// For a read that has ended: how many replicas confirmed it, and whether one was behind.
    pub(super) fn confirmation(&self) -> Option<(usize, bool)> {
        match self {
            Self::Read(read) => Some((read.confirmed(), read.repairs())),
            Self::Sharing(Sharing::Served {
                confirmed, repairs, ..
            }) => Some((*confirmed, *repairs)),
            _ => None,
        }
    }

    /// Whether the machine sends nothing more unprompted.
    pub(super) fn is_done(&self) -> bool {
        match self {
            Self::Checking { .. } => false,
            Self::Proposed(_) | Self::Handed(_) | Self::Sharing(_) => true,
            Self::Write(write) => write.is_done(),
            Self::Read(read) => read.is_done(),
        }
    }
}

/// Returns whether an operation takes the serial path from the start.
pub(super) fn is_serial(operation: &Operation, selection: &Selection) -> bool {
    let is_asked_for = operation.is_foreign || selection.level == Level::Serial;
    operation.action.is_conditional() || is_asked_for && operation.action.is_write()
}

/// Creates the machine of a plain read or write. `tried` says whether the same write may have been
/// sent before. Returns `None` if the operation takes the serial path.
pub(super) fn plain_machine(
    flight: &Flight,
    list: &PreferenceList,
    deadline: Tick,
    tried: bool,
    cx: &Context<'_>,
) -> Option<Machine> {
    let (operation, selection) = (&flight.operation, &flight.selection);
    if is_serial(operation, selection) {
        return None;
    }
    let target = selection.target(list, deadline, cx);
    // However slow a replica has been, enough time must be left to do without it.
    let longest_wait = deadline.since(cx.now.tick) / 4;
    match &operation.action {
        Action::Write { mutation, .. } => {
            if let Some(until) = due_at(operation.op_id, cx) {
                return Some(Machine::Checking { until });
            }
            let stamp = flight.removes.map_or(operation.op_id, just_above);
            let record = extended(plain_record(stamp, mutation)?, cx.peers.held_back);
            let mut write = Write::new(target, record, tried)
                .with_patience(cx.peers.write_timeout(list).min(longest_wait));
            write.start();
            Some(Machine::Write(write))
        }
        Action::Read { value } => {
            let (mut order, speculate_after) = plan_read(&target, list, cx);
            // A client asks each replica in turn for a chunk, and sends each one its heartbeats.
            let own = operation
                .keyspace
                .is_chunks()
                .then(|| list.number_of(cx.me))
                .flatten();
            if own.is_some() && !value {
                order.sort_by_key(|it| Some(*it) != own);
            }
            let mut read = Read::new(target, &order, *value, speculate_after);
            if let Some(own) = own.filter(|_| *value) {
                read.require_for_absence(own);
            }
            read.start(cx.now.tick);
            Some(Machine::Read(read))
        }
        Action::Outcome => None,
    }
}

/// Returns the stamp of a tombstone that removes this version and no later one. It skips the stamps
/// of copies with another TTL, and those of nodes, which may have made a record with the same time.
fn just_above(version: Stamp) -> Stamp {
    Stamp::from_bits(version.to_bits().saturating_add(1 << 32))
}

/// Keeps a value from expiring early when a time that is held back catches up. Another node may
/// extend a copy of the write differently, so each extension has its own stamp.
#[inline]
fn extended(record: Record, held_back: Duration) -> Record {
    if held_back.is_zero() || !record.expires_at.is_some() {
        return record;
    }
    let seconds = held_back.as_secs() + 1;
    let stamp = Stamp::from_bits(record.stamp.to_bits().saturating_add(seconds.into()));
    let expires_at = record.expires_at + Duration::from_secs(seconds);
    Record::plain(stamp, record.content, expires_at.min(Millis::MAX))
}

/// The record that a plain write stores. Returns `None` for a change of what is there, which is
/// never plain.
fn plain_record(op_id: Stamp, mutation: &Mutation) -> Option<Record> {
    let (content, expires_at) = match mutation {
        Mutation::Edit { .. } => return None,
        Mutation::Delete => (Content::Tombstone, Millis::NONE),
        Mutation::Put { .. } | Mutation::PutChunked { .. } => mutation.stored(op_id)?,
    };
    Some(Record::plain(op_id, content, expires_at))
}
