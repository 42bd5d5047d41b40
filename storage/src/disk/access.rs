//! Reading, writing and growing files completely. A single system call may do only a part.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use dunlin_protocol::Canary;
use rustix::io::Errno;

use super::file::PAGES;
use super::{Disk, DiskFile, Wait};
use crate::error::ReadError;

/// If a read fails, pieces of these lengths are read instead, so that as little as possible is
/// lost.
const PIECES: [usize; 2] = [1 << 20, 4 << 10];
/// Stands for bytes that cannot be read. No frame, block or header with such bytes has a correct
/// checksum.
const UNREADABLE: u8 = 0xff;

/// Whether an error means that a part of the file cannot be read: a broken sector, or damage that
/// the file system itself has found.
///
/// Other errors say nothing about the file. The system may lack memory or descriptors, and the same
/// read succeeds later.
fn is_unreadable(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::IO) || is_lost(error)
}

/// Whether the file system has found its own damage. The same call fails again until the file
/// system is repaired. An I/O error (EIO) does not say that, because it may pass.
pub(crate) fn is_lost(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    #[cfg(target_os = "linux")]
    if errno == Some(Errno::UCLEAN) {
        return true;
    }
    errno == Some(Errno::BADMSG)
}

/// Opens an existing file. A file that the file system itself has lost is missing, too
/// ([`io::ErrorKind::NotFound`]).
pub(crate) fn open(disk: &dyn Disk, name: &str) -> io::Result<Arc<dyn DiskFile>> {
    disk.open(name).map_err(|error| {
        if is_lost(&error) {
            io::ErrorKind::NotFound.into()
        } else {
            error
        }
    })
}

/// Drops a whole file from the page cache, if it can be opened.
pub(crate) fn evict(disk: &dyn Disk, name: &str) {
    if let Ok(file) = disk.open(name)
        && let Ok(len) = file.len()
    {
        file.evict(0, len);
    }
}

/// Evicts the pages that begin in the next range of a sequential read, so that it checks the
/// device. That read then caches them again.
pub(crate) fn evict_ahead(file: &dyn DiskFile, next: Range<u64>) {
    let start = next.start.next_multiple_of(PAGES);
    if start < next.end {
        file.evict(start, next.end - start);
    }
}

/// Calls `read`, which reads and checks `len` bytes at `offset`. Damage counts only if a second
/// read from the device finds it, too.
pub(crate) fn read_twice<T>(
    file: &dyn DiskFile,
    wait: Wait,
    offset: u64,
    len: u64,
    read: impl Fn() -> Result<T, ReadError>,
) -> Result<T, ReadError> {
    match read() {
        first if Canary::FailedReadIsDamage.is_planted() => first,
        Err(ReadError::Damaged(_)) if wait == Wait::Never => Err(ReadError::WouldBlock),
        Err(ReadError::Damaged(_)) => {
            file.evict(offset, len);
            read()
        }
        first => first,
    }
}

/// Like [`read_past_damage`], but with [`Wait::Never`] it returns `None` instead of waiting for the
/// disk.
pub(crate) fn read_at(
    file: &dyn DiskFile,
    wait: Wait,
    offset: u64,
    buffer: &mut [u8],
) -> io::Result<Option<usize>> {
    match wait {
        Wait::Allowed => read_past_damage(file, offset, buffer).map(Some),
        Wait::Never => match file.try_read_at(offset, buffer) {
            // A read that may wait finds out whether the error is permanent.
            Err(error) if is_unreadable(&error) => Ok(None),
            tried => tried,
        },
    }
}

/// Reads up to the end of the file, even if a part of it cannot be read. That part becomes 0xff,
/// which fits no checksum, so it is found like any other damage.
pub fn read_past_damage(file: &dyn DiskFile, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    read_around(file, offset, buffer, &mut Vec::new())
}

/// Like [`read_past_damage`], and adds the ranges that cannot be read to `unreadable`.
///
/// An I/O error may be transient. A running node gets here only with one that has lasted (see
/// [`failed_read`](super::failed_read)), and an opening reads everything again before it judges.
fn read_around(
    file: &dyn DiskFile,
    offset: u64,
    buffer: &mut [u8],
    unreadable: &mut Vec<Range<u64>>,
) -> io::Result<usize> {
    read_pieces(file, offset, buffer, &PIECES, unreadable)
}

fn read_pieces(
    file: &dyn DiskFile,
    offset: u64,
    buffer: &mut [u8],
    pieces: &[usize],
    unreadable: &mut Vec<Range<u64>>,
) -> io::Result<usize> {
    match file.read_at(offset, buffer) {
        Err(error) if is_unreadable(&error) => {}
        read => return read,
    }
    let Some((len, smaller)) = pieces.split_first() else {
        buffer.fill(UNREADABLE);
        unreadable.push(offset..offset + buffer.len() as u64);
        return Ok(buffer.len());
    };
    let mut read = 0;
    while read < buffer.len() {
        // Pieces are aligned to the disk's blocks.
        let at = offset + read as u64;
        let rest = len - (at % *len as u64) as usize;
        let end = buffer.len().min(read + rest);
        let of_piece = read_pieces(file, at, &mut buffer[read..end], smaller, unreadable)?;
        read += of_piece;
        if read < end {
            break;
        }
    }
    Ok(read)
}

