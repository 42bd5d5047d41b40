//! `Fault`: one thing that goes wrong, and when.

use std::time::Duration;

use dunlin_protocol::Mark;

use crate::site::Site;

/// What happens to single packets, with the probability of each.
#[derive(Clone, Copy, PartialEq, Default, Debug)]
pub struct Noise {
    /// The packet is lost.
    pub loss: f64,
    /// The packet arrives twice.
    pub twice: f64,
    /// A bit of the packet flips.
    pub damage: f64,
    /// The packet is late, so that others overtake it.
    pub late: f64,
}

/// What goes wrong.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub enum Kind {
    /// These sites and all others cannot reach each other.
    Partition {
        /// One side.
        one: Vec<Site>,
    },
    /// Packets from these sites do not reach the others. Packets to them arrive.
    OneWay {
        /// The sites that nobody hears.
        from: Vec<Site>,
    },
    /// Single packets are lost, doubled, damaged or late.
    Noise {
        /// How often.
        noise: Noise,
    },
    /// Packets take longer.
    SlowNetwork {
        /// The site whose packets are concerned, from it and to it. `None` means all packets.
        site: Option<Site>,
        /// By how long, on average.
        by: Duration,
    },
    /// The links between a node and some other sites lose or delay packets, in both directions.
    BadLinks {
        /// Number of the node.
        node: usize,
        /// The other ends of the links.
        others: Vec<Site>,
        /// The probability that a packet is lost. 1 cuts the links.
        loss: f64,
        /// How much longer packets take, on average.
        by: Duration,
    },
    /// A node crashes, and starts again when the fault ends. Mostly its machine loses power, and
    /// with it what was not synced to the disk. Sometimes only the process is killed.
    Crash {
        /// Number of the node.
        node: usize,
    },
    /// The next node that takes a path through the code crashes right after it. It starts again
    /// when the fault ends.
    CrashAfter {
        /// The path.
        mark: Mark,
    },
    /// A node's process does nothing, and then resumes as if no time had passed.
    Pause {
        /// Number of the node.
        node: usize,
    },
    /// A node's clock is set to a wrong time, and back when the fault ends.
    Clock {
        /// Number of the node.
        node: usize,
        /// How many milliseconds it is ahead. Negative if it is behind.
        millis: i64,
    },
    /// A node's clock runs too fast or too slow, and is set right when the fault ends.
    Drift {
        /// Number of the node.
        node: usize,
        /// How many millionths of the time it gains. Negative if it loses.
        millionths: i64,
    },
    /// A node's disk takes longer for everything.
    SlowDisk {
        /// Number of the node.
        node: usize,
        /// By how long.
        by: Duration,
    },
    /// The next sync of a node's disk fails. The node then takes no writes until it is restarted,
    /// which happens soon afterwards.
    FailingDisk {
        /// Number of the node.
        node: usize,
    },
    /// A node's disk is full.
    FullDisk {
        /// Number of the node.
        node: usize,
    },
    /// A bit flips in a file at rest on a node's disk. Nothing happens before the node has written
    /// such a file, which takes about a mebibyte of keys and small values.
    Rot {
        /// Number of the node.
        node: usize,
    },
    /// No packet leaves or enters a region. Its nodes and clients still reach each other.
    #[non_exhaustive]
    CutOffRegion {
        /// Name of the region.
        region: String,
    },
    /// No packet passes between two regions. Both still reach the others.
    #[non_exhaustive]
    CutLink {
        /// Names of the regions.
        regions: [String; 2],
    },
    /// All nodes of a region crash, and start again when the fault ends.
    #[non_exhaustive]
    CrashRegion {
        /// Name of the region.
        region: String,
    },
    /// Every read from a node's disk goes wrong. The files stay intact.
    #[non_exhaustive]
    BadReads {
        /// Number of the node.
        node: usize,
        /// Whether reads return wrong bytes. Otherwise they fail with EIO.
        is_garbled: bool,
    },
    /// Reads from a node's disk return too few bytes, or 0 before the end of the file.
    #[non_exhaustive]
    ShortReads {
        /// Number of the node.
        node: usize,
    },
    /// A node's VM is paused: its process and both its clocks stand still. Three seconds after the
    /// end, its wall clock is stepped to the right time.
    #[non_exhaustive]
    Frozen {
        /// Number of the node.
        node: usize,
    },
    /// A node restarts on an empty disk, as after a failed mount, and at the end on its own volume.
    #[non_exhaustive]
    EmptyVolume {
        /// Number of the node.
        node: usize,
    },
}

