//! `Collector`: collects a tombstone (docs/protocol.md 1.10), beside retries and outcome
//! queries. It judges by views. The explorer in `partition/` has the one that surveys.

use std::collections::VecDeque;

use dunlin_protocol::register::{RegisterReply, RegisterRequest, View, Want};
use dunlin_protocol::{Millis, Quorums, ReplicaSet};

/// Asks all replicas what they hold, and then asks them to drop it.
#[derive(Debug)]
pub(crate) struct Collector {
    quorums: Quorums,
    started_at: Millis,
    /// A rule that is broken on purpose: a quorum is enough to begin the drop.
    asks_quorum: bool,
    views: Vec<View>,
    is_dropping: bool,
    agreed: ReplicaSet,
    unsent: VecDeque<(usize, RegisterRequest)>,
    ended: Option<bool>,
    is_told: bool,
}

impl Collector {
    pub(crate) fn new(quorums: Quorums, started_at: Millis, asks_quorum: bool) -> Self {
        let mut this = Self {
            quorums,
            started_at,
            asks_quorum,
            views: Vec::new(),
            is_dropping: false,
            agreed: ReplicaSet::EMPTY,
            unsent: VecDeque::new(),
            ended: None,
            is_told: false,
        };
        this.send(&RegisterRequest::Read { want: Want::ALL });
        this
    }

    /// Returns the next request or, at the end, whether all replicas dropped the key.
    pub(crate) fn poll(&mut self) -> Option<Result<(usize, RegisterRequest), bool>> {
        if let Some(request) = self.unsent.pop_front() {
            return Some(Ok(request));
        }
        let ended = self.ended.filter(|_| !self.is_told)?;
        self.is_told = true;
        Some(Err(ended))
    }

    pub(crate) fn give_up(&mut self) {
        self.ended.get_or_insert(false);
    }

    pub(crate) fn handle(&mut self, replica: usize, reply: RegisterReply) {
        match reply {
            RegisterReply::View(view) if !self.is_dropping => self.views.push(view),
            RegisterReply::Dropped if self.is_dropping => {}
            _ => return self.give_up(),
        }
        self.agreed.insert(replica);
        let everyone = self.agreed == self.quorums.all();
        if self.is_dropping && everyone {
            self.ended.get_or_insert(true);
        } else if !self.is_dropping
            && (everyone || self.asks_quorum && self.quorums.is_quorum(self.agreed))
        {
            self.drop_tombstone();
        }
    }

    /// Begins the drop. Views do not show how old a register is, so the replicas test that
    /// themselves.
    fn drop_tombstone(&mut self) {
        let (ballot, head) = (self.views[0].ballot, self.views[0].record.head);
        let same = |v: &View| {
            v.ballot == ballot && v.record.head.stamp == head.stamp && v.pending.is_none()
        };
        let is_something = !head.stamp.is_zero() || self.views.iter().any(View::is_serial);
        if !head.tombstone || !is_something || !self.views.iter().all(same) {
            return self.give_up();
        }
        (self.is_dropping, self.agreed) = (true, ReplicaSet::EMPTY);
        self.send(&RegisterRequest::Drop {
            ballot,
            stamp: head.stamp,
            started_at: self.started_at,
        });
    }

    fn send(&mut self, request: &RegisterRequest) {
        self.unsent.extend(
            self.quorums
                .all()
                .iter()
                .map(|replica| (replica, request.clone())),
        );
    }
}
