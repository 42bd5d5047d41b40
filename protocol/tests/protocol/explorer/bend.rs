//! `Bend`: breaks a rule of the real machines by changing what they see and send.

use std::collections::BTreeMap;

use dunlin_protocol::register::{RecordView, RegisterReply, RegisterRequest, View};
use dunlin_protocol::{Ancestor, OpId, Stamp};

use super::Break;
use super::coordinator::value_of;

/// Changes the messages between a coordinator's machine and the network, to break a rule.
#[derive(Debug)]
pub(crate) struct Bend {
    broken: Break,
    op_id: OpId,
    /// The values of all records that the replicas have shown.
    seen: BTreeMap<Stamp, u32>,
}

impl Bend {
    /// Breaks this rule for an operation.
    pub(crate) fn new(broken: Break, op_id: OpId) -> Self {
        Self {
            broken,
            op_id,
            seen: BTreeMap::new(),
        }
    }

    /// Returns the value of a record that was seen. Stamp zero means that there is no value.
    pub(crate) fn value(&self, stamp: Stamp) -> Option<u32> {
        if stamp.is_zero() {
            Some(0)
        } else {
            self.seen.get(&stamp).copied()
        }
    }

    /// Returns the answer to a request that is not sent, because the rule behind it is broken.
    pub(crate) fn request(&self, request: &RegisterRequest) -> Option<RegisterReply> {
        match (self.broken, request) {
            // SETTLE proposes a record that was seen. Without the rule, every record counts as
            // stable.
            (Break::CallAllStable, RegisterRequest::Accept { ballot, record, .. })
                if record.stamp.is_zero() || self.seen.contains_key(&record.stamp) =>
            {
                Some(RegisterReply::Accepted { ballot: *ballot })
            }
            (Break::FailUndecided, RegisterRequest::Accept { ballot, record, .. })
                if record.op_id.is_zero() && record.lineage.contains(&never(self.op_id)) =>
            {
                Some(RegisterReply::Accepted { ballot: *ballot })
            }
            (Break::NoWriteBack, RegisterRequest::Write { record })
                if self.seen.contains_key(&record.stamp) =>
            {
                Some(RegisterReply::Written {
                    stamp: record.stamp,
                })
            }
            _ => None,
        }
    }

    /// Returns what the machine sees of a reply.
    pub(crate) fn reply(&mut self, reply: RegisterReply) -> RegisterReply {
        match reply {
            RegisterReply::View(mut view) if self.broken == Break::ReadIgnoresFast => {
                view.pending.take_if(|it| it.ballot.is_fast());
                RegisterReply::View(self.view(view))
            }
            RegisterReply::View(view) => RegisterReply::View(self.view(view)),
            RegisterReply::Promise(view) => RegisterReply::Promise(self.view(view)),
            // The record was written back because it was the newest seen. So the highest stamp seen
            // is its own, and a higher one in the answer counts, too.
            RegisterReply::Written { stamp } if self.broken == Break::CountHigherStamps => {
                RegisterReply::Written {
                    stamp: self.seen.keys().next_back().copied().unwrap_or(stamp),
                }
            }
            reply => reply,
        }
    }

    fn view(&mut self, mut view: View) -> View {
        if self.broken == Break::IgnorePendings {
            view.pending = None;
        }
        self.record(&mut view.record);
        if let Some(pending) = &mut view.pending {
            if self.broken == Break::FastIsAlwaysEntry && pending.ballot.is_fast() {
                pending.ballot = Stamp::from_hlc(pending.ballot.hlc(), 0);
            }
            self.record(&mut pending.record);
        }
        view
    }

    fn record(&mut self, record: &mut RecordView) {
        // The stamp of a claim becomes the version of the next value.
        if record.content.is_some() && !record.head.is_claimed() {
            let value = value_of(record.content.as_ref());
            self.seen
                .extend([(record.head.stamp, value), (record.head.version, value)]);
        }
        if self.broken == Break::SkipLineage {
            if record.head.op_id == self.op_id {
                record.head.op_id = OpId::ZERO;
            }
            if let Some(lineage) = &mut record.lineage {
                lineage.retain(|ancestor| ancestor.op_id != self.op_id);
            }
        }
        if self.broken == Break::SkipReach {
            record.head.reach = Stamp::ZERO;
        }
    }
}

/// What a record remembers of an operation that never will be applied.
fn never(op_id: OpId) -> Ancestor {
    let stamp = Stamp::ZERO;
    Ancestor { op_id, stamp }
}
