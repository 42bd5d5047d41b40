//! The messages between nodes, and between clients and nodes.
//!
//! A connection begins with a [`Hello`] and a [`Welcome`], which agree on a protocol version.
//! Requests and replies follow, one in each [frame](crate::frame). A reply has the request id of
//! its request, and a bundle carries several calls. [`codec`](crate::codec) encodes these types.
//!
//! A body has no field names, so an older reader fails on any addition. A later version therefore
//! adds an opcode, with its [version](Opcode::since), and sends new kinds of replies only to such
//! requests. Replies keep their two opcodes. A node refuses a request whose opcode the connection's
//! version lacks, and continues with the next one.

mod activity;
pub(crate) mod answer;
mod auto_remove;
mod batch;
mod block;
mod bundle;
mod client;
mod commits;
mod feed;
mod gather;
mod hello;
mod hot;
mod joining;
mod origin;
mod peer;
mod recovery;
mod region;
mod repair;
mod settings;
mod upgrade;

pub use activity::{Activity, DiskSpace, RequestActivity, Timings};
pub use auto_remove::{AutoRemoveState, AutoRemoveStatus, OutageReport};
pub use batch::{
    Batch, BatchAction, BatchCall, BatchReply, BatchResult, BatchValue, KeyCall, KeyHead,
    KeyReplies, KeyReply, KeyRequest,
};
pub use block::{AskBlocks, Block, BlockEntry, Blocks, Ingested};
pub use bundle::{Bundled, MAX_BUNDLED, Vote};
pub use client::{
    ClientReply, ClientRequest, EntryView, Health, NodeSummary, ReplyBody, ScanCursor, ScanPage,
    ScanRequest,
};
pub(crate) use commits::Commit;
pub use commits::Commits;
pub use feed::{AskFeed, FeedPage, FeedReply, Since, Witness};
pub use gather::{Counted, Direction, Gather, GatherTask, Gathered, Share, Tally};
pub use hello::{Hello, Life, Welcome};
pub use hot::{AskHot, HotReport, KeyName, Usage};
pub use joining::{Admission, Joining};
pub use origin::Origin;
pub use peer::{
    PageDigest, PageEntry, PageHasher, Partitions, PeerReply, PeerReplyBody, PeerRequest,
    RegisterCall, Relay, ReplicaPage, ReplicaScan,
};
pub use recovery::RecoveryStatus;
pub use region::RegionChange;
pub use repair::{
    AskChanges, AskRoots, AskSurvey, Changes, Cut, KeyspaceRepair, Load, Notice, RepairReply,
    RepairRequest, RepairStatus, Roots, Unit,
};
pub use settings::{NodeSettings, SettingChange};
pub use upgrade::{Upgrade, Versions};

pub use crate::version::Version;

/// The kind of message in a frame. The numbers are part of the wire format and are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
#[allow(missing_docs)]
pub enum Opcode {
    Hello = 0x01,
    Welcome = 0x02,
    /// The [trace](crate::TraceParent) of the next request on its stream. It gets no reply.
    Trace = 0x1e,
    PeerRegister = 0x10,
    PeerScan = 0x11,
    PeerTopology = 0x12,
    PeerPing = 0x13,
    PeerFound = 0x14,
    PeerOperate = 0x15,
    PeerChange = 0x16,
    PeerFindEmpty = 0x17,
    PeerRepair = 0x18,
    PeerOperateAt = 0x19,
    PeerRelay = 0x1a,
    PeerGather = 0x1b,
    PeerBatch = 0x1c,
    PeerReply = 0x1f,
    PeerCommits = 0x24,
    PeerOutage = 0x25,
    PeerNotice = 0x26,
    PeerTime = 0x27,
    PeerSettle = 0x28,
    PeerRunning = 0x29,
    PeerDeleting = 0x2a,
    PeerContended = 0x2b,
    PeerBulk = 0x2c,
    PeerDrops = 0x2d,
    PeerCalls = 0x2e,
    ClientOperate = 0x40,
    ClientScan = 0x41,
    ClientTopology = 0x42,
    ClientStatus = 0x43,
    ClientChange = 0x44,
    ClientJoin = 0x45,
    ClientDrain = 0x46,
    ClientUpgrade = 0x47,
    ClientRepair = 0x48,
    ClientReplicaScan = 0x49,
    ClientOperateAt = 0x4a,
    ClientScanAt = 0x4b,
    ClientChangeRegions = 0x4c,
    ClientFeed = 0x4d,
    ClientEditKeyspace = 0x4e,
    ClientReply = 0x4f,
    ClientScanSorted = 0x50,
    ClientCount = 0x51,
    ClientHot = 0x52,
    ClientBatch = 0x53,
    ClientPace = 0x54,
    ClientScanAttributes = 0x55,
    ClientAcceptClock = 0x56,
    ClientLearnTopology = 0x57,
    ClientFollow = 0x58,
    ClientAutoRemove = 0x59,
    ClientSetAutoRemove = 0x5a,
    ClientRecovery = 0x5b,
    ClientActivity = 0x5c,
    ClientDiskSpace = 0x5d,
    ClientConfigureKeyspace = 0x5e,
    ClientOverloaded = 0x5f,
    ClientCharge = 0x60,
    ClientNeighbors = 0x61,
    ClientChangeRegion = 0x64,
    ClientAbandoned = 0x65,
    ClientSettings = 0x66,
    ClientChangeSetting = 0x67,
    ClientBatchWithIds = 0x68,
    ClientScanToDelete = 0x69,
}

