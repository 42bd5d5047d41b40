//! `Network`: the replicas of a schedule, and the messages in flight.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::convert::Infallible;

use dunlin_protocol::register::{
    Change, Held, PendingView, RecordView, Register, RegisterReply, RegisterRequest, View, Want,
};
use dunlin_protocol::{Answer, Ballot, Content, Millis, Record, Stamp, Status, Times};

use super::Random;

/// A request in flight from a machine to a replica.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) machine: usize,
    pub(super) replica: usize,
    pub(super) round: u32,
    pub(super) request: RegisterRequest,
    /// Whether it was delivered before, so that it can no longer be refused.
    copied: bool,
    slow: bool,
}

/// An answer in flight.
#[derive(Clone, Debug)]
pub(super) struct Reply {
    pub(super) machine: usize,
    pub(super) replica: usize,
    pub(super) round: u32,
    pub(super) answer: Answer,
    slow: bool,
}

/// How many of a hundred messages meet each fault.
#[derive(Clone, Copy, Debug)]
pub(super) struct Faults {
    pub(super) lost: usize,
    pub(super) doubled: usize,
    pub(super) slow: usize,
    /// Accepts that are lost on their way to any replica but the first. They leave proposals that
    /// only this one accepted.
    pub(super) accepts_lost: usize,
    pub(super) refused: usize,
}

/// The replicas of a schedule, and the messages in flight.
#[derive(Debug)]
pub(super) struct Network {
    registers: Vec<Register<usize>>,
    /// Every record that a replica ever took.
    records: Vec<Record>,
    by_stamp: BTreeMap<Stamp, usize>,
    by_version: BTreeMap<Stamp, usize>,
    pub(super) requests: Vec<Request>,
    pub(super) replies: Vec<Reply>,
    pub(super) faults: Faults,
    /// Whether replicas ignore the next ballot of an Accept. This rule is then broken.
    pub(super) ignores_next: bool,
    /// The stamp of the proposal that each ballot carried.
    proposals: BTreeMap<Ballot, Stamp>,
    /// Whether two records had one stamp, two proposals one ballot, or one record remembered an
    /// operation both as applied and as never applied.
    pub(super) contradicts: bool,
    /// Number of stubs that replicas made.
    pub(super) stubs: u64,
}

impl Network {
    pub(super) fn new(replicas: usize, faults: Faults) -> Self {
        Self {
            registers: vec![Register::default(); replicas],
            records: Vec::new(),
            by_stamp: BTreeMap::new(),
            by_version: BTreeMap::new(),
            requests: Vec::new(),
            replies: Vec::new(),
            faults,
            ignores_next: false,
            proposals: BTreeMap::new(),
            contradicts: false,
            stubs: 0,
        }
    }

    pub(super) fn replicas(&self) -> usize {
        self.registers.len()
    }

    pub(super) fn send(
        &mut self,
        machine: usize,
        replica: usize,
        round: u32,
        request: RegisterRequest,
        random: &mut Random,
    ) {
        let slow = random.percent(self.faults.slow);
        self.requests.push(Request {
            machine,
            replica,
            round,
            request,
            copied: false,
            slow,
        });
    }

    /// Whether a message stays in flight although it was chosen. Dozens of others may overtake a
    /// slow one.
    pub(super) fn is_held(
        &self,
        request: Option<usize>,
        reply: Option<usize>,
        random: &mut Random,
    ) -> bool {
        let slow = request.is_some_and(|at| self.requests[at].slow)
            || reply.is_some_and(|at| self.replies[at].slow);
        slow && random.percent(95)
    }

    /// Returns the record with this stamp.
    pub(super) fn record(&self, stamp: Stamp) -> Option<&Record> {
        self.by_stamp.get(&stamp).map(|&place| &self.records[place])
    }

    /// Whether a read of any one replica would find this version, or what was decided after it.
    pub(super) fn is_everywhere(&self, version: Stamp) -> bool {
        let mut registers = self.registers.iter();
        registers.all(|register| !register.ballot.is_zero() && register.head().stamp >= version)
    }

    /// Returns a record that shows this version.
    pub(super) fn version(&self, version: Stamp) -> Option<&Record> {
        let place = self.by_version.get(&version);
        place.map(|&place| &self.records[place])
    }

