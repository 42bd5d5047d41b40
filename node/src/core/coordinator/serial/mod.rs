//! The serial path: brings an operation to the proposer of its key (docs/protocol.md 2.1).
//!
//! All serial operations on a key should meet at one proposer, which decides them together. This is
//! the key's first live replica. [`hand_over`] gives an operation to that node and [`proposing`] to
//! the proposer of this one.

mod hand_over;
mod key;
mod proposing;

pub(super) use hand_over::{HandOver, is_answer};
pub(super) use key::SerialKeys;

use dunlin_protocol::{Failure, Mark, Outliers};

use super::flight::Requester;
use super::{Context, Coordinator, reply};

/// How many nodes get an operation before this one decides it.
const MOST_HAND_OVERS: usize = 2;

impl Coordinator {
    /// Lets an operation go the serial way. `tried` says whether it may have been tried before.
    pub(super) fn go_serial(&mut self, number: u64, tried: bool, cx: &mut Context<'_>) {
        let Some(flight) = self.flights.get(&number) else {
            return;
        };
        let list = &flight.requests.list;
        let alive = cx.peers.alive(list);
        // Another node may not know yet which members keep the topology that a job has read.
        let is_own = matches!(flight.requester, Requester::Peer(_) | Requester::Job(..));
        if (!tried || is_own) && !list.quorums.is_quorum(alive) {
            // Without a quorum a promise would achieve nothing, but turn the key serial. If another
            // node has handed the operation over, it knows whether that was tried, and goes on.
            let (need, alive) = list.quorums.count_quorum(alive);
            let failure = Failure::Unavailable { need, alive };
            let outcome = reply::of_failure(failure, flight.operation.action.is_write());
            self.answer(number, outcome, cx);
            return self.set_timer(number, cx);
        }
        let proposers = &cx.peers.avoidance.proposers;
        if list.nodes.iter().any(|node| proposers.is_avoided(*node)) {
            cx.ping(&list.nodes, Outliers::PROBE_GAP);
        }
        let handed_to = flight.handed_to;
        let mut others = (0..list.nodes.len()).filter(|r| !handed_to.contains(*r));
        let first = others.find(|r| cx.peers.is_responsive(list.nodes[*r]));
        match first.filter(|replica| list.nodes[*replica] != self.me) {
            Some(replica) if !is_own && handed_to.len() < MOST_HAND_OVERS => {
                Mark::HandedOver.meet();
                self.hand_over(number, replica, tried, cx);
            }
            _ => self.propose(number, tried, cx),
        }
    }
}
