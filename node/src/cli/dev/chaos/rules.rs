//! What the supervisor and a node tell each other, as lines of JSON. Both run the same binary.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Seek, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_protocol::SplitMix;
use serde::{Deserialize, Serialize};

use super::fault::Fault;
use super::order::Kind;

/// All faults that are in force, for one node.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Rules {
    /// Grows with each change.
    pub(super) revision: u64,
    pub(super) node: u64,
    pub(super) addresses: BTreeMap<u64, SocketAddr>,
    pub(super) faults: BTreeMap<u64, Fault>,
    /// The folder in which all nodes count the hits of faults.
    pub(super) counters: PathBuf,
    /// Chooses the requests that a fault with a `rate` hits.
    pub(super) seed: u64,
    pub(super) is_recorded: bool,
    /// Whether some writes end in doubt, and some are refused.
    pub(super) fails_calls: bool,
}

impl Rules {
    /// Returns the file whose length counts an event of a fault.
    pub(super) fn counter(&self, event: &str, fault: u64) -> PathBuf {
        self.counters.join(format!("{event}-{fault}"))
    }

    /// Counts an event at all nodes together, and returns its number. Appends are atomic.
    pub(super) fn count(&self, event: &str, fault: u64) -> u64 {
        let count = || {
            let path = self.counter(event, fault);
            let mut file = File::options().create(true).append(true).open(path)?;
            file.write_all(b".")?;
            file.stream_position()
        };
        count().unwrap_or_else(|error| {
            tracing::warn!(%error, fault, "cannot count a request");
            u64::MAX
        })
    }

    /// Returns a random number for a fault's next request. It follows from the requests' order, so
    /// a sequential test meets the same faults when its seed is repeated.
    pub(super) fn draw(&self, fault: u64) -> u64 {
        let of_fault = SplitMix::new(SplitMix::new(self.seed).draw() ^ fault).draw();
        SplitMix::new(of_fault ^ self.count("requests", fault)).draw()
    }

    /// Returns the newest fault of a kind at a node. It replaces older ones while it lasts.
    pub(super) fn at(&self, node: u64, kind: Kind) -> Option<&Fault> {
        (self.faults.values()).rfind(|it| it.kind == kind && it.nodes.contains(&node))
    }

    /// Returns the delay that such a fault adds at this node.
    pub(super) fn delay(&self, kind: Kind) -> Duration {
        self.at(self.node, kind).map_or(Duration::ZERO, |it| it.by)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Notice {
    /// The rules of this revision are in force.
    Applied(u64),
    Request(Request),
}

/// A request that a node has handled. Times count from 1970, without any skew.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) began: Duration,
    pub(super) ended: Duration,
    /// The keyspace's id, which tells apart keyspaces that have had the same name.
    pub(super) keyspace: String,
    pub(super) key: String,
    pub(super) asked: String,
    pub(super) answered: String,
    pub(super) result: Ending,
    /// The id of a write that `--fail-calls` has failed.
    pub(super) failed_id: Option<String>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub(super) enum Ending {
    /// It has returned this version. Versions sort as text.
    Read(String),
    Written(String),
    Done,
    #[default]
    Refused,
    Unknown,
    LostReply,
    Cut,
}
