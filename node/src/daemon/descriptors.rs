//! The limit on open files.

use dunlin_storage::Options;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises this process's limit on open files as far as allowed, and divides half of it among the
/// storage engines of its nodes. The other half is for connections.
///
/// The soft limit is often 1,024, for the sake of old programs. A process may raise it to the hard
/// limit without special rights.
pub(super) fn share<'a>(engines: impl ExactSizeIterator<Item = &'a mut Options>) {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    let limit = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => raised.current,
        Err(error) => {
            tracing::warn!(%error, limit = limit.current, "cannot raise the limit on open files");
            limit.current
        }
    };
    let half = limit.map_or(usize::MAX, |limit| {
        usize::try_from(limit / 2).unwrap_or(usize::MAX)
    });
    let part = half / engines.len().max(1);
    for options in engines {
        options.open_files = options.open_files.min(part).max(Options::MIN_OPEN_FILES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_is_raised_and_shared() {
        let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
        // Enough for the tests that run in the same process.
        let lowered = maximum.unwrap_or(4096).min(4096) - 1;
        setrlimit(
            Resource::Nofile,
            Rlimit {
                current: Some(lowered),
                maximum,
            },
        )
        .expect("a limit can be lowered");
        let mut engines = [(); 2].map(|()| Options {
            open_files: usize::MAX,
            ..Options::default()
        });
        share(engines.iter_mut());
        let Rlimit { current, .. } = getrlimit(Resource::Nofile);
        assert_eq!(current, maximum);
        assert_eq!(
            engines[1].open_files,
            maximum.map_or(usize::MAX, |maximum| maximum as usize / 2) / 2
        );
    }
}
