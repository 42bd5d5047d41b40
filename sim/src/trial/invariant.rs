//! `Invariant`: the promises of collection, catch-up and regions (docs/protocol.md 1.10, 2.6 and
//! 2.10).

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
    /// R4.
    SessionsHold,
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
        }
    }

    /// Whether only the trial with regions checks it.
    pub(super) fn is_regional(self) -> bool {
        self >= Self::EveryRegionSees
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
