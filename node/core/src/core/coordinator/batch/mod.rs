//! Batches: the first attempt of many plain operations, with one flight, one timer and one message
//! for each replica (docs/protocol.md 2.2).
//!
//! [`launch`] admits a batch and selects its replicas, and [`drive`] tallies their answers. A batch
//! never repairs, proposes or explains a failure. The client continues such keys as single
//! operations.

mod drive;
mod launch;

use std::time::Duration;

use dunlin_protocol::message::{Batch, BatchResult};
use dunlin_protocol::{Level, NodeId, OpId, PartitionId, PreferenceList, Stamp, Tick};
use dunlin_quorum::{KeyTally, Target};

use super::{Caller, RequestId};
use crate::core::shares::Charge;

/// One batch in flight.
pub(super) struct BatchFlight {
    caller: Caller,
    pub(super) batch: Batch,
    is_write: bool,
    /// The id of all reads, or of the last write.
    op_id: OpId,
    plans: Vec<Plan>,
    keys: Vec<KeyFlight>,
    /// Number of keys without a result.
    open: usize,
    /// The calls by the slots of their ids, until they are answered.
    calls: Vec<Option<Call>>,
    stage: Stage,
    deadline: Tick,
    timer: Option<Tick>,
    /// Size of the keys, values and tallies.
    pub(super) bytes: usize,
    pub(super) charge: Option<Charge>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Writes wait until this node's disk has told whether later versions are stored.
    Checking { until: Tick },
    /// The replicas were asked. At `hedge_at`, reads ask the spare replicas, and writes stop
    /// waiting for keys that are serial somewhere.
    Asking { hedge_at: Option<Tick> },
    /// Reads have asked all replicas.
    Hedged,
}

/// What the keys with the same replicas and the same selection share.
struct Plan {
    list: PreferenceList,
    target: Target,
    /// The replicas to ask first. Of a read, only the first one sends the value.
    first: Vec<usize>,
    /// How long these replicas may take.
    timeout: Duration,
}

struct KeyFlight {
    partition: PartitionId,
    /// Index of its plan, unless it was skipped at admission.
    plan: Option<usize>,
    /// The lowest version that the session accepts.
    least: Stamp,
    tally: KeyTally,
    result: Option<BatchResult>,
}

/// A request that waits for its reply.
struct Call {
    node: NodeId,
    sent: Tick,
    /// The index of each key, and the number that the node has among the key's replicas.
    keys: Vec<(usize, usize)>,
}

impl BatchFlight {
    /// Returns the node that was asked with this request.
    pub(super) fn asked(&self, id: RequestId) -> Option<NodeId> {
        Some(self.calls.get(usize::from(id.slot()))?.as_ref()?.node)
    }

    /// The requests that wait for a reply from this node.
    pub(super) fn outstanding_at(
        &self,
        number: u64,
        node: NodeId,
    ) -> impl Iterator<Item = RequestId> {
        let ids = (0..self.calls.len()).map(move |slot| RequestId::new(number, slot as u16));
        ids.filter(move |id| self.asked(*id) == Some(node))
    }

    /// Leaves a key to a single operation, unless it has a result.
    fn give_up(&mut self, at: usize) {
        let key = &mut self.keys[at];
        if key.result.is_none() {
            let is_tried = self.is_write && key.tally.is_tried();
            key.result = Some(if is_tried {
                BatchResult::Tried
            } else {
                BatchResult::Skipped
            });
            self.open -= 1;
        }
    }

    /// How long the slowest replica may take.
    fn replica_timeout(&self) -> Duration {
        self.plans
            .iter()
            .map(|it| it.timeout)
            .max()
            .unwrap_or_default()
    }
}

impl KeyFlight {
    /// Returns the result of a read whose replicas agree, unless it needs a single operation.
    fn found(&mut self, op_id: OpId, level: Level) -> Option<BatchResult> {
        let (head, value) = self.tally.take_record()?;
        let is_expired = head.is_expired(op_id.wall());
        // A proposer may have to decide the expiry: see `Flight::decides_expiry`.
        let is_undecided = is_expired && (level == Level::Serial || !head.ballot.is_zero());
        (!is_undecided && head.version >= self.least).then(|| BatchResult::Read {
            version: head.version,
            expires_at: head.expires_at,
            value: value.filter(|_| !is_expired),
        })
    }
}