impl Opcode {
    const ALL: [Self; 68] = [
        Self::Hello,
        Self::Welcome,
        Self::Trace,
        Self::PeerRegister,
        Self::PeerCommits,
        Self::PeerBulk,
        Self::PeerScan,
        Self::PeerTopology,
        Self::PeerPing,
        Self::PeerFound,
        Self::PeerOperate,
        Self::PeerChange,
        Self::PeerFindEmpty,
        Self::PeerRepair,
        Self::PeerOperateAt,
        Self::PeerRelay,
        Self::PeerGather,
        Self::PeerReply,
        Self::ClientOperate,
        Self::ClientScan,
        Self::ClientTopology,
        Self::ClientStatus,
        Self::ClientChange,
        Self::ClientJoin,
        Self::ClientDrain,
        Self::ClientAcceptClock,
        Self::ClientLearnTopology,
        Self::ClientUpgrade,
        Self::ClientRepair,
        Self::ClientActivity,
        Self::ClientDiskSpace,
        Self::ClientSettings,
        Self::ClientChangeSetting,
        Self::ClientPace,
        Self::ClientScanAttributes,
        Self::ClientConfigureKeyspace,
        Self::ClientReplicaScan,
        Self::ClientOperateAt,
        Self::ClientScanAt,
        Self::ClientChangeRegions,
        Self::ClientFeed,
        Self::ClientFollow,
        Self::ClientEditKeyspace,
        Self::ClientReply,
        Self::ClientScanSorted,
        Self::ClientCount,
        Self::ClientHot,
        Self::ClientBatch,
        Self::ClientBatchWithIds,
        Self::ClientScanToDelete,
        Self::PeerBatch,
        Self::PeerOutage,
        Self::ClientAutoRemove,
        Self::ClientSetAutoRemove,
        Self::ClientRecovery,
        Self::ClientOverloaded,
        Self::ClientCharge,
        Self::ClientNeighbors,
        Self::ClientChangeRegion,
        Self::ClientAbandoned,
        Self::PeerNotice,
        Self::PeerTime,
        Self::PeerSettle,
        Self::PeerRunning,
        Self::PeerDeleting,
        Self::PeerContended,
        Self::PeerDrops,
        Self::PeerCalls,
    ];

    /// The first version that has this kind of message.
    pub fn since(self) -> Version {
        match self {
            Self::Hello
            | Self::Welcome
            | Self::PeerRegister
            | Self::PeerScan
            | Self::PeerTopology
            | Self::PeerPing
            | Self::PeerFound
            | Self::PeerOperate
            | Self::PeerChange
            | Self::PeerFindEmpty
            | Self::PeerReply
            | Self::ClientOperate
            | Self::ClientScan
            | Self::ClientTopology
            | Self::ClientStatus
            | Self::ClientChange
            | Self::ClientJoin
            | Self::ClientDrain
            | Self::ClientReply => Version(1),
            Self::PeerRepair
            | Self::ClientUpgrade
            | Self::ClientRepair
            | Self::ClientActivity
            | Self::ClientHot
            | Self::PeerOperateAt
            | Self::PeerRelay
            | Self::Trace
            | Self::ClientOperateAt
            | Self::ClientScanAt
            | Self::PeerGather
            | Self::ClientScanSorted
            | Self::ClientCount
            | Self::ClientChangeRegions
            | Self::ClientFeed
            | Self::ClientEditKeyspace
            | Self::ClientReplicaScan => Version(2),
            Self::ClientAcceptClock => Version::ACCEPT_CLOCK,
            Self::ClientLearnTopology => Version::LEARN_TOPOLOGY,
            Self::PeerTime | Self::ClientBatchWithIds | Self::ClientScanToDelete => {
                Version::PLAIN_WRITES
            }
            Self::PeerSettle => Version::FAR_WORK,
            Self::PeerRunning | Self::PeerDeleting | Self::PeerContended | Self::PeerDrops => {
                Version::BOOKKEEPING
            }
            Self::PeerCalls => Version::BUNDLES,
            Self::PeerBulk => Version::BLOCKS,
            Self::PeerCommits => Version::FAST_ROUND,
            Self::ClientBatch | Self::PeerBatch => Version::BATCHES,
            Self::ClientDiskSpace => Version::DISK_SPACE,
            Self::ClientSettings | Self::ClientChangeSetting => Version::SETTINGS,
            Self::ClientPace => Version::SCHEDULER,
            Self::ClientScanAttributes => Version::S3,
            Self::ClientConfigureKeyspace => Version::DEFAULT_LEVELS,
            Self::ClientFollow => Version::WITNESSES,
            Self::ClientChangeRegion | Self::ClientAbandoned => Version::FAILOVER,
            Self::ClientRecovery => Version::RECOVERY,
            Self::ClientOverloaded
            | Self::ClientCharge
            | Self::ClientNeighbors
            | Self::PeerNotice => Version::OVERLOAD,
            Self::PeerOutage | Self::ClientAutoRemove | Self::ClientSetAutoRemove => {
                Version::AUTO_REMOVE
            }
        }
    }

    /// Returns the opcode with this number, if this version knows it.
    pub fn from_number(number: u8) -> Option<Self> {
        const BY_NUMBER: &[Option<Opcode>; 256] = &{
            let (mut table, mut at) = ([None; 256], 0);
            while at < Opcode::ALL.len() {
                table[Opcode::ALL[at] as usize] = Some(Opcode::ALL[at]);
                at += 1;
            }
            table
        };
        BY_NUMBER[usize::from(number)]
    }
}
