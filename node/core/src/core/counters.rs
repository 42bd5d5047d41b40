//! [`Counters`]: what a node counts of its clients' requests.

use std::time::Duration;

use dunlin_protocol::message::{ClientRequest, ScanRequest};
use dunlin_protocol::{Action, Edit, Level, Mutation, Operation, Status, Task, Topology};
use dunlin_protocol::{Consistency, KeyspaceId};

/// The nodes poll their own records, such as tokens. That is not counted as traffic.
const SYSTEM_READ: &str = "get_system";

/// By what the requests of clients are told apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestKind {
    /// What is asked for: `get`, `put`, `delete`, `cas`, `incr`, `append`, `expire`, `hash`,
    /// `transact`, `outcome` or `scan`, or for chunks `get_chunk` or `put_chunk`.
    pub operation: &'static str,
    /// The consistency level.
    pub level: Level,
    /// The name of the level instead, if it is one that knows of regions.
    pub regional: Option<&'static str>,
}

impl RequestKind {
    /// Returns `None` for a request that concerns no keys.
    pub(crate) fn of(request: &ClientRequest, topology: &Topology) -> Option<Self> {
        match request {
            ClientRequest::Operate(operation) => Some(Self::of_operation(operation, topology)),
            ClientRequest::Batch(batch) => {
                let empty = Self {
                    operation: "get",
                    level: Level::Quorum,
                    regional: None,
                };
                let first = batch
                    .operation(0)
                    .map(|it| Self::of_operation(&it, topology));
                Some(first.unwrap_or(empty).at(batch.consistency))
            }
            ClientRequest::Scan(scan) => Some(Self::of_scan(scan, topology)),
            ClientRequest::OperateAt(operation, terms) => {
                Some(Self::of_operation(operation, topology).at(terms.consistency))
            }
            ClientRequest::ScanAt(scan, at) | ClientRequest::ScanToDelete(scan, at, _) => {
                Some(Self::of_scan(scan, topology).at(Some(*at)))
            }
            ClientRequest::ScanSorted(scan, at, _)
            | ClientRequest::ScanAttributes(scan, at, _)
            | ClientRequest::Count(scan, at) => Some(Self::of_scan(scan, topology).at(*at)),
            ClientRequest::ChangeRegions { .. }
            | ClientRequest::Topology { .. }
            | ClientRequest::Status
            | ClientRequest::RepairStatus
            | ClientRequest::Activity
            | ClientRequest::DiskSpace
            | ClientRequest::Settings
            | ClientRequest::ChangeSetting(..)
            | ClientRequest::AutoRemove
            | ClientRequest::SetAutoRemove(..)
            | ClientRequest::Pace(_)
            | ClientRequest::Hot(_)
            | ClientRequest::ReplicaScan(_)
            | ClientRequest::Abandoned(_)
            | ClientRequest::ChangeRegion(..)
            | ClientRequest::Feed(_)
            | ClientRequest::Follow(..)
            | ClientRequest::EditKeyspace(..)
            | ClientRequest::ConfigureKeyspace(..)
            | ClientRequest::Change { .. }
            | ClientRequest::Join(_)
            | ClientRequest::Upgrade(_)
            | ClientRequest::AcceptClock
            | ClientRequest::Overloaded
            | ClientRequest::Charge(..)
            | ClientRequest::Neighbors(_)
            | ClientRequest::LearnTopology(_)
            | ClientRequest::Recovery(_)
            | ClientRequest::Drain(_) => None,
        }
    }

    /// The same kind at another level.
    pub(crate) fn at(self, consistency: Option<Consistency>) -> Self {
        let Some(consistency) = consistency else {
            return self;
        };
        Self {
            level: consistency.level().unwrap_or(Level::One),
            regional: consistency.regional_name(),
            ..self
        }
    }

    fn of_scan(scan: &ScanRequest, topology: &Topology) -> Self {
        let keyspace = topology.keyspace(scan.keyspace);
        let default = keyspace.map_or(Level::Quorum, |keyspace| keyspace.read_level);
        Self {
            operation: "scan",
            regional: None,
            level: scan.level.unwrap_or(default),
        }
    }

    pub(crate) fn of_operation(operation: &Operation, topology: &Topology) -> Self {
        let is_chunk = operation.keyspace.is_chunks();
        let name = match &operation.action {
            Action::Read { .. } if is_chunk => "get_chunk",
            Action::Read { .. } if operation.keyspace == KeyspaceId::SYSTEM => SYSTEM_READ,
            Action::Read { .. } => "get",
            Action::Outcome => "outcome",
            Action::Write { .. } if is_chunk => "put_chunk",
            Action::Write {
                conditions,
                mutation,
            } => match mutation {
                Mutation::Edit { edit, .. } => match edit {
                    Edit::Increment { .. } => "incr",
                    Edit::Append { .. } => match Task::of(&operation.key, &operation.action) {
                        Task::Transact(..) | Task::Step(_) => "transact",
                        Task::Command => "hash",
                        _ => "append",
                    },
                    Edit::Keep => "expire",
                },
                _ if !conditions.is_empty() => "cas",
                Mutation::Delete => "delete",
                Mutation::Put { .. } | Mutation::PutChunked { .. } => "put",
            },
        };
        let keyspace = topology.keyspace(operation.keyspace);
        Self {
            operation: name,
            regional: None,
            level: keyspace.map_or(Level::Quorum, |keyspace| operation.level_in(keyspace)),
        }
    }
}