    /// Delivers a request, or loses it, or delivers it and keeps a copy in flight.
    pub(super) fn deliver_request(&mut self, at: usize, wall: Millis, random: &mut Random) {
        let mut request = self.requests.swap_remove(at);
        let faults = self.faults;
        let is_accept =
            request.replica > 0 && matches!(request.request, RegisterRequest::Accept { .. });
        if random.percent(faults.lost) || is_accept && random.percent(faults.accepts_lost) {
            return;
        }
        let slow = random.percent(faults.slow);
        let (machine, replica, round) = (request.machine, request.replica, request.round);
        if !request.copied && random.percent(faults.refused) {
            let refused = |status| Answer::Refused {
                status,
                seen: Stamp::ZERO,
            };
            let answer = match random.below(3) {
                0 => Answer::NotSent,
                1 => refused(Status::Overloaded),
                _ => refused(Status::DiskFull),
            };
            self.replies.push(Reply {
                machine,
                replica,
                round,
                answer,
                slow,
            });
            return;
        }
        // One replica keeps its expired values, so that proposers meet both forms of them.
        if replica != 1 {
            self.stub(replica, wall);
        }
        let reply = self.carry_out(replica, &request.request, wall);
        let answer = match random.percent(faults.lost) {
            true if random.percent(50) => Some(Answer::Lost),
            true => None,
            false => Some(Answer::Reply(reply)),
        };
        if let Some(answer) = answer {
            self.replies.push(Reply {
                machine,
                replica,
                round,
                answer,
                slow,
            });
        }
        if random.percent(faults.doubled) {
            request.copied = true;
            self.requests.push(request);
        }
    }

    /// Lets a replica give up a plain value that has expired by `wall`, the slowest clock.
    fn stub(&mut self, replica: usize, wall: Millis) {
        if let Some(stub) = self.registers[replica].decide_stub(wall) {
            let (head, place, ballot) = (stub.head(), self.place(&stub), Ballot::ZERO);
            let held = Some(Held { head, place });
            self.registers[replica].apply(Change::Store { ballot }, held, wall);
            self.stubs += 1;
        }
    }

    /// Repairs a replica: it installs what another one holds.
    pub(super) fn install(&mut self, from: usize, to: usize, wall: Millis) {
        let register = &self.registers[from];
        if let (Some(held), ballot) = (register.record, register.ballot) {
            let record = self.records[held.place].clone();
            self.carry_out(to, &RegisterRequest::Install { ballot, record }, wall);
        }
    }

    fn carry_out(
        &mut self,
        replica: usize,
        request: &RegisterRequest,
        wall: Millis,
    ) -> RegisterReply {
        if let RegisterRequest::Accept { ballot, record, .. }
        | RegisterRequest::Fast { ballot, record, .. } = request
        {
            let carried = self.proposals.entry(*ballot).or_insert(record.stamp);
            self.contradicts |= *carried != record.stamp;
        }
        let mut request = Cow::Borrowed(request);
        if self.ignores_next
            && let RegisterRequest::Accept { next, .. } = request.to_mut()
        {
            *next = Ballot::ZERO;
        }
        let request = &*request;
        let decision = self.registers[replica].decide(request, wall, &Times::default());
        if let Some(change) = decision.change {
            let record = match request {
                RegisterRequest::Write { record }
                | RegisterRequest::Accept { record, .. }
                | RegisterRequest::Fast { record, .. }
                | RegisterRequest::Install { record, .. }
                | RegisterRequest::Commit {
                    record: Some(record),
                    ..
                } => Some(record),
                _ => None,
            };
            let held = record.map(|record| Held {
                head: record.head(),
                place: self.place(record),
            });
            self.registers[replica].apply(change, held, wall);
        }
        self.reply(replica, decision.reply)
    }

    fn place(&mut self, record: &Record) -> usize {
        for ancestor in record
            .lineage
            .iter()
            .filter(|ancestor| ancestor.stamp.is_zero())
        {
            let applied =
                |a: &dunlin_protocol::Ancestor| a.op_id == ancestor.op_id && !a.stamp.is_zero();
            self.contradicts |= record.lineage.iter().any(applied);
        }
        if record.head().is_stub() && !record.op_id.is_zero() {
            // Its stamp names the value.
            self.records.push(record.clone());
            return self.records.len() - 1;
        }
        let place = *self
            .by_stamp
            .entry(record.stamp)
            .or_insert(self.records.len());
        self.by_version.entry(record.version).or_insert(place);
        match self.records.get(place) {
            Some(known) => self.contradicts |= known != record,
            None => self.records.push(record.clone()),
        }
        place
    }

    fn reply(&self, replica: usize, reply: RegisterReply<Want>) -> RegisterReply {
        let Ok(reply) = reply.show(|want| Ok::<_, Infallible>(self.view(replica, want)));
        reply
    }

    fn view(&self, replica: usize, want: Want) -> View {
        let register = &self.registers[replica];
        let show = |held: &Held<usize>| {
            let record = self.records[held.place].clone();
            let fits =
                held.head.value_len <= want.value_upto || record.content == Content::Tombstone;
            let lineage = want.lineage.then_some(record.lineage);
            RecordView {
                head: held.head,
                lineage,
                content: fits.then_some(record.content),
            }
        };
        View {
            record: register
                .record
                .as_ref()
                .map_or_else(RecordView::absent, show),
            ballot: register.ballot,
            promised: register.promised,
            pending: register.pending.map(|(ballot, held)| {
                PendingView {
                    ballot,
                    record: show(&held),
                }
                .into()
            }),
        }
    }
}
