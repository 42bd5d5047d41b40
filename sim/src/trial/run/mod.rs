//! What is known of a run when it is over. The [verdict](super::verdict) judges it.

pub(crate) mod claim;
pub(crate) mod finished;
pub(crate) mod scanned;

use std::time::Duration;

use dunlin_protocol::{Key, Mark, NodeId, PartitionId, Tick};

use self::claim::Claim;
use self::finished::Finished;
use self::scanned::Scanned;
use super::scenario::Scenario;
use super::tenant::Tenancy;
use crate::faults::Fault;
use crate::machine::maintenance::Maintenance;
use crate::machine::replicas::Holding;
use crate::network::traffic::Traffic;
use crate::trace::Trace;

/// The record of one run.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) scenario: Scenario,
    pub(crate) keys: Vec<Key>,
    /// The partition of each key.
    pub(crate) partitions: Vec<PartitionId>,
    pub(crate) finished: Vec<Finished>,
    pub(crate) scanned: Vec<Scanned>,
    pub(crate) tenancy: Tenancy,
    /// The times at which a node lost power.
    pub(crate) power_losses: Vec<Tick>,
    /// The rare paths that the nodes and clients took.
    pub(crate) marks: Vec<Mark>,
    /// The largest error of the nodes' clocks while no fault had set them.
    pub(crate) clock_error: Duration,
    /// Operations that never came to an end.
    pub(crate) unfinished: usize,
    /// The faults, each with the number of messages and operations that it hit.
    pub(crate) faults: Vec<(Fault, u64)>,
    pub(crate) traffic: Traffic,
    /// Records that repair installed on replicas.
    pub(crate) installs: u64,
    /// Reads that went to the disk while the node did other work.
    pub(crate) cold_reads: u64,
    /// For each key, what each of its replicas held at the end.
    pub(crate) replicas: Vec<Vec<(NodeId, Holding)>>,
    /// What the watermarks claimed during the run, and of all keys at its end.
    pub(crate) claims: Vec<Claim>,
    pub(crate) last_claims: Vec<Claim>,
    /// What all engines together did in the background.
    pub(crate) maintenance: Maintenance,
    /// Events that should never happen to a node.
    pub(crate) mishaps: Vec<String>,
    pub(crate) trace: Trace,
}
