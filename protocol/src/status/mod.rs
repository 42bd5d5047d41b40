//! `Status`: the status codes, which all interfaces share.
//!
//! `failure` says why an operation has no result, and `phrase` has the text that code recognizes.

pub(crate) mod failure;
pub mod phrase;

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! statuses {
    ($($number:literal $variant:ident $code:literal http $http:literal exit $exit:literal $indefinite:ident $sentence:literal)*) => {
        /// How a request ended. The numbers, codes, HTTP statuses and exit codes never change.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
        #[serde(try_from = "u16", into = "u16")]
        #[repr(u16)]
        pub enum Status {
            $(#[doc = $sentence] $variant = $number,)*
        }

        impl Status {
            /// All statuses.
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            /// The code in capitals, such as `NOT_FOUND`.
            pub fn code(self) -> &'static str {
                match self { $(Self::$variant => $code),* }
            }

            /// The HTTP status.
            pub fn http(self) -> u16 {
                match self { $(Self::$variant => $http),* }
            }

            /// The exit code of the program `dunlin`.
            pub fn exit_code(self) -> u8 {
                match self { $(Self::$variant => $exit),* }
            }

            /// Says what happened, and what to do about it.
            pub fn sentence(self) -> &'static str {
                match self { $(Self::$variant => $sentence),* }
            }

            /// Whether the request may still take effect.
            pub fn is_indefinite(self) -> bool {
                match self { $(Self::$variant => statuses!(@ $indefinite)),* }
            }
        }

        impl TryFrom<u16> for Status {
            type Error = UnknownStatus;
            fn try_from(number: u16) -> Result<Self, UnknownStatus> {
                match number { $($number => Ok(Self::$variant),)* _ => Err(UnknownStatus(number)) }
            }
        }
    };
    (@ definite) => { false };
    (@ indefinite) => { true };
}

