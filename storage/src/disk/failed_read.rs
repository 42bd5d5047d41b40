//! `FailedRead`: tells a transient I/O error from a broken sector.
//!
//! EIO fails one request, and says nothing about the data: a path to the disk may just be switched.
//! The read is retried every second. Only if it keeps failing while the disk serves other reads are
//! the file's unreadable bytes treated as damage.

/// Number of failed retries after which an error is permanent.
const PERMANENT_AFTER: u32 = 20;

/// The first read of a file that failed with EIO, and has not succeeded since.
#[derive(Clone, Copy)]
pub(super) struct FailedRead {
    pub(super) offset: u64,
    pub(super) len: usize,
    /// Whether a retry has failed, too.
    pub(super) is_repeated: bool,
    /// Number of consecutive retries that failed while the disk served other reads.
    retries: u32,
}

impl FailedRead {
    pub(super) fn new(offset: u64, len: usize) -> Self {
        Self {
            offset,
            len,
            is_repeated: false,
            retries: 0,
        }
    }

    pub(super) fn is_permanent(&self) -> bool {
        self.retries >= PERMANENT_AFTER
    }

    /// Notes a failed retry. Returns whether the error has just become permanent.
    pub(super) fn fail_again(&mut self, is_disk_readable: bool) -> bool {
        self.is_repeated = true;
        self.retries = if is_disk_readable {
            self.retries.saturating_add(1)
        } else {
            0
        };
        self.retries == PERMANENT_AFTER
    }
}