impl Kind {
    /// Returns the regions that the fault names.
    pub(crate) fn regions(&self) -> &[String] {
        match self {
            Self::CutOffRegion { region } | Self::CrashRegion { region } => {
                std::slice::from_ref(region)
            }
            Self::CutLink { regions } => regions,
            _ => &[],
        }
    }

    /// Returns the nodes and clients that the fault names. Empty if it concerns all of them, or
    /// whole regions.
    pub(crate) fn sites(&self) -> Vec<Site> {
        match self {
            Self::Partition { one } | Self::OneWay { from: one } => one.clone(),
            Self::SlowNetwork { site, .. } => site.iter().copied().collect(),
            Self::BadLinks { node, others, .. } => [&[Site::Node(*node)], &others[..]].concat(),
            Self::Noise { .. }
            | Self::CrashAfter { .. }
            | Self::CutOffRegion { .. }
            | Self::CutLink { .. }
            | Self::CrashRegion { .. } => Vec::new(),
            Self::Crash { node }
            | Self::Pause { node }
            | Self::Clock { node, .. }
            | Self::Drift { node, .. }
            | Self::SlowDisk { node, .. }
            | Self::FailingDisk { node }
            | Self::FullDisk { node }
            | Self::BadReads { node, .. }
            | Self::ShortReads { node }
            | Self::Frozen { node }
            | Self::EmptyVolume { node }
            | Self::Rot { node } => vec![Site::Node(*node)],
        }
    }

    /// Lets the fault hit other nodes than it names.
    pub(crate) fn renumber(&mut self, other: impl Fn(usize) -> usize) {
        let sites = match self {
            Self::Partition { one } | Self::OneWay { from: one } => one.as_mut_slice(),
            Self::SlowNetwork { site, .. } => site.as_mut_slice(),
            Self::BadLinks { node, others, .. } => {
                *node = other(*node);
                others.as_mut_slice()
            }
            Self::Noise { .. }
            | Self::CrashAfter { .. }
            | Self::CutOffRegion { .. }
            | Self::CutLink { .. }
            | Self::CrashRegion { .. } => return,
            Self::Crash { node }
            | Self::Pause { node }
            | Self::Clock { node, .. }
            | Self::Drift { node, .. }
            | Self::SlowDisk { node, .. }
            | Self::FailingDisk { node }
            | Self::FullDisk { node }
            | Self::BadReads { node, .. }
            | Self::ShortReads { node }
            | Self::Frozen { node }
            | Self::EmptyVolume { node }
            | Self::Rot { node } => return *node = other(*node),
        };
        for site in sites {
            if let Site::Node(node) = site {
                *node = other(*node);
            }
        }
    }
}

/// One thing that goes wrong, with its start and end.
#[derive(Clone, PartialEq, Debug)]
pub struct Fault {
    /// What goes wrong.
    pub kind: Kind,
    /// Start, counted from the start of the test.
    pub begins: Duration,
    /// End, counted from the start of the test.
    pub ends: Duration,
}

/// How long a fault lasts if nobody says it.
const USUAL: Duration = Duration::from_secs(1);

impl Fault {
    /// Returns a fault that begins at once and lasts for a second.
    pub fn new(kind: Kind) -> Self {
        Self {
            kind,
            begins: Duration::ZERO,
            ends: USUAL,
        }
    }

    /// Lets the fault begin at this time after the start of the test.
    #[must_use]
    pub fn at(mut self, time: Duration) -> Self {
        let length = self.ends.saturating_sub(self.begins);
        (self.begins, self.ends) = (time, time.saturating_add(length));
        self
    }

    /// Lets the fault last this long.
    #[must_use]
    pub fn lasting(mut self, length: Duration) -> Self {
        self.ends = self.begins.saturating_add(length);
        self
    }

    /// A node crashes, loses what was not synced, and starts again at the end.
    pub fn crash(node: usize) -> Self {
        Self::new(Kind::Crash { node })
    }

