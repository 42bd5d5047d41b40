//! Errors: one enum for each kind of operation, and the damage that files may have.

use std::path::PathBuf;
use std::{fmt, io};

use dunlin_protocol::{PartitionId, Status};

use crate::place::{Place, SegmentId};

/// The partitions that damage affects.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Affected {
    /// No data was lost.
    Nothing,
    /// This partition may have lost data.
    Partition(PartitionId),
    /// These partitions may have lost data.
    Partitions {
        /// The first one.
        first: PartitionId,
        /// The last one, inclusive.
        last: PartitionId,
    },
    /// Any partition may have lost data. The damage does not tell which.
    Everything,
}

/// The kind of a [`Damage`], which tells what its `expected` and `found` are.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DamageKind {
    /// Checksums.
    Checksum,
    /// A part of the log is missing: the position where it should end according to a later part,
    /// and the one where it ends.
    Missing,
    /// The file is missing: 1 file expected, 0 found.
    MissingFile,
    /// The file is too short: its minimum length, and its length.
    CutShort,
    /// The file is another segment: the id that it should have, and the one that it has.
    SwappedFile,
    /// The checksum is correct (it is in both fields), but the contents make no sense.
    Malformed,
    /// The accepted record of a commit is missing: the ballots that were expected and found, cut to
    /// 64 bits.
    MissingPending,
}

impl DamageKind {
    /// A name for programs, which never changes.
    pub fn name(self) -> &'static str {
        match self {
            Self::Checksum => "checksum",
            Self::Missing => "missing",
            Self::MissingFile => "missing_file",
            Self::CutShort => "cut_short",
            Self::SwappedFile => "swapped_file",
            Self::Malformed => "malformed",
            Self::MissingPending => "missing_pending",
        }
    }

    /// Whether `expected` and `found` are checksums, ids or ballots, which are written in
    /// hexadecimal. Otherwise they are counts.
    pub fn is_code(self) -> bool {
        matches!(
            self,
            Self::Checksum | Self::SwappedFile | Self::Malformed | Self::MissingPending
        )
    }
}

/// Damage that was found in a file. It is never repaired silently.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Damage {
    /// The file, relative to the data directory.
    pub file: String,
    /// The offset in bytes.
    pub offset: u64,
    /// What kind of damage it is.
    pub kind: DamageKind,
    /// What should be there, see [`DamageKind`].
    pub expected: u64,
    /// What is there, see [`DamageKind`].
    pub found: u64,
    /// The partitions that may have lost something.
    pub affected: Affected,
}

impl Damage {
    pub(crate) fn new(file: String, offset: u64, kind: DamageKind, affected: Affected) -> Self {
        Self {
            file,
            offset,
            kind,
            expected: 0,
            found: 0,
            affected,
        }
    }

    /// Adds the values that differ, for the kinds of damage that have them.
    pub(crate) fn mismatch(mut self, expected: u64, found: u64) -> Self {
        (self.expected, self.found) = (expected, found);
        self
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            file,
            offset,
            kind,
            expected,
            found,
            affected,
        } = self;
        match kind {
            DamageKind::Checksum => {
                write!(
                    f,
                    "{file} at {offset}: checksum {found:08x} where {expected:08x} was expected"
                )?;
            }
            DamageKind::Missing => {
                write!(
                    f,
                    "{file} at {offset}: the log ends at {found} where {expected} was expected"
                )?;
            }
            DamageKind::CutShort => write!(
                f,
                "{file} has {found} bytes where at least {expected} were expected"
            )?,
            DamageKind::MissingFile => write!(f, "{file} is missing")?,
            DamageKind::SwappedFile => write!(
                f,
                "{file} holds segment {found:x} where {expected:x} was expected"
            )?,
            DamageKind::Malformed => write!(
                f,
                "{file} at {offset}: malformed contents under a valid checksum"
            )?,
            DamageKind::MissingPending => {
                write!(
                    f,
                    "{file} at {offset}: a commit of {expected:x} finds {found:x} accepted"
                )?;
            }
        }
        match affected {
            Affected::Nothing => f.write_str(" (no data lost)"),
            Affected::Partition(partition) => write!(f, " (partition {partition})"),
            Affected::Partitions { first, last } => write!(f, " (partitions {first} to {last})"),
            Affected::Everything => f.write_str(" (any partition)"),
        }
    }
}

