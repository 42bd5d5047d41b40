//! `Reserve`: a file that keeps space on the disk.
//!
//! The file RESERVE is allocated and never written. When something important finds the disk full,
//! the file is cut to nothing, and its space is free.

use std::io;
use std::sync::Arc;

use super::{Disk, DiskFile, grow};
use crate::error::{OpenError, WriteError, is_disk_full};

pub(crate) const RESERVE: &str = "RESERVE";

/// The file RESERVE, as this process has allocated it.
#[derive(Default)]
pub(crate) struct Reserve {
    file: Option<Arc<dyn DiskFile>>,
    len: u64,
    /// Maintenance or the log uses the reserved space now.
    pub(crate) is_lent: bool,
}

impl Reserve {
    /// Whether there is space that can be lent.
    pub(crate) fn has_space(&self) -> bool {
        self.len > 0 && !self.is_lent
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.len
    }

    /// Releases the space to the disk, for maintenance or the log. Returns `false` if there is
    /// none.
    pub(crate) fn lend(&mut self) -> Result<bool, WriteError> {
        let Some(file) = self.file.as_ref().filter(|_| self.has_space()) else {
            return Ok(false);
        };
        file.truncate(0).map_err(WriteError::io(RESERVE))?;
        (self.len, self.is_lent) = (0, true);
        Ok(true)
    }

    /// Makes the file `len` bytes long, growing it in steps. A file that is up to `slack` bytes
    /// longer stays as it is. Returns `false` if the disk is full.
    pub(crate) fn resize(
        &mut self,
        disk: &dyn Disk,
        len: u64,
        slack: u64,
        step: u64,
    ) -> Result<bool, WriteError> {
        let mut resize = || {
            let file = match &self.file {
                Some(file) => file,
                None => self.file.insert(disk.create(RESERVE)?),
            };
            if self.len > len + slack {
                file.truncate(len)?;
                self.len = len;
            }
            while self.len < len {
                let more = step.min(len - self.len);
                grow(&**file, self.len + more)?;
                self.len += more;
            }
            Ok(())
        };
        match resize() {
            Ok(()) => Ok(true),
            Err(error) if is_disk_full(&error) => Ok(false),
            Err(error) => Err(WriteError::io(RESERVE)(error)),
        }
    }
}

/// Removes the file that an earlier process left. Recovery may need its space.
pub(crate) fn remove_reserve(disk: &dyn Disk) -> Result<(), OpenError> {
    match disk.remove(RESERVE) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(OpenError::io(RESERVE)(error)),
        _ => Ok(()),
    }
}