    /// The next node that proposes the outcome of serial operations crashes right after it, and
    /// starts again at the end.
    pub fn crash_of_proposer() -> Self {
        let mark = Mark::Proposes;
        Self::new(Kind::CrashAfter { mark })
    }

    /// A node's process stops for a while, as in a long garbage collection or a live migration.
    pub fn pause(node: usize) -> Self {
        Self::new(Kind::Pause { node })
    }

    /// These nodes cannot reach the other nodes, nor the clients, and the other way round.
    pub fn partition(nodes: impl IntoIterator<Item = usize>) -> Self {
        let one = nodes.into_iter().map(Site::Node).collect();
        Self::new(Kind::Partition { one })
    }

    /// Nobody hears these nodes, but they hear everybody.
    pub fn one_way(nodes: impl IntoIterator<Item = usize>) -> Self {
        let from = nodes.into_iter().map(Site::Node).collect();
        Self::new(Kind::OneWay { from })
    }

    /// The nodes and clients of a region reach only each other.
    pub fn cut_off(region: &str) -> Self {
        let region = region.to_owned();
        Self::new(Kind::CutOffRegion { region })
    }

    /// No packet passes between two regions. Both still reach the others.
    pub fn cut_link(one: &str, other: &str) -> Self {
        let regions = [one, other].map(str::to_owned);
        Self::new(Kind::CutLink { regions })
    }

    /// All nodes of a region crash, and start again at the end. Its clients continue.
    pub fn crash_region(region: &str) -> Self {
        let region = region.to_owned();
        Self::new(Kind::CrashRegion { region })
    }

    /// Single packets are lost, doubled, damaged or overtaken.
    pub fn noise(noise: Noise) -> Self {
        Self::new(Kind::Noise { noise })
    }

    /// All packets take longer.
    pub fn slow_network(by: Duration) -> Self {
        Self::new(Kind::SlowNetwork { site: None, by })
    }

    /// A node's disk takes longer for everything.
    pub fn slow_disk(node: usize, by: Duration) -> Self {
        Self::new(Kind::SlowDisk { node, by })
    }

    /// A node's disk completes nothing until the fault ends.
    pub(crate) fn hung_disk(node: usize) -> Self {
        Self::slow_disk(node, Duration::MAX)
    }

    /// A node's disk fails to sync once.
    pub fn failing_disk(node: usize) -> Self {
        Self::new(Kind::FailingDisk { node })
    }

    /// A node's disk is full.
    pub fn full_disk(node: usize) -> Self {
        Self::new(Kind::FullDisk { node })
    }

    /// Every read from a node's disk fails with EIO.
    pub fn failing_reads(node: usize) -> Self {
        let is_garbled = false;
        Self::new(Kind::BadReads { node, is_garbled })
    }

    /// Every read from a node's disk returns wrong bytes. The files stay intact.
    pub fn garbled_reads(node: usize) -> Self {
        let is_garbled = true;
        Self::new(Kind::BadReads { node, is_garbled })
    }

    /// Reads from a node's disk return too few bytes, or 0 before the end of the file.
    pub fn short_reads(node: usize) -> Self {
        Self::new(Kind::ShortReads { node })
    }

    /// A node's VM is paused: its process and both its clocks stand still. Three seconds after the
    /// end, its wall clock is stepped to the right time.
    pub fn frozen(node: usize) -> Self {
        Self::new(Kind::Frozen { node })
    }

    /// A node restarts on an empty disk, as after a failed mount, and at the end on its own volume.
    pub fn empty_volume(node: usize) -> Self {
        Self::new(Kind::EmptyVolume { node })
    }

    /// A bit flips on a node's disk.
    pub fn rot(node: usize) -> Self {
        Self::new(Kind::Rot { node })
    }

    /// A node's clock is this many milliseconds ahead, or behind if negative.
    pub fn clock(node: usize, millis: i64) -> Self {
        Self::new(Kind::Clock { node, millis })
    }

    /// A node's clock gains this many millionths of the time, or loses them if negative.
    pub fn drift(node: usize, millionths: i64) -> Self {
        Self::new(Kind::Drift { node, millionths })
    }
}
