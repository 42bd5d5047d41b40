//! `Cluster`: replicas for tests. Their registers are real, and their records lie in memory.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use dunlin_protocol::register::{
    Held, PendingView, RecordView, Register, RegisterReply, RegisterRequest, View, Want,
};
use dunlin_protocol::{
    Answer, Ballot, Content, Failure, Millis, OpId, Record, ReplicaSet, Stamp, Status, Tick, Times,
};

pub(crate) const SPECULATE_AFTER: Duration = Duration::from_nanos(20);
pub(crate) const TIMEOUT: Duration = Duration::from_nanos(30);
pub(crate) const DEADLINE: Tick = Tick(1000);

pub(crate) fn stamp(n: u64) -> Stamp {
    Stamp::new(Millis(n), 0, 1)
}

pub(crate) fn record(op_id: OpId) -> Record {
    Record::plain(op_id, Content::value(op_id.to_string()), Millis::NONE)
}

pub(crate) fn of(replicas: &[usize]) -> ReplicaSet {
    replicas.iter().copied().collect()
}

pub(crate) fn timed_out(need: usize, got: usize, indefinite: bool) -> Failure {
    Failure::TimedOut {
        need,
        got,
        indefinite,
    }
}

pub(crate) fn refused(status: Status, need: usize, got: usize, indefinite: bool) -> Failure {
    Failure::Refused {
        status,
        need,
        got,
        indefinite,
    }
}

pub(crate) const DISK_FULL: Answer = Answer::Refused {
    status: Status::DiskFull,
    seen: Stamp::ZERO,
};

#[derive(Debug, Default)]
pub(crate) struct Cluster {
    pub(crate) registers: Vec<Register<usize>>,
    records: Vec<Record>,
    /// The replicas that accepted a proposal, by its ballot.
    pub(crate) accepted: BTreeMap<Ballot, ReplicaSet>,
}

impl Cluster {
    pub(crate) fn new(replicas: usize) -> Self {
        Self {
            registers: vec![Register::default(); replicas],
            ..Self::default()
        }
    }

    /// Creates a cluster to which these requests were sent.
    pub(crate) fn after(replicas: usize, history: &[(&[usize], RegisterRequest)]) -> Self {
        let mut cluster = Self::new(replicas);
        for (to, request) in history {
            to.iter()
                .for_each(|replica| drop(cluster.handle(*replica, request)));
        }
        cluster
    }

    pub(crate) fn was_stored(&self, stamp: Stamp) -> bool {
        self.records.iter().any(|r| r.stamp == stamp)
    }

    /// Returns the whole record with this stamp, which some replica stored at some time.
    pub(crate) fn record(&self, stamp: Stamp) -> Record {
        if stamp.is_zero() {
            Record::absent()
        } else {
            self.records
                .iter()
                .find(|r| r.stamp == stamp)
                .cloned()
                .expect("stored at some time")
        }
    }

    /// Whether a request would store a record, which a full disk refuses.
    pub(crate) fn needs_space(&self, replica: usize, request: &RegisterRequest) -> bool {
        let decision = self.registers[replica].decide(request, Millis(1), &Times::default());
        decision.change.is_some_and(|it| it.takes_record())
    }

    pub(crate) fn handle(&mut self, replica: usize, request: &RegisterRequest) -> RegisterReply {
        let decision = self.registers[replica].decide(request, Millis(1), &Times::default());
        if let Some(change) = decision.change {
            let record = match request {
                RegisterRequest::Write { record }
                | RegisterRequest::Accept { record, .. }
                | RegisterRequest::Install { record, .. } => Some(record.clone()),
                RegisterRequest::Commit { record, .. } => record.clone(),
                _ => None,
            };
            let held = record.filter(|_| change.takes_record()).map(|record| {
                self.records.push(record);
                let place = self.records.len() - 1;
                Held {
                    head: self.records[place].head(),
                    place,
                }
            });
            self.registers[replica].apply(change, held, Millis(1));
        }
        if let (RegisterRequest::Accept { ballot, .. }, RegisterReply::Accepted { .. }) =
            (request, decision.reply)
        {
            self.accepted.entry(*ballot).or_default().insert(replica);
        }
        let Ok(reply) = decision
            .reply
            .show(|want| Ok::<_, Infallible>(self.view(replica, want)));
        reply
    }

    pub(crate) fn view(&self, replica: usize, want: Want) -> View {
        let shown = |held: &Held<usize>| {
            let record = &self.records[held.place];
            let has_content = held.head.tombstone || want.value_upto > 0;
            RecordView {
                head: held.head,
                lineage: want.lineage.then(|| record.lineage.clone()),
                content: has_content.then(|| record.content.clone()),
            }
        };
        let register = &self.registers[replica];
        View {
            record: register
                .record
                .as_ref()
                .map_or_else(RecordView::absent, shown),
            ballot: register.ballot,
            promised: register.promised,
            pending: register.pending.as_ref().map(|(ballot, held)| {
                PendingView {
                    ballot: *ballot,
                    record: shown(held),
                }
                .into()
            }),
        }
    }
}
