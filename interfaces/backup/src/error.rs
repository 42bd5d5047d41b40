//! [`Error`]: why a backup or a restore fails.

use std::io;

use dunlin_protocol::{Millis, Stamp, Status};

use crate::moment::utc;

/// A file of a backup that is missing, or is not what was written.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
#[error("{file} {reason}")]
#[non_exhaustive]
pub struct Damage {
    /// The path of the file within the backup.
    pub file: String,
    /// What is wrong, such as `is missing`.
    pub reason: String,
}

/// Why a backup or a restore fails.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The cluster has refused a request, or has not answered.
    #[error(transparent)]
    Cluster(#[from] dunlin_client::Error),
    /// A run cannot read a large value.
    #[error("cannot copy the value of {key:?} in the keyspace `{keyspace}`: {reason}")]
    LargeValue {
        /// The name of its keyspace.
        keyspace: String,
        /// Its key. Bytes that are no UTF-8 are replaced.
        key: String,
        /// The last error of the cluster.
        reason: Box<dunlin_client::Error>,
    },
    /// The folder or the bucket cannot be used.
    #[error("cannot {action}: {reason}")]
    Store {
        /// What was tried, such as `read runs/..`.
        action: String,
        /// The error of the store, with its causes.
        reason: String,
    },
    /// A file is damaged.
    #[error("the backup is damaged: {0}")]
    Damaged(#[from] Damage),
    /// A file is of a newer format.
    #[error("{file} has format {version}, which a newer release has written: use that release")]
    Newer {
        /// The path of the file within the backup.
        file: String,
        /// Its format.
        version: u16,
    },
    /// The store has backups of another cluster, or of several.
    #[error("{0}")]
    OtherCluster(String),
    /// The identity is missing or wrong, a key file is lost, or plain and encrypted runs would mix.
    #[error("{0}")]
    Key(String),
    /// No run has what was asked for.
    #[error("{0}")]
    NoRun(String),
    /// A restore would overwrite these keyspaces.
    #[error("a restore overwrites nothing, and the cluster has {}", quoted(.0))]
    Exists(Vec<String>),
    /// A restore would continue in `default`, where one has stopped long ago.
    #[error(
        "`default` has keys, and its restore stopped at {}. Resuming brings back keys that were deleted since, if their tombstones have been collected. To resume anyway, give `--at {run}`",
        utc(*stopped)
    )]
    Stale {
        /// The id of its run.
        run: Stamp,
        /// When it last told the cluster how far it was.
        stopped: Millis,
    },
    /// The request is not valid.
    #[error("{0}")]
    Invalid(String),
    /// Something that the work relies on has changed meanwhile. It can be tried again.
    #[error("{0}")]
    Overtaken(String),
}

impl Error {
    /// Returns the stable code of the error.
    pub fn status(&self) -> Status {
        match self {
            Self::Cluster(error) => error.status(),
            Self::LargeValue { reason, .. } => reason.status(),
            Self::Store { .. } => Status::Local,
            Self::Damaged(_) => Status::Corruption,
            Self::Newer { .. } => Status::VersionMismatch,
            Self::OtherCluster(_) => Status::ClusterMismatch,
            Self::Key(_) => Status::Forbidden,
            Self::NoRun(_) => Status::NotFound,
            Self::Exists(_) | Self::Stale { .. } => Status::PreconditionFailed,
            Self::Invalid(_) => Status::InvalidArgument,
            Self::Overtaken(_) => Status::Replaced,
        }
    }

    pub(crate) fn damaged(file: impl ToString, reason: impl Into<String>) -> Self {
        Self::Damaged(Damage {
            file: file.to_string(),
            reason: reason.into(),
        })
    }

    /// Returns whether the folder or the bucket denies access, so that no retry can succeed until
    /// an operator acts.
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Store { reason, .. } if reason.starts_with(Self::DENIED))
    }

    /// Marks the reason of a denial, because [`Store`](Self::Store) cannot get another field.
    const DENIED: &str = "no access: ";

    pub(crate) fn store(action: String, error: &Cause) -> Self {
        let mut reason = with_causes(error);
        if causes(error).any(is_denial) {
            reason.insert_str(0, Self::DENIED);
        }
        Self::Store { action, reason }
    }
}

pub(crate) type Cause = dyn std::error::Error + 'static;

/// An S3 server denies access or is untrusted. `object_store` has no typed error for most of this.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Denial(pub(crate) String);

fn is_denial(cause: &Cause) -> bool {
    use io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem};
    let kind = cause.downcast_ref().map(io::Error::kind);
    cause.is::<Denial>() || matches!(kind, Some(PermissionDenied | ReadOnlyFilesystem))
}

/// Returns an error and its causes, including the inner errors that `io::Error::source` skips.
pub(crate) fn causes(error: &Cause) -> impl Iterator<Item = &Cause> {
    std::iter::successors(Some(error), |&cause| {
        match cause.downcast_ref().and_then(io::Error::get_ref) {
            Some(inner) => Some(inner as &Cause),
            None => cause.source(),
        }
    })
}

/// Returns the text of an error, followed by any causes that it does not already mention.
pub(crate) fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

fn quoted(names: &[String]) -> String {
    let ending = if names.len() == 1 { "" } else { "s" };
    format!("the keyspace{ending} `{}`", names.join("`, `"))
}
