//! `Clock`: the clocks of a client and of its coordinating node, with their faults. The schedule
//! keeps them within the allowed skew.

use dunlin_paxos::Context;
use dunlin_protocol::{HybridClock, Millis, NodeId, Now, Stamp, Tick};

use super::world::TIMES;

/// The clocks of a client and of its coordinating node. The first generates operation ids, the
/// second ballots and stamps.
#[derive(Clone, Debug)]
pub(crate) struct Clock {
    origin: u64,
    last: u64,
    /// How far the physical clock is ahead of true time, in milliseconds.
    offset: i64,
    /// Whether the client learns from every stamp that its node sees.
    merges: bool,
    node: HybridClock,
}

impl Clock {
    pub(crate) fn new(origin: u64, offset: i64, merges: bool) -> Self {
        let mut node = HybridClock::new(NodeId(origin + 100), Millis(0), &TIMES);
        node.confirm(true);
        node.set_reserve(Millis::MAX);
        Self {
            origin,
            last: 0,
            offset,
            merges,
            node,
        }
    }

    pub(crate) fn wall(&self, now: Millis) -> Millis {
        Millis(now.0.saturating_add_signed(self.offset))
    }

    /// Lets the physical clock jump.
    pub(crate) fn jump(&mut self, by_millis: i64) {
        self.offset += by_millis;
    }

    pub(crate) fn hlc(&self, now: Millis) -> u64 {
        let seen = if self.merges { self.node.hlc() } else { 0 };
        self.last.max(self.wall(now).0 << 16).max(seen)
    }

    /// Generates an operation id.
    pub(crate) fn generate(&mut self, now: Millis) -> Stamp {
        self.last = self.hlc(now).max(self.last + 1);
        Stamp::from_hlc(self.last, self.origin)
    }

    /// Returns the context for a proposer of the node.
    pub(crate) fn context(&mut self, tick: Tick, now: Millis) -> Context<'_> {
        Context {
            now: Now {
                tick,
                wall: self.wall(now),
            },
            clock: &mut self.node,
        }
    }
}
