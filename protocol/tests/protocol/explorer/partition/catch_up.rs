//! A round of catch-up: a replica gets what one of its peers has (docs/protocol.md 2.6).

use std::time::Duration;

use dunlin_protocol::Millis;
use dunlin_protocol::register::{RegisterReply, RegisterRequest, View, covers};

use super::super::world::TIMES;
use super::Rule;
use super::node::Cut;
use super::world::{Case, Reply, Request, Work, World};

pub(super) struct Round {
    peer: usize,
    /// When it began, by the monotonic clock.
    began: Millis,
    /// The earlier cut as of which the roots are compared, and when that was asked for.
    earlier: Option<(Cut, Millis)>,
    /// Whether it lists all keys, as the comparison of pages does.
    is_whole: bool,
    /// The cut before the list, and the deadline for the records in the list.
    listing: Option<(Cut, Millis)>,
    /// The number of Installs that are in flight.
    installs: usize,
}

impl World {
    /// Starts a round at a member whose clock is confirmed. With itself, a replica only cuts.
    pub(super) fn catch_up(&mut self, node: usize, peer: usize, is_whole: bool) -> usize {
        let task = self.begin(node, format_args!("round with {peer}"));
        let earlier = self.nodes[node].peers[peer].latest.filter(|_| node != peer);
        let as_of = earlier.map(|(cut, _)| cut.second);
        self.send(task, peer, 0, Request::Cut(as_of));
        self.tasks[task].work = Some(Work::Round(Round {
            peer,
            began: self.now,
            earlier,
            is_whole,
            listing: None,
            installs: 0,
        }));
        task
    }

    pub(super) fn go_round(&mut self, task: usize, mut it: Round, reply: Reply) -> Option<Work> {
        let node = self.tasks[task].node;
        if self.nodes[node].placement.number != self.tasks[task].placement.number {
            return None;
        }
        match reply {
            Reply::Cut(cut, root) => return self.compare(task, it, cut, root),
            Reply::List(entries) => it.installs = self.install(task, it.listing?.1, entries),
            Reply::Register(_, RegisterReply::Installed) => {
                self.meet(Case::Installed);
                it.installs -= 1;
            }
            Reply::Register(key, _) => {
                // The cursor stays, so the next round looks at the key again.
                self.meet(Case::Unsettled);
                self.settle(node, key, None);
                return None;
            }
            Reply::Survey(_) => unreachable!("a round asks for no survey"),
        }
        if it.installs > 0 {
            return Some(Work::Round(it));
        }
        self.cover(node, it.peer, it.listing?.0, it.began);
        None
    }

    fn compare(&mut self, task: usize, mut it: Round, cut: Cut, root: u64) -> Option<Work> {
        let node = self.tasks[task].node;
        let (earlier, at) = it.earlier.unwrap_or((cut, it.began));
        self.nodes[node].peers[it.peer].latest = Some((cut, it.began));
        if node == it.peer {
            self.cover(node, node, cut, it.began);
            return None;
        }
        if !it.is_whole && root == self.nodes[node].root(earlier.second) {
            self.meet(Case::RootsAgree);
            self.cover(node, it.peer, earlier, at);
            return None;
        }
        let cursor = self.nodes[node].peers[it.peer].cursor;
        self.send(
            task,
            it.peer,
            0,
            Request::List(cursor.filter(|_| !it.is_whole)),
        );
        it.listing = Some((cut, self.wall(task) + TIMES.op_lifetime));
        Some(Work::Round(it))
    }

    /// Installs the records that the replica lacks. Returns their number.
    fn install(&mut self, task: usize, deadline: Millis, entries: Vec<(usize, View)>) -> usize {
        let (node, before) = (self.tasks[task].node, self.messages.len());
        let deadline = if self.keeps(Rule::DeadlineFromAsking) {
            deadline
        } else {
            self.wall(task) + TIMES.op_lifetime
        };
        for (key, View { record, ballot, .. }) in entries {
            if !covers(&self.nodes[node].view(key), ballot, &record.head) {
                let record = record.to_record().expect("lists are whole");
                let request = Request::Register {
                    key,
                    request: RegisterRequest::Install { ballot, record },
                    deadline,
                };
                self.send(task, node, 0, request);
            }
        }
        self.messages.len() - before
    }

    /// Notes that a replica has all that a peer had at a cut, which it asked for at `asked`.
    fn cover(&mut self, node: usize, peer: usize, cut: Cut, asked: Millis) {
        self.log(format_args!("{node} covers {peer} at {asked}, {cut:?}"));
        if cut.age != Some(Duration::ZERO) {
            self.meet(Case::CutWithPending);
        }
        self.history.cover(self.nodes[node].versions(), &cut);
        let peer = &mut self.nodes[node].peers[peer];
        peer.cursor = peer.cursor.max(Some(cut.stored_at));
        peer.covered = peer.covered.max(cut.age.map(|age| asked.minus(age)));
    }
}