/// The bytes of a file.
#[derive(Default)]
pub(crate) struct WholeFile {
    pub(crate) bytes: Vec<u8>,
    /// The ranges that could not be read.
    pub(crate) unreadable: Vec<Range<u64>>,
}

/// Reads the first `max` bytes of a file, or all of them.
pub(crate) fn read_all(file: &dyn DiskFile, max: u64) -> io::Result<WholeFile> {
    read_into(file, max, Vec::new())
}

/// Like [`read_all`], into a buffer that was in use before.
pub(crate) fn read_into(
    file: &dyn DiskFile,
    max: u64,
    mut bytes: Vec<u8>,
) -> io::Result<WholeFile> {
    let len = file.len()?.min(max);
    let len = usize::try_from(len).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
    if bytes.capacity() < len {
        bytes = vec![0; len]
    } else {
        bytes.resize(len, 0)
    }
    let mut unreadable = Vec::new();
    let read = read_around(file, 0, &mut bytes, &mut unreadable)?;
    bytes.truncate(read);
    Ok(WholeFile { bytes, unreadable })
}

/// Writes all bytes. After an error, a part of them may have been written.
///
/// A short write is no error: a disk that fills up takes what fits, and only the next write fails.
pub fn write_all(file: &dyn DiskFile, offset: u64, bytes: &[u8]) -> io::Result<()> {
    let mut written = 0;
    while written < bytes.len() {
        match file.write_at(offset + written as u64, &bytes[written..]) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(n) => written += n,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

pub(crate) fn write_zeros(file: &dyn DiskFile, offset: u64, len: u64) -> io::Result<()> {
    static ZEROS: [u8; 256 << 10] = [0; 256 << 10];
    let mut written = 0;
    while written < len {
        let piece = (len - written).min(ZEROS.len() as u64);
        write_all(file, offset + written, &ZEROS[..piece as usize])?;
        written += piece;
    }
    Ok(())
}

/// Makes a file at least `len` bytes long. The new part has space on the disk and reads as zeros.
/// Existing bytes are never touched. After an error the file is as long as before.
pub(crate) fn grow(file: &dyn DiskFile, len: u64) -> io::Result<()> {
    let end = file.len()?;
    if len <= end {
        return Ok(());
    }
    let grown = match file.preallocate(end, len - end) {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            fill_with_zeros(file, end, len - end)
        }
        allocated => allocated,
    };
    grown.or_else(|error| {
        // The part that did fit is freed.
        file.truncate(end)?;
        Err(error)
    })
}

/// Allocates space by writing zeros, for file systems that have no other way.
fn fill_with_zeros(file: &dyn DiskFile, from: u64, len: u64) -> io::Result<()> {
    // If this sync fails, earlier writes may be lost. That is worse than a full disk, so the error
    // has another kind.
    file.sync().map_err(io::Error::other)?;
    write_zeros(file, from, len)?;
    // A network file system or a thin volume only promises space until this succeeds.
    file.sync()
}

#[cfg(test)]
mod tests {
    use super::super::MemoryDisk;
    use super::*;

    #[test]
    fn unreadable_ranges_are_exact_to_the_block() {
        let disk = MemoryDisk::new();
        disk.insert("a", &vec![7; 3 << 20]);
        let file = disk.open("a").expect("opens");
        disk.break_range("a", (1 << 20) + 5000..(1 << 20) + 5001);
        let WholeFile { bytes, unreadable } = read_all(&*file, u64::MAX).expect("reads");
        let broken = (1 << 20) + 4096..(1 << 20) + 8192;
        assert_eq!((bytes.len(), unreadable.len()), (3 << 20, 1));
        assert_eq!(unreadable[0], broken.start as u64..broken.end as u64);
        assert!(
            bytes
                .iter()
                .enumerate()
                .all(|(at, byte)| *byte == if broken.contains(&at) { UNREADABLE } else { 7 })
        );
        assert!(
            read_at(&*file, Wait::Never, broken.start as u64, &mut [0; 9])
                .is_ok_and(|read| read.is_some())
        );
        assert_eq!(
            read_at(&*file, Wait::Never, broken.start as u64, &mut [0; 4096]).expect("reads"),
            None
        );
    }

    #[test]
    fn a_file_grows_as_a_whole_and_keeps_its_contents() {
        for (refuses, delays) in [(false, false), (true, false), (true, true)] {
            let disk = MemoryDisk::new();
            disk.refuse_allocation(refuses);
            disk.delay_allocation(delays);
            let file = disk.create("a").expect("creates");
            write_all(&*file, 0, b"hello").expect("writes");
            grow(&*file, 3).expect("is long enough");
            disk.set_capacity(Some(1000));
            for (len, fits) in [(900, true), (1001, false), (1000, true)] {
                let before = file.len().expect("has one");
                let grown = grow(&*file, len);
                assert_eq!(
                    grown.err().map(|error| error.kind()),
                    (!fits).then_some(io::ErrorKind::StorageFull)
                );
                assert_eq!(
                    file.len().expect("has one"),
                    if fits { len } else { before }
                );
            }
            let bytes = disk.contents("a").expect("there");
            assert!(&bytes[..5] == b"hello" && bytes[5..].iter().all(|byte| *byte == 0));
            write_all(&*file, 5, &[1; 995])
                .and_then(|()| file.sync())
                .expect("the room is there");
        }
    }
}