statuses! {
    0 Ok "OK" http 200 exit 0 definite "Done."
    1 NotFound "NOT_FOUND" http 404 exit 3 definite "The key has no value."
    2 PreconditionFailed "PRECONDITION_FAILED" http 412 exit 4 definite "The condition does not hold. Read the key and decide again."
    3 NotApplied "NOT_APPLIED" http 409 exit 4 definite "The operation was not applied, and never will be. If you still want it, send it with a new operation id."
    4 NotANumber "NOT_A_NUMBER" http 409 exit 1 definite "The value is not a 64-bit decimal number, or the sum would be too large for one. Nothing was changed."
    5 UnknownKeyspace "UNKNOWN_KEYSPACE" http 404 exit 7 definite "There is no such keyspace. `dunlin keyspace list` shows them all."
    6 InvalidKey "INVALID_KEY" http 400 exit 2 definite "A key has 1 to 4,096 bytes."
    7 InvalidArgument "INVALID_ARGUMENT" http 400 exit 2 definite "The request is not valid. The message says why."
    8 InvalidLevel "INVALID_LEVEL" http 400 exit 2 definite "The consistency level is not valid for this request. The message says why."
    9 ValueTooLarge "VALUE_TOO_LARGE" http 413 exit 7 definite "The value is larger than the cluster allows. Split it, or raise the limit of the keyspace or of the nodes."
    10 Unavailable "UNAVAILABLE" http 503 exit 5 definite "Too few replicas are alive for this consistency level. Nothing was changed. Try again, or use a lower level."
    11 Timeout "TIMEOUT" http 504 exit 6 indefinite "Too few replicas confirmed the write in time. It may still take effect. Ask for its outcome, or send it again with the same operation id."
    12 OutcomeUnknown "OUTCOME_UNKNOWN" http 504 exit 6 indefinite "It is no longer known whether the operation was applied. Read the key."
    13 Redraw "REDRAW" http 409 exit 7 definite "The operation id is too old or too new. Nothing was changed. Send the operation with a new id."
    14 OpExpired "OP_EXPIRED" http 410 exit 7 definite "The operation id is older than 2 minutes and has expired. An earlier attempt may have been applied: read the key before you send the operation with a new id."
    15 OpIdReused "OP_ID_REUSED" http 409 exit 7 definite "The operation id was used for another write, which has taken effect. If this was meant as a retry, do not send it again: read the key. Only a separate write needs a new id."
    16 ClockSkew "CLOCK_SKEW" http 503 exit 7 definite "A clock is too far off. Synchronize the clocks of the nodes (NTP) and try again."
    17 StaleEpoch "STALE_EPOCH" http 409 exit 5 definite "The request was made for an older topology. Fetch the newer one and try again."
    18 NotReplica "NOT_REPLICA" http 421 exit 5 definite "This node has no replica of the key. Fetch the topology and ask a node that has one."
    19 Suspect "SUSPECT" http 503 exit 5 definite "This node may have lost data of this partition, and does not serve it. Ask another replica."
    20 Overloaded "OVERLOADED" http 503 exit 7 definite "The node is overloaded. Nothing was done. Retry with backoff."
    21 DiskFull "DISK_FULL" http 507 exit 7 definite "The node's disk is full. Free some disk space, or delete keys. Reads still work, and deletes as long as the disk's reserve lasts."
    22 StorageFailed "STORAGE_FAILED" http 500 exit 1 definite "The node's storage has failed and accepts no writes. `dunlin status` says why, and what to do."
    23 Corruption "CORRUPTION" http 500 exit 8 definite "Stored data is damaged. Run `dunlin verify` on the node that the message names."
    24 MissingChunks "MISSING_CHUNKS" http 409 exit 1 definite "The replica does not have all chunks of the value. Send them first."
    25 VersionMismatch "VERSION_MISMATCH" http 505 exit 1 definite "The two sides have no protocol version in common. Upgrade the older one."
    26 ClusterMismatch "CLUSTER_MISMATCH" http 421 exit 1 definite "The peer belongs to another cluster. Check the address and the context."
    27 BadFrame "BAD_FRAME" http 400 exit 1 definite "The bytes received are not a frame of this protocol. The connection is closed."
    28 Unauthenticated "UNAUTHENTICATED" http 401 exit 7 definite "The cluster accepts only its own certificates and, over HTTP, its tokens. Check the credentials in the configuration, the context or the request. `dunlin certificate` and `dunlin token` create them."
    29 Connect "CONNECT" http 502 exit 5 definite "No node could be reached, and nothing was sent. Check that the cluster is running, that the addresses are right, and that firewalls let UDP through to the nodes' port (7400 by default)."
    30 NotReady "NOT_READY" http 503 exit 5 definite "The node is not ready: it is starting, or its clock or disk has a problem. Try again shortly, or ask another node."
    31 ShuttingDown "SHUTTING_DOWN" http 503 exit 5 definite "The node is shutting down. Nothing was done. Ask another node."
    32 Local "LOCAL" http 500 exit 1 definite "Something failed on this machine. The message says what."
    33 DataDirInUse "DATA_DIR_IN_USE" http 500 exit 1 definite "Another process is using this data directory. Stop it first."
    34 AddressInUse "ADDRESS_IN_USE" http 500 exit 1 definite "The address or port is in use. Stop the program that uses it, or choose another one."
    35 InvalidConfig "INVALID_CONFIG" http 500 exit 2 definite "The configuration is not valid. The message names the file and the error."
    36 IdentityMismatch "IDENTITY_MISMATCH" http 500 exit 1 definite "The data directory does not belong to this node of this cluster. Use the right one."
    37 OldCopy "OLD_COPY" http 409 exit 1 definite "The data directory is an old copy, and lacks what the node acknowledged since. Use the one that the node ran on last."
    38 AlreadyRunning "ALREADY_RUNNING" http 409 exit 1 definite "The node is already running. A copy of its data directory must not run beside it."
    39 ReadTimeout "READ_TIMEOUT" http 504 exit 5 definite "The request timed out. Nothing was changed. Try again, or use a lower level."
    40 Replaced "REPLACED" http 409 exit 1 definite "The value was replaced or deleted while it was being read. Read it again."
    41 Forbidden "FORBIDDEN" http 403 exit 7 definite "The certificate or token does not have the right to do this. Nothing was changed. Use credentials that have the right."
    42 LeftCluster "LEFT_CLUSTER" http 409 exit 1 definite "The node has left the cluster, and others hold its data. Delete its data directory. To use the machine again, let it join as a new node with `dunlin node invite`."
    43 InvitationEnded "INVITATION_ENDED" http 410 exit 7 definite "The invitation has expired, or never existed. Create a new one with `dunlin node invite`."
    44 InvitationUsed "INVITATION_USED" http 409 exit 7 definite "Another machine has used this invitation. If you do not know it, remove it from the cluster. Create a new invitation with `dunlin node invite`."
    45 TooManyRequests "TOO_MANY_REQUESTS" http 429 exit 7 definite "The keyspace has exceeded its request quota. Nothing was done. Retry with backoff, or raise the quota."
    46 KeyspaceFull "KEYSPACE_FULL" http 409 exit 7 definite "The keyspace has reached its storage quota. Nothing was changed. Delete keys, or raise the quota. Reads and deletes still work."
}

