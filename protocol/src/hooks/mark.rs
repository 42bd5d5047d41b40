//! `Mark`: rare paths that the simulation must reach.

use std::cell::Cell;

macro_rules! marks {
    ($($(#[doc = $doc:literal])* $name:ident,)*) => {
        /// A rare path through the code. The code notes when it takes the path, and the simulation
        /// fails if no seed did, because a test that never gets there proves nothing.
        ///
        /// Noting a path sets a bit in thread-local memory, which is cheap enough for production.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Mark {
            $($(#[doc = $doc])* $name,)*
        }

        impl Mark {
            /// All marks.
            pub const ALL: &[Self] = &[$(Self::$name),*];
        }
    };
}

marks! {
    /// A node refused an operation because too many were in flight.
    TooManyOperations,
    /// A replica refused a request because too many answers waited for its log.
    TooManyAnswers,
    /// A replica refused a request because too many reads waited for its disk.
    TooManyReads,
    /// The engine flushed a memtable while a compaction was in progress.
    FlushDuringCompaction,
    /// A node refused a first attempt because its id was not near the node's time.
    IdNotNear,
    /// A node refused an operation because its id had expired.
    OperationExpired,
    /// A node refused a plain write because a later version was there before.
    WriteSuperseded,
    /// A plain write met a serial key.
    WriteTurnsSerial,
    /// A quorum read wrote the newest record back before it answered.
    ReadWritesBack,
    /// A quorum read needed a proposer.
    ReadTurnsSerial,
    /// A read asked one more replica because the others took too long.
    ReadHedged,
    /// A read fetched a value after it had seen only the stamp.
    ReadFetches,
    /// A scan met a key about which the replicas disagreed.
    ScanReadsKey,
    /// A batch left a key untouched, for a single operation.
    BatchSkipsKey,
    /// A client delayed bulk work to keep to the rate that a node had granted.
    BulkWorkPaced,
    /// A client sent concurrent single operations as a batch.
    AutoBatch,
    /// A client continued a write of a batch under the same id.
    BatchWriteResumed,
    /// A batch asked the spare replicas.
    BatchHedged,
    /// A replica deferred some keys of a batch.
    BatchWaitsForDisk,
    /// A replica got the calls of several operations in one frame.
    CallsBundled,
    /// A coordinator got several votes in one frame.
    VotesBundled,
    /// A proposer asked the replicas to accept a record.
    Proposes,
    /// A proposer settled a record that another one had left undecided.
    SettlesUndecided,
    /// A proposer found its operation applied by an earlier attempt.
    AlreadyApplied,
    /// A retry or an outcome query found its result in the lineage.
    ResultRecalled,
    /// A proposer decided that an operation never will be applied.
    DecidedNever,
    /// A proposer could not tell whether its operation had been applied.
    OutcomeForgotten,
    /// A proposer refused an operation because the key may have forgotten ids as old as its own.
    IdForgotten,
    /// A proposer decided that a record had expired.
    DecidedExpiry,
    /// Operations left a record's lineage because they were past their lifetime.
    LineageAged,
    /// Operations left a record's lineage because there were too many.
    LineageFull,
    /// A proposer decided several operations in one round.
    OperationsCombined,
    /// A proposer decided an operation in one round trip.
    OneRoundTrip,
    /// A proposer fetched a value that the promises did not carry.
    ProposerFetches,
    /// A proposer lost its round, and waited before the next one.
    ProposerBacksOff,
    /// A coordinator handed a serial operation to the node on which those on its key meet.
    HandedOver,
    /// A coordinator continued with an operation because the node that had it stayed silent.
    TakenOver,
    /// A client sent an operation again that may have taken effect.
    SentAgain,
    /// A client let the coordinator generate the operation id.
    CoordinatorDraws,
    /// A late answer to an attempt that the client had given up ended the operation.
    LateAnswerCounts,
    /// An operation began again because the replicas of its key had changed.
    ReplicasChanged,
    /// A request waited until its receiver knew the topology under which it was sent.
    WaitsForTopology,
    /// A node proposed the next topology.
    ProposesTopology,
    /// A node learned that its proposal to move partitions was decided. Nobody else knows yet.
    RetargetDecided,
    /// The same for a proposal that lets old replicas go.
    FinishDecided,
    /// The same for a proposal that names other keepers of the topology.
    KeepersDecided,
    /// A node began to use a newer topology.
    TopologyAdopted,
    /// A partition got another target while it moved.
    TargetChanged,
    /// A partition that moved went back to its old replicas.
    MoveGivenUp,
    /// A damaged replica began anew.
    ReplicaRenewed,
    /// A copy skipped keys, because their digests were equal.
    DigestsAgree,
    /// A copy compared keys one by one, because their digests differed.
    DigestsDiffer,
    /// A node stored a key for a copy.
    KeyCopied,
    /// A node stored a block for a copy.
    BlockCopied,
    /// Catch-up stored a block.
    BlockCaughtUp,
    /// A replica took over a promise from a block.
    BlockBringsPromise,
    /// A node copied a partition that it shall hold.
    PartitionCopied,
    /// A key was settled for a copy.
    SettledForCopy,
    /// A node held a partition already that it should copy.
    NothingToCopy,
    /// A node reported which partitions it has copied.
    CopiesReported,
    /// A node told its engine to give up what it no longer holds.
    Discards,
    /// Catch-up found a partition whose roots differ.
    RootsDiffer,
    /// Catch-up installed a record of another replica.
    KeyCaughtUp,
    /// Catch-up compared the digests of pages.
    PagesCompared,
    /// Catch-up asked for the changes of several keyspaces in one request.
    KeyspacesListedTogether,
    /// A group merged the cursors of its keyspaces.
    CursorsMerged,
    /// Keyspaces with equal rules began to share an assignment.
    AssignmentsMerged,
    /// Catch-up left some watermarks to a later step.
    WatermarksSliced,
    /// A replica had a key settled whose pending proposal was abandoned.
    PendingSettled,
    /// A tombstone, a stub or a promise was dropped from all replicas.
    KeyCollected,
    /// The decision of a finished transaction was dropped from all replicas.
    DecisionCollected,
    /// A decision lost its writes by a Commit alone.
    DecisionFinished,
    /// A sorted page came from the name index.
    PageFromNames,
    /// A replica removed the chunks of an unused upload.
    UploadRemoved,
    /// All deciding replicas accepted a fast proposal.
    FastChosen,
    /// A fast round continued with an Accept's ballot, as if it had been a Prepare.
    FastFallsBack,
    /// A quorum did not store a fast proposal, so it can never be chosen.
    FastIsVoid,
    /// A read asked the remaining replicas whether a fast proposal is chosen.
    ReadConfirmsFast,
    /// A restore or a merge read a block of an encrypted backup.
    BackupDecrypted,
    /// Commands of several Redis connections shared a compare-and-set.
    RedisUpdateShared,
    /// The compare-and-set of a Redis command lost, and was repeated.
    RedisUpdateRepeated,
    /// A node proposed the automatic removal of a member.
    ProposesRemoval,
    /// A member still reached the node that another one would have removed.
    RemovalVetoed,
    /// A node stopped its countdown for a removal, because more than that member was amiss.
    CountdownHeld,
}

thread_local! {
    static MET: Cell<u128> = const { Cell::new(0) };
}

const _: () = assert!(
    Mark::ALL.len() <= u128::BITS as usize,
    "the marks fit into one word"
);

impl Mark {
    /// Notes that this thread took the path.
    pub fn meet(self) {
        MET.set(MET.get() | 1 << self as u32);
    }

    /// Does `act`. Returns a function that tells whether this thread took a path meanwhile.
    pub fn watch(act: impl FnOnce()) -> impl Fn(Self) -> bool + 'static {
        let before = MET.take();
        act();
        let met = MET.get();
        MET.set(met | before);
        move |mark| met & 1 << mark as u32 != 0
    }

    /// Returns the paths that this thread took since the last call.
    pub fn take_met() -> impl Iterator<Item = Self> {
        let met = MET.take();
        Self::ALL
            .iter()
            .copied()
            .filter(move |mark| met & 1 << *mark as u32 != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mark_is_told_once() {
        assert_eq!(Mark::take_met().count(), 0);
        for mark in Mark::ALL {
            mark.meet();
            mark.meet();
            assert_eq!(Mark::take_met().collect::<Vec<_>>(), [*mark]);
        }
        assert_eq!(Mark::take_met().count(), 0);
    }

    #[test]
    fn a_watched_mark_is_still_told() {
        let [first, second, ..] = Mark::ALL else {
            panic!("there are many")
        };
        first.meet();
        let was_met = Mark::watch(|| second.meet());
        assert!(!was_met(*first) && was_met(*second));
        assert_eq!(Mark::take_met().collect::<Vec<_>>(), [*first, *second]);
    }
}