/// Why an engine or a data directory could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process, or another engine in this one, uses the data directory.
    #[error("the data directory {} is in use by another process", path.display())]
    DataDirInUse {
        /// The directory.
        path: PathBuf,
    },
    /// The data directory cannot be made or opened.
    #[error("the data directory {} cannot be used", path.display())]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// What the system says.
        #[source]
        source: io::Error,
    },
    /// A file could not be read or written. A full disk shows as [`io::ErrorKind::StorageFull`].
    #[error("cannot read or write {file}")]
    Io {
        /// The file, relative to the data directory.
        file: String,
        /// What the system says.
        #[source]
        source: io::Error,
    },
    /// A file has a newer format. This binary is too old for the directory.
    #[error(
        "{file} has format version {found}, and this release knows versions up to {known}: a newer release has written it, so use that release"
    )]
    Version {
        /// The file.
        file: String,
        /// Its version.
        found: u32,
        /// The newest one known.
        known: u32,
    },
    /// An option is out of range.
    #[error("{option} is out of range: {why}")]
    InvalidOption {
        /// The option's name.
        option: &'static str,
        /// The values that it may have.
        why: &'static str,
    },
}

impl OpenError {
    /// The code for users.
    pub fn status(&self) -> Status {
        match self {
            Self::DataDirInUse { .. } => Status::DataDirInUse,
            Self::Io { source, .. } | Self::DataDir { source, .. } if is_disk_full(source) => {
                Status::DiskFull
            }
            Self::DataDir { .. } => Status::Local,
            Self::Io { .. } => Status::StorageFailed,
            Self::Version { .. } => Status::VersionMismatch,
            Self::InvalidOption { .. } => Status::InvalidConfig,
        }
    }

    pub(crate) fn io(file: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let file = file.into();
        move |source| Self::Io { file, source }
    }
}

impl From<FileError> for OpenError {
    fn from(error: FileError) -> Self {
        match error {
            FileError::Io { file, source } => Self::Io { file, source },
            FileError::Version { file, found, known } => Self::Version { file, found, known },
            FileError::Damaged(damage) => Self::Io {
                source: io::Error::new(io::ErrorKind::InvalidData, damage.to_string()),
                file: damage.file,
            },
        }
    }
}

impl From<ReadError> for OpenError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Io { file, source, .. } => Self::Io { file, source },
            other => Self::Io {
                file: String::new(),
                source: io::Error::other(other),
            },
        }
    }
}

/// Why a small file could not be loaded or stored.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// It could not be read or written.
    #[error("cannot read or write {file}")]
    Io {
        /// The file, relative to the data directory.
        file: String,
        /// What the system says.
        #[source]
        source: io::Error,
    },
    /// A checksum is wrong: the file is damaged, and this directory has no other copy.
    #[error("damaged: {0}")]
    Damaged(Damage),
    /// The file has a newer format.
    #[error(
        "{file} has format version {found}, and this release knows versions up to {known}: a newer release has written it, so use that release"
    )]
    Version {
        /// The file.
        file: String,
        /// Its version.
        found: u32,
        /// The newest one known.
        known: u32,
    },
}

impl FileError {
    /// The code for users.
    pub fn status(&self) -> Status {
        match self {
            Self::Io { source, .. } if is_disk_full(source) => Status::DiskFull,
            Self::Io { .. } => Status::StorageFailed,
            Self::Damaged(_) => Status::Corruption,
            Self::Version { .. } => Status::VersionMismatch,
        }
    }

    pub(crate) fn io(file: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let file = file.into();
        move |source| Self::Io { file, source }
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_disk_full(source))
    }
}

