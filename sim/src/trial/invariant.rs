//! `Invariant`: the promises that the trial checks.

/// A promise. The message of a violation begins with the promise that was broken.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Invariant {
    /// Nothing that was deleted, has expired or was replaced comes back.
    StaysDeleted,
    /// Replicas become equal without any read.
    BecomeEqual,
    /// A replica holds every write that was acknowledged before its watermark, or something newer.
    TrueWatermarks,
    /// The bytes of tombstones, stubs and old promises return to zero.
    BytesReturn,
    /// Once the faults have ended, every member becomes ready without an operator.
    Recovers,
    /// R1, for writes at `each-quorum`.
    EveryRegionSees,
    /// R1, for writes at `local-quorum`.
    OwnRegionSees,
    /// R2, and the same for writes at a quorum.
    WritesLast,
    /// R3.
    AgeIsBounded,
    /// R4 and R5.
    SessionsHold,
    /// C1 to C3.
    Linearizable,
    /// C4.
    LaterWins,
    /// A healthy cluster serves every request.
    Succeeds,
    /// An outcome query agrees with the first answer.
    OutcomesHold,
    /// A value lives as long as its TTL says.
    ExpiresOnTime,
    /// If `status` and `verify` find nothing, every replica has every record and chunk.
    AllIsWell,
    /// Watches and backups have what they vouch for, and end with the last state.
    ReadersFollow,
    /// A lock has one holder, and its tokens rise.
    LocksExclude,
    /// An S3 object has one creator, and is whole.
    #[cfg(feature = "s3")]
    ObjectsAreAtomic,
    /// A name means its keyspace until a drop or a rename, and never after it.
    NamesHold,
    /// The quorums before and after a change intersect.
    QuorumsMeet,
    /// Running nodes ignore a step of their clocks.
    TimeHolds,
    /// Auto-remove takes only a node that alone was down for long enough, and can be spared.
    RemovalsAreJustified,
    /// It does take such a node.
    DeadNodesGo,
    /// A write that was refused never takes effect.
    RefusalsHold,
    /// `recover` gives up nothing while members that it lacks can reach it, and one run is enough.
    RecoverIsRight,
    /// A node whose disk hangs counts as absent, vouches for nothing, and can be replaced.
    SicknessCounts,
    /// Two seconds after an overload, requests succeed.
    OverloadEnds,
    /// What only an old home has acknowledged is exported, and never returns.
    OldHomeStaysOut,
    /// No topology is too large for the removal of a node.
    RemovalsFit,
    /// What a restored region had survives the loss of all other regions.
    LastCopyStays,
    /// Applying lost writes undoes no later write, and splits no transaction.
    LostWritesAreSafe,
    /// Transactions and serial operations on their keys are strictly serializable.
    Serializable,
    /// A field changes only by a put or removal of that field.
    FieldsMerge,
}

impl Invariant {
    fn headline(self) -> &'static str {
        match self {
            Self::StaysDeleted => "what was deleted has come back",
            Self::BecomeEqual => "replicas do not become equal without a read",
            Self::TrueWatermarks => "a watermark lies",
            Self::BytesReturn => "the bytes of tombstones do not return to zero",
            Self::Recovers => "a transient fault has a lasting effect",
            Self::EveryRegionSees => "a region misses a write at each-quorum (R1)",
            Self::OwnRegionSees => "a region misses its own write at local-quorum (R1)",
            Self::WritesLast => "an acknowledged write is lost (R2)",
            Self::AgeIsBounded => "a bounded read is too old (R3)",
            Self::SessionsHold => "a session goes back (R4)",
            Self::Linearizable => "the history of a key is illegal",
            Self::LaterWins => "an earlier write wins over a later one (C4)",
            Self::Succeeds => "a request fails in a healthy cluster",
            Self::OutcomesHold => "an outcome query contradicts an answer",
            Self::ExpiresOnTime => "a value ends at the wrong time",
            Self::AllIsWell => "status and verify overlook a lack",
            Self::ReadersFollow => "a watch or a backup has a wrong state",
            Self::LocksExclude => "a lock has two holders, or its token falls",
            #[cfg(feature = "s3")]
            Self::ObjectsAreAtomic => "the creation of an S3 object is not atomic",
            Self::NamesHold => "a name means the wrong keyspace",
            Self::QuorumsMeet => "successive quorums do not intersect",
            Self::TimeHolds => "the cluster adopts a wrong time",
            Self::RemovalsAreJustified => "a node is removed although that is forbidden",
            Self::RefusalsHold => "a refused write takes effect",
            Self::RecoverIsRight => "recover does the wrong thing",
            Self::SicknessCounts => "a sick node misleads or obstructs the operator",
            Self::OverloadEnds => "requests still fail after an overload",
            Self::Serializable => "transactions have no serial order",
            Self::FieldsMerge => "a field is lost or returns without a write of its own (M1)",
            Self::OldHomeStaysOut => "an old home's write returns, or is not exported",
            Self::RemovalsFit => "a removal does not fit into the topology",
            Self::LastCopyStays => "the last copy of a key is discarded",
            Self::LostWritesAreSafe => "applying the lost writes does harm",
            Self::DeadNodesGo => "a dead node is not removed",
        }
    }

    /// Returns the message of a violation.
    pub(super) fn broken(self, how: impl std::fmt::Display) -> String {
        format!("{}: {how}", self.headline())
    }

    /// Returns whether a message is about a violation of this promise.
    pub(super) fn is_broken_in(self, message: &str) -> bool {
        message.starts_with(self.headline())
    }
}
