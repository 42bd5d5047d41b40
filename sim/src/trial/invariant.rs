//! `Invariant`: the promises of catch-up and collection (docs/protocol.md 1.10 and 2.6).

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
}

impl Invariant {
    fn headline(self) -> &'static str {
        match self {
            Self::StaysDeleted => "what was deleted has come back",
            Self::BecomeEqual => "replicas do not become equal without a read",
            Self::TrueWatermarks => "a watermark lies",
            Self::BytesReturn => "the bytes of tombstones do not return to zero",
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
