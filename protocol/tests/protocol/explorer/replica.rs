//! `Replica`: a replica with the real register. A test can break some of its rules.

use dunlin_protocol::register::{
    Change, Decision, Held, PendingView, RecordView, Register, RegisterReply, RegisterRequest,
    View, Want,
};
use dunlin_protocol::{Ballot, Millis, OpId, Record, Times};
use std::convert::Infallible;

use super::Break;

/// A replica of the key. What it holds survives a restart.
pub(crate) struct Replica {
    pub(crate) register: Register<usize>,
    /// The records to which the register's places point. They never change, and all of them stay.
    records: Vec<Record>,
    /// How far the clock is ahead of true time, in milliseconds.
    clock_offset: i64,
    broken: Break,
    /// The transaction whose decision the key holds.
    pub(crate) decides: Option<OpId>,
}

impl Replica {
    pub(crate) fn new(clock_offset: i64, broken: Break) -> Self {
        Self {
            register: Register::default(),
            records: Vec::new(),
            clock_offset,
            broken,
            decides: None,
        }
    }

    pub(crate) fn wall(&self, now: Millis) -> Millis {
        Millis(now.0.saturating_add_signed(self.clock_offset))
    }

    /// Carries out a request. After its deadline, this does nothing and returns `None`.
    pub(crate) fn handle(
        &mut self,
        request: &RegisterRequest,
        deadline: Millis,
        now: Millis,
        times: &Times,
    ) -> Option<RegisterReply> {
        let wall = self.wall(now);
        if wall > deadline {
            return None;
        }
        let decision = self.decide(request, wall, times);
        let promised = self.register.promised;
        if let Some(change) = decision.change {
            let held = record_of(request)
                .filter(|_| change.takes_record())
                .map(|record| self.store(record));
            self.register.apply(change, held, wall);
            if self.broken == Break::AcceptBelowPromise && matches!(change, Change::Accept { .. }) {
                self.register.promised = self.register.promised.max(promised);
            }
        }
        let reply = self.reply(decision.reply);
        if let (
            Break::FastWithoutPromise,
            RegisterRequest::Fast { .. },
            RegisterReply::Promise(_),
        ) = (self.broken, request, &reply)
        {
            self.register.promised = promised;
        }
        Some(reply)
    }

    /// Applies the real rule. If a rule is broken, the part of the register that it ignores is
    /// taken away first.
    fn decide(&self, request: &RegisterRequest, wall: Millis, times: &Times) -> Decision {
        let mut seen = self.register;
        match (self.broken, request) {
            (Break::AcceptBelowPromise, RegisterRequest::Accept { .. }) => {
                seen.promised = Ballot::ZERO
            }
            (Break::FastBelowPromise, RegisterRequest::Fast { .. }) => seen.promised = Ballot::ZERO,
            (Break::FastOverPending, RegisterRequest::Fast { .. }) => seen.pending = None,
            (Break::FastOnAnyBase, RegisterRequest::Fast { base, .. }) => {
                let mut head = seen.head();
                head.stamp = *base;
                seen.record = Some(Held { head, place: 0 });
            }
            (Break::WriteOnSerialKey, RegisterRequest::Write { .. }) => {
                (seen.promised, seen.ballot, seen.pending) = (Ballot::ZERO, Ballot::ZERO, None);
            }
            (Break::CommitBackwards, RegisterRequest::Commit { .. }) => {
                (seen.ballot, seen.record) = (Ballot::ZERO, None);
            }
            (Break::InstallTombstone, RegisterRequest::Install { record, .. })
                if record.head().tombstone =>
            {
                seen.record = None;
            }
            (Break::DropYoung, RegisterRequest::Drop { ballot, stamp, .. }) => {
                let request = RegisterRequest::Drop {
                    ballot: *ballot,
                    stamp: *stamp,
                    started_at: Millis::MAX,
                };
                return seen.decide(&request, Millis::MAX, times);
            }
            _ => {}
        }
        match self.decides {
            Some(id) => seen.decide_decision(id, request, wall, times),
            None => seen.decide(request, wall, times),
        }
    }

    pub(crate) fn purge(&mut self, now: Millis, times: &Times) -> bool {
        let wall = self.wall(now);
        let change = self.register.decide_purge(wall.minus(times.grace));
        if let Some(change) = change {
            self.register.apply(change, None, wall);
        }
        change.is_some()
    }

    /// Restarts the replica. Everything was durable before its answer, so a healthy replica comes
    /// back as it was.
    pub(crate) fn restart(&mut self) {
        if self.broken == Break::ForgetPromise {
            self.register.promised = Ballot::ZERO;
        }
    }

    /// Returns the request that would repair another replica with this one's record, if it has one.
    pub(crate) fn repair(&self) -> Option<RegisterRequest> {
        let held = self.register.record?;
        Some(RegisterRequest::Install {
            ballot: self.register.ballot,
            record: self.records[held.place].clone(),
        })
    }

    pub(crate) fn view(&self) -> View {
        let show = |held: Held<usize>| RecordView::from(self.records[held.place].clone());
        View {
            record: self.register.record.map_or_else(RecordView::absent, show),
            ballot: self.register.ballot,
            promised: self.register.promised,
            pending: self.register.pending.map(|(ballot, held)| {
                PendingView {
                    ballot,
                    record: show(held),
                }
                .into()
            }),
        }
    }

    fn store(&mut self, record: &Record) -> Held<usize> {
        self.records.push(record.clone());
        Held {
            head: record.head(),
            place: self.records.len() - 1,
        }
    }

    fn reply(&self, reply: RegisterReply<Want>) -> RegisterReply {
        let Ok(reply) = reply.show(|_| Ok::<_, Infallible>(self.view()));
        reply
    }
}

pub(crate) fn record_of(request: &RegisterRequest) -> Option<&Record> {
    match request {
        RegisterRequest::Write { record }
        | RegisterRequest::Accept { record, .. }
        | RegisterRequest::Fast { record, .. }
        | RegisterRequest::Install { record, .. } => Some(record),
        RegisterRequest::Commit { record, .. } => record.as_ref(),
        RegisterRequest::Read { .. }
        | RegisterRequest::Prepare { .. }
        | RegisterRequest::Drop { .. } => None,
    }
}
