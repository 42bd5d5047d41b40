//! All names that `dunlin-sim` exports, and the shapes of the types that are new or have grown.

use std::time::Duration;

use dunlin_sim::history::{Add, Moment, Pending, Read, Recorded, Session, Swap, Value, Write};
use dunlin_sim::invariants::{
    AtMostOnce, Checked, Convergence, Invariant, LevelsHold, Linearizable, MonotonicReads,
    MonotonicWrites, NoLostWrite, ReadYourWrites, Violation, WritesFollowReads,
};
use dunlin_sim::timeline::{Fate, Note, Operation, Trouble};
use dunlin_sim::{
    Cluster, Error, Failure, Fault, Faults, Group, History, Kind, Local, LocalError, Net, Noise,
    Result, Site, Timeline,
};

const _: fn(&Kind) -> bool = |it| matches!(it, Kind::CutOffRegion { region: _, .. });
const _: fn(&Kind) -> bool = |it| matches!(it, Kind::CutLink { regions: _, .. });
const _: fn(&Kind) -> bool = |it| matches!(it, Kind::CrashRegion { region: _, .. });
variants! { Kind {
    Partition { one: Vec<Site> }, OneWay { from: Vec<Site> }, Noise { noise: Noise },
    SlowNetwork { site: Option<Site>, by: Duration },
    BadLinks { node: usize, others: Vec<Site>, loss: f64, by: Duration }, Crash { node: usize },
    CrashAfter { mark: _ }, Pause { node: usize }, Clock { node: usize, millis: i64 },
    Drift { node: usize, millionths: i64 }, SlowDisk { node: usize, by: Duration },
    FailingDisk { node: usize }, FullDisk { node: usize }, Rot { node: usize }
} .. _ }