/// What a node counts of the requests of one kind.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RequestCounts {
    /// The number of answers with each status.
    pub statuses: Vec<(Status, u64)>,
    /// How long the node took to answer.
    pub durations: Durations,
    /// Round trips between the nodes. Scans are not counted.
    pub round_trips: u64,
}

/// What a node has counted since it was started.
#[derive(Clone, Debug, Default)]
pub struct Counters {
    /// The requests of clients, by their kind. There are few kinds.
    pub requests: Vec<(RequestKind, RequestCounts)>,
    /// Ballots of this node's proposers that a replica refused, because it had seen a higher one.
    pub refused_ballots: u64,
    /// Reads that needed no round of their own, because they shared that of another one.
    pub shared_reads: u64,
    /// Records that peers installed here because this replica had an older one or none.
    pub repairs: u64,
    /// Size of the keys and values that this replica got by copying partitions.
    pub copied_bytes: u64,
    /// Records that catch-up got from other replicas. This one may have had some of them.
    pub listed_keys: u64,
    /// Size of their keys and values.
    pub listed_bytes: u64,
    /// Keys with an abandoned pending proposal that this node had settled.
    pub settled_keys: u64,
    /// The number of tries of transactions that were aborted, and then repeated.
    pub transaction_aborts: u64,
    /// The number of claims whose recovery this node has begun.
    pub claim_recoveries: u64,
    /// Keys that this node has dropped from all their replicas.
    pub collected_keys: u64,
    /// Requests, replies and datagrams that it has received from peers.
    pub peer_messages: u64,
    /// Requests that it has received from clients. A batch counts once.
    pub client_requests: u64,
}

impl Counters {
    /// Counts an answer to a client.
    pub(crate) fn answered(&mut self, kind: RequestKind, status: Status, after: Duration) {
        self.add(kind, status, after, 1);
    }

    /// Counts keys of a batch, each as an operation of one round trip.
    pub(crate) fn batched(
        &mut self,
        kind: RequestKind,
        status: Status,
        after: Duration,
        keys: u32,
    ) {
        self.add(kind, status, after, keys);
        self.travelled(kind, keys);
    }

    fn add(&mut self, kind: RequestKind, status: Status, after: Duration, times: u32) {
        if kind.operation == SYSTEM_READ {
            return;
        }
        let counts = self.of(kind);
        match counts.statuses.iter_mut().find(|(seen, _)| *seen == status) {
            Some((_, count)) => *count += u64::from(times),
            None => counts.statuses.push((status, times.into())),
        }
        counts.durations.add(after, times);
    }

    /// Counts the round trips of an operation.
    pub(crate) fn travelled(&mut self, kind: RequestKind, round_trips: u32) {
        if kind.operation != SYSTEM_READ {
            self.of(kind).round_trips += u64::from(round_trips);
        }
    }

    fn of(&mut self, kind: RequestKind) -> &mut RequestCounts {
        let found = self.requests.iter().position(|(seen, _)| *seen == kind);
        let at = found.unwrap_or_else(|| {
            self.requests.push((kind, RequestCounts::default()));
            self.requests.len() - 1
        });
        &mut self.requests[at].1
    }
}

/// The distribution of durations.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Durations {
    /// The number of durations up to each bound, and above the one before. The last number is for
    /// those above all bounds.
    pub buckets: [u64; Self::BOUNDS.len() + 1],
    /// The sum of all durations.
    pub sum: Duration,
}

impl Durations {
    /// The upper bounds of the buckets.
    pub const BOUNDS: [Duration; 22] = [
        Duration::from_micros(100),
        Duration::from_micros(250),
        Duration::from_micros(500),
        Duration::from_millis(1),
        Duration::from_micros(2_500),
        Duration::from_millis(5),
        Duration::from_millis(10),
        Duration::from_millis(25),
        Duration::from_millis(50),
        Duration::from_millis(100),
        Duration::from_millis(150),
        Duration::from_millis(200),
        Duration::from_millis(250),
        Duration::from_millis(300),
        Duration::from_millis(400),
        Duration::from_millis(500),
        Duration::from_millis(750),
        Duration::from_secs(1),
        Duration::from_millis(1_500),
        Duration::from_millis(2_500),
        Duration::from_secs(5),
        Duration::from_secs(10),
    ];

    fn add(&mut self, duration: Duration, times: u32) {
        self.buckets[Self::BOUNDS.partition_point(|bound| *bound < duration)] += u64::from(times);
        self.sum += duration * times;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_counted_by_kind_and_status() {
        let kind = |operation| RequestKind {
            regional: None,
            operation,
            level: Level::Quorum,
        };
        let mut counters = Counters::default();
        for (operation, status, micros) in [
            ("get", Status::Ok, 100),
            ("put", Status::Ok, 101),
            ("get", Status::NotFound, 0),
            ("get", Status::Ok, 10_000_001),
        ] {
            let after = Duration::from_micros(micros);
            counters.answered(kind(operation), status, after);
        }
        counters.travelled(kind("put"), 2);
        let [(_, gets), (_, puts)] = &counters.requests[..] else {
            panic!("{:?}", counters.requests);
        };
        assert_eq!(gets.statuses, [(Status::Ok, 2), (Status::NotFound, 1)]);
        let buckets = &gets.durations.buckets;
        assert_eq!((buckets[0], buckets[22], buckets.iter().sum()), (2, 1, 3));
        assert_eq!(gets.durations.sum, Duration::from_micros(10_000_101));
        assert_eq!((puts.durations.buckets[1], puts.round_trips), (1, 2));
    }
}