/// Whether an error means that the disk or a quota is full.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Why a change was refused, or why the writer thread failed. A refused change has no effect.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// An earlier write or sync failed. The engine takes no more writes until it is opened again.
    #[error("storage failed earlier and takes no writes until the node is restarted")]
    Poisoned,
    /// The disk is full. Reads still work, and so do deletes while the reserve lasts.
    #[error("the disk is full")]
    DiskFull,
    /// Too many writes wait for the disk, for flushes or for compactions. Try again later.
    #[error("too many bytes wait to be written")]
    Overloaded,
    /// The record is too large.
    #[error("{what} of {len} bytes is larger than {max}")]
    TooLarge {
        /// What is too large.
        what: &'static str,
        /// Its length in bytes.
        len: usize,
        /// The maximum length.
        max: usize,
    },
    /// The key's entry cannot be read, so the rule could not decide.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The writer thread failed, and the engine is poisoned. Pending writes may or may not be on
    /// the disk.
    #[error("cannot write {file}; storage takes no more writes until the node is restarted")]
    Io {
        /// The file, relative to the data directory.
        file: String,
        /// What the system says.
        #[source]
        source: io::Error,
    },
}

impl WriteError {
    /// The code for users.
    pub fn status(&self) -> Status {
        match self {
            Self::Poisoned | Self::Io { .. } => Status::StorageFailed,
            Self::DiskFull => Status::DiskFull,
            Self::Overloaded => Status::Overloaded,
            Self::TooLarge { .. } => Status::ValueTooLarge,
            Self::Read(error) => error.status(),
        }
    }

    pub(crate) fn io(file: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let file = file.into();
        move |source| Self::Io { file, source }
    }

    /// Like [`io`](Self::io), but a full disk becomes [`WriteError::DiskFull`].
    pub(crate) fn io_or_full(file: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let file = file.into();
        move |source| {
            if is_disk_full(&source) {
                Self::DiskFull
            } else {
                Self::Io { file, source }
            }
        }
    }
}

impl From<FileError> for WriteError {
    fn from(error: FileError) -> Self {
        match OpenError::from(error) {
            OpenError::Io { file, source } => Self::Io { file, source },
            other => Self::Io {
                file: String::new(),
                source: io::Error::other(other),
            },
        }
    }
}

/// Why a moment could not be pinned.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PinError {
    /// There are too many pins.
    #[error("{max} scans are in progress already")]
    TooMany {
        /// The maximum number.
        max: usize,
    },
    /// Pins keep too much memory.
    #[error("scans in progress keep {kept_bytes} bytes in memory, more than {max}")]
    TooMuchMemory {
        /// Bytes that they keep.
        kept_bytes: u64,
        /// The maximum.
        max: u64,
    },
}

impl PinError {
    /// The code for users.
    pub fn status(&self) -> Status {
        Status::Overloaded
    }
}

/// Why a record could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The segment could not be read.
    #[error("{file} cannot be read at {offset}")]
    Io {
        /// The file, relative to the data directory.
        file: String,
        /// Where.
        offset: u64,
        /// What the system says.
        #[source]
        source: io::Error,
    },
    /// The bytes that were read are not those that were written.
    #[error("damaged: {0}")]
    Damaged(Damage),
    /// The segment does not exist. The place is not from this engine, or the entry has changed
    /// since.
    #[error("segment {} is gone", segment.0)]
    Gone {
        /// The segment.
        segment: SegmentId,
    },
    /// The frame there holds no record.
    #[error("the frame at {place:?} holds no record")]
    NoRecord {
        /// Where.
        place: Place,
    },
    /// The key holds another record by now.
    #[error("the key holds another record by now")]
    Superseded,
    /// The read would have to wait for the disk, and must not
    /// ([`Wait::Never`](crate::Wait::Never)).
    #[error("the read would have to wait for the disk")]
    WouldBlock,
}

impl ReadError {
    /// The code for users.
    pub fn status(&self) -> Status {
        match self {
            Self::Damaged(_) => Status::Corruption,
            Self::WouldBlock => Status::Overloaded,
            Self::Io { .. } | Self::Gone { .. } | Self::NoRecord { .. } | Self::Superseded => {
                Status::StorageFailed
            }
        }
    }
}

/// The contents make no sense, though their checksum is correct.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Malformed;
