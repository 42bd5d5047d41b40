//! `Canary`: bugs that are planted on purpose, and that the simulation must find.

use std::cell::Cell;

/// A bug in the code of a node, which a simulation can switch on for its thread. A check that
/// misses its canary proves nothing.
///
/// Only builds with debug assertions have the bugs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Canary {
    /// An acceptor forgets at a restart what it promised and accepted.
    ForgetsVotes,
    /// A collector surveys only the replicas that are alive.
    CollectsWithoutAll,
    /// A list of changes leaves out tombstones.
    ListSkipsTombstones,
    /// A cursor moves when its list begins, and not when that is installed.
    CursorMovesEarly,
    /// The watermark `fresh` rises without a quorum.
    FreshWithoutQuorum,
    /// A sweep passes over the stubs of expired values.
    SweepSkipsStubs,
    /// At `each-quorum`, any quorum will do.
    EachQuorumIsQuorum,
    /// At `local-quorum`, one replica of the region will do.
    LocalQuorumIsOne,
    /// A replica answers a bounded read however old its watermark is.
    BoundedIgnoresAge,
    /// A replica answers a session with an older version than that knows.
    SessionIgnoresVersion,
    /// The change feed leaves out deletions.
    FeedSkipsTombstones,
    /// The change feed resumes from a cut although deletions were collected since.
    FeedNeverResets,
    /// A reader of the change feed resumes at another replica with what changes from then on.
    ReaderTakesOverLate,
    /// A read joins a round of its key that has sent its requests.
    ReadJoinsLate,
    /// A batch answers a read although the replicas differ.
    BatchIgnoresStamps,
    /// One keyspace or key may take all the capacity of a node.
    RoomIsNotShared,
    /// The old replicas of a partition without a majority shrink to the survivors.
    HalfIsEnough,
    /// A rename frees the name at once, and clients resolve a name anew for each request.
    RenameHasNoFence,
    /// Watches and backups notice no rollback, and no loss of a replica.
    ReaderTrustsHistory,
    /// The plan of a loss claims that the survivors lack no write.
    LossIsUnderstated,
    /// One bad read makes a partition suspect for good, or removes a chunk.
    FailedReadIsDamage,
    /// Damaged chunks are neither repaired nor reported.
    ChunksStayRotten,
    /// Clients and peers take a second bootstrap for the cluster.
    EmptyVolumeFounds,
    /// A node follows every step of its wall clock at once.
    ClockStepIsAdopted,
    /// A replica accepts a fast proposal whatever record it follows.
    FastIgnoresBase,
    /// The Redis front end writes a changed value back without a condition.
    RedisIgnoresVersion,
    /// A node removes a member that it cannot reach, whatever the others report.
    RemovalTrustsOneView,
    /// A node offers no topology to a member that does not know it.
    NoTopologyIsOffered,
    /// `recover` ignores running nodes that its topology lacks, and they are evicted.
    RecoverEvictsStrangers,
    /// After an accepted loss, empty replicas count against a fast proposal.
    RecoveryDropsFastWrite,
    /// A proposer refuses an operation while a replica holds its proposal.
    RefusalLeavesProposal,
    /// A front end gives each copy of a plain write its own stamp.
    ResendGetsNewId,
    /// A restored region keeps the records of its abandoned replicas.
    OldHomeReturns,
    /// A claimed tombstone is collected like any other. Only the explorer plants this.
    ClaimedTombstoneIsFree,
    /// Quorum reads return a claimed value instead of waiting for its release.
    ReadIgnoresClaim,
    /// A transaction releases its own writes, whatever decision is stored.
    CommitIgnoresAbort,
    /// A recovery releases a claim unchanged, although the transaction has committed.
    RecoveryDropsWrites,
    /// Deleting a map also deletes the maps with similar names.
    DeleteCrossesNames,
    /// Clients and nodes take on every request, however long it has to wait.
    NothingIsShed,
    /// A node reports nothing wrong while its disk hangs.
    HungDiskIsHealthy,
    /// A node vouches for a topology that it knows to be old, and clients take its word.
    SickNodeVouches,
    /// A region that restarts while it is cut off goes by its wall clocks.
    RegionTrustsItsClock,
    /// A write that has met a higher stamp gets a bare success.
    SupersededIsHidden,
    /// A node starts a write before the time of its id, and its clock follows that id.
    IdsLeadTheClock,
    /// A proposer applies a late copy of a write that a minority has acknowledged.
    LateCopyIsApplied,
    /// Placements may fill the topology, which is never packed, so that no move fits.
    TopologyHasNoRoom,
    /// A region that is being restored discards its old copy, although its sources are lost.
    RestoreForgetsOldCopy,
    /// The name index misses some of the keys that are created after it was built.
    NamesOmitKey,
}

thread_local! {
    static PLANTED: Cell<Option<Canary>> = const { Cell::new(None) };
}

impl Canary {
    /// The canaries of Dunlin's own trial. The others have tests of their own.
    pub const ALL: &[Self] = &[
        Self::ForgetsVotes,
        Self::CollectsWithoutAll,
        Self::ListSkipsTombstones,
        Self::CursorMovesEarly,
        Self::FreshWithoutQuorum,
        Self::SweepSkipsStubs,
        Self::EachQuorumIsQuorum,
        Self::LocalQuorumIsOne,
        Self::BoundedIgnoresAge,
        Self::SessionIgnoresVersion,
        Self::FeedSkipsTombstones,
        Self::ReaderTakesOverLate,
        Self::HalfIsEnough,
        Self::BatchIgnoresStamps,
        Self::RenameHasNoFence,
        Self::ReaderTrustsHistory,
        Self::LossIsUnderstated,
        Self::FailedReadIsDamage,
        Self::ChunksStayRotten,
        Self::EmptyVolumeFounds,
        Self::ClockStepIsAdopted,
        Self::FastIgnoresBase,
        Self::RedisIgnoresVersion,
        Self::RemovalTrustsOneView,
        Self::NoTopologyIsOffered,
        Self::RecoverEvictsStrangers,
        Self::RecoveryDropsFastWrite,
        Self::RefusalLeavesProposal,
        Self::ResendGetsNewId,
        Self::OldHomeReturns,
        Self::ReadIgnoresClaim,
        Self::CommitIgnoresAbort,
        Self::RecoveryDropsWrites,
        Self::DeleteCrossesNames,
        Self::NothingIsShed,
        Self::HungDiskIsHealthy,
        Self::SickNodeVouches,
        Self::RegionTrustsItsClock,
        Self::SupersededIsHidden,
        Self::IdsLeadTheClock,
        Self::LateCopyIsApplied,
        Self::TopologyHasNoRoom,
        Self::RestoreForgetsOldCopy,
        Self::NamesOmitKey,
    ];

    /// Whether this build has the bugs.
    pub const ARE_BUILT: bool = cfg!(debug_assertions);

    /// Sets the bug that the code has on this thread from now on.
    pub fn plant(canary: Option<Self>) {
        PLANTED.set(canary);
    }

    /// Whether the code has this bug on this thread. Constant without debug assertions.
    #[inline]
    pub fn is_planted(self) -> bool {
        Self::ARE_BUILT && PLANTED.get() == Some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_canary_is_planted_at_a_time() {
        let planted = || Vec::from_iter(Canary::ALL.iter().filter(|it| it.is_planted()));
        assert!(planted().is_empty());
        for canary in Canary::ALL {
            Canary::plant(Some(*canary));
            assert_eq!(
                planted(),
                Vec::from_iter(Canary::ARE_BUILT.then_some(canary))
            );
        }
        Canary::plant(None);
        assert!(planted().is_empty());
    }
}
