//! What the results of system calls mean: which ones are retried, and which ones are not believed.

use std::io;
use std::time::Duration;

use rustix::io::Errno;

/// Backoff while the kernel lacks memory.
const BACKOFF: Duration = Duration::from_millis(10);

/// Repeats a call while it is interrupted or the kernel lacks memory. Never pass a sync: a second
/// one may succeed although the data are lost.
#[expect(
    clippy::disallowed_methods,
    reason = "no event tells that a shortage has ended"
)]
pub(super) fn retry<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        let result = call();
        match result.as_ref().err().and_then(Errno::from_io_error) {
            Some(Errno::INTR) => {}
            Some(Errno::NOMEM | Errno::AGAIN | Errno::NOBUFS) => std::thread::sleep(BACKOFF),
            _ => return result,
        }
    }
}

/// Calls `read` until the buffer is full or the file ends. Returns `None` if it returns 0 before
/// the end of the file, as `preadv2` may on Linux 5.9 and 5.10: see readv(2).
pub(super) fn fill(
    offset: u64,
    buffer: &mut [u8],
    mut read: impl FnMut(u64, &mut [u8]) -> io::Result<usize>,
    file_len: impl FnOnce() -> io::Result<u64>,
) -> io::Result<Option<usize>> {
    let mut filled = 0;
    while filled < buffer.len() {
        let at = offset + filled as u64;
        match read(at, &mut buffer[filled..])? {
            0 => return Ok((at >= file_len()?).then_some(filled)),
            len => filled += len,
        }
    }
    Ok(Some(filled))
}

/// Like [`fill`], but retries after an early 0, and fails with EIO after the third.
pub(super) fn fill_or_fail(
    offset: u64,
    buffer: &mut [u8],
    mut read: impl FnMut(u64, &mut [u8]) -> io::Result<usize>,
    file_len: impl Fn() -> io::Result<u64>,
) -> io::Result<usize> {
    // The file may have grown just after a read has found its end.
    for _ in 0..3 {
        if let Some(len) = fill(offset, buffer, &mut read, &file_len)? {
            return Ok(len);
        }
    }
    Err(Errno::IO.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_interruptions_and_shortages_are_retried() {
        let succeeds_after = |errno: Errno| {
            let mut results = vec![Ok(()), Err(errno.into())];
            retry(|| results.pop().expect("at most two calls")).is_ok()
        };
        assert!(
            [Errno::INTR, Errno::NOMEM, Errno::AGAIN]
                .into_iter()
                .all(succeeds_after)
        );
        assert!(![Errno::IO, Errno::NOSPC].into_iter().any(succeeds_after));
    }

    #[test]
    fn an_early_zero_is_not_the_end_of_the_file() {
        let read = |at, _: &mut [u8]| Ok(usize::from(at < 5));
        let filled = |len| fill(2, &mut [0; 8], read, || Ok(len)).expect("reads");
        assert_eq!((filled(5), filled(6)), (Some(3), None));
    }
}