/// Whether and how to retry a request that has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Retry {
    /// The request had no effect, and the same request may succeed later or on another node.
    Safe,
    /// The write had no effect, and may succeed with a new operation id.
    WithNewId,
    /// The write may have been applied, so a retry with a new operation id could apply it twice.
    IfIdempotent,
    /// The value changed while it was being read, so the read has to start again.
    FromStart,
    /// A disk is full or damaged, or a node runs on the wrong volume. The request may succeed on
    /// another node, or once that is fixed.
    AfterRepair,
    /// The error remains until the request, the data or the configuration changes.
    Never,
}

impl Status {
    /// Returns whether and how to retry a request that ended with this status. Every client and
    /// tool follows this table.
    pub fn retry(self) -> Retry {
        match self {
            Self::ClockSkew
            | Self::Connect
            | Self::MissingChunks
            | Self::NotReady
            | Self::NotReplica
            | Self::Overloaded
            | Self::ReadTimeout
            | Self::ShuttingDown
            | Self::StaleEpoch
            | Self::StorageFailed
            | Self::Suspect
            | Self::TooManyRequests
            | Self::Unavailable => Retry::Safe,
            Self::NotApplied | Self::Redraw => Retry::WithNewId,
            Self::OpExpired | Self::OutcomeUnknown | Self::Timeout => Retry::IfIdempotent,
            Self::Replaced => Retry::FromStart,
            Self::Corruption | Self::DiskFull | Self::IdentityMismatch | Self::InvalidConfig => {
                Retry::AfterRepair
            }
            _ => Retry::Never,
        }
    }

    /// Returns whether the request had no effect, and the same request may succeed later.
    pub fn is_retryable(self) -> bool {
        self.retry() == Retry::Safe
    }

    /// Returns whether an idempotent request is worth a retry, with a new operation id.
    pub fn is_transient(self) -> bool {
        matches!(
            self.retry(),
            Retry::Safe | Retry::WithNewId | Retry::IfIdempotent
        )
    }

    /// Returns whether even work that waits through outages, such as a watch, should fail.
    pub fn is_permanent(self) -> bool {
        self.retry() == Retry::Never
    }

    /// Returns the more helpful of two reasons for which replicas refused a request. That is the
    /// first one, unless the second is a stale epoch: asking again with a newer topology mends it.
    pub fn more_helpful(first: Option<Self>, second: Self) -> Self {
        match first {
            Some(first) if second != Self::StaleEpoch => first,
            _ => second,
        }
    }

    /// Whether a replica that refuses a request with this status may have carried it out all the
    /// same. After a failed write, the log may still come back with what was being written.
    pub fn leaves_doubt(self) -> bool {
        matches!(
            self,
            Self::StorageFailed | Self::Corruption | Self::Timeout | Self::OutcomeUnknown
        )
    }
}

/// The error for a status number that this version does not know.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("unknown status {0}: the peer has a newer version")]
pub struct UnknownStatus(pub u16);

impl From<Status> for u16 {
    fn from(status: Status) -> u16 {
        status as u16
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_node_on_an_empty_volume_ends_no_watch_or_lock() {
        for status in [Status::InvalidConfig, Status::IdentityMismatch] {
            assert!(!status.is_permanent() && !status.is_transient());
        }
    }

    #[test]
    fn the_list_is_consistent() {
        let codes: BTreeSet<_> = Status::ALL.iter().map(|s| s.code()).collect();
        assert_eq!(codes.len(), Status::ALL.len());
        for status in Status::ALL {
            assert_eq!(Status::try_from(u16::from(*status)), Ok(*status));
            assert!(status.exit_code() <= 8 && (200..600).contains(&status.http()));
            assert_eq!(
                status.is_indefinite(),
                status.exit_code() == 6,
                "{status}: exit 6 and only 6 is an unknown outcome"
            );
            assert!(!status.is_indefinite() || status.retry() == Retry::IfIdempotent);
            assert!(status.exit_code() != 5 || status.is_retryable());
            assert!(status.sentence().ends_with('.'));
        }
        assert_eq!(Status::try_from(999), Err(UnknownStatus(999)));
    }
}
