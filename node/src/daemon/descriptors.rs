//! The limit on open files.

use dunlin_storage::Options;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::config::{FrontEnd, HttpSection};

/// Descriptors that a node needs beside its segments and tables: sockets, small files, directories
/// that it syncs, and files with unsynced writes.
const SPARE_PER_NODE: usize = 64;

/// Raises this process's limit on open files as far as allowed, and divides half of it among the
/// storage engines of its nodes. Returns how many descriptors are left for connections.
///
/// The soft limit is often 1,024, for the sake of old programs. A process may raise it to the hard
/// limit without special rights.
pub(super) fn share<'a>(engines: impl ExactSizeIterator<Item = &'a mut Options>) -> usize {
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
    let mut left = limit.map_or(usize::MAX, |it| usize::try_from(it).unwrap_or(usize::MAX));
    let part = left / 2 / engines.len().max(1);
    for options in engines {
        options.open_files = options.open_files.min(part).max(Options::MIN_OPEN_FILES);
        left = left.saturating_sub(options.open_files + SPARE_PER_NODE.min(part / 2));
    }
    left
}

/// Lowers the connection limits, so that connections never take a descriptor that an engine needs.
/// If descriptors are scarce, each other front end gets an eighth, and HTTP the rest.
pub(super) fn limit_listeners(listeners: &mut [(FrontEnd, HttpSection)], mut descriptors: usize) {
    let (http, others): (Vec<_>, Vec<_>) = listeners
        .iter_mut()
        .partition(|(it, _)| *it == FrontEnd::Http);
    let wanted = http
        .first()
        .map_or(0, |(_, it)| it.max_connections + it.max_watches);
    let spare = descriptors.saturating_sub(wanted) / others.len().max(1);
    let max_connections = spare.max(descriptors / 8).max(1);
    for (front_end, section) in others {
        if section.max_connections > max_connections {
            tracing::warn!(
                max_connections,
                "the limit on open files allows fewer {} connections than configured: raise it with `ulimit -n` or LimitNOFILE",
                front_end.name()
            );
            section.max_connections = max_connections;
        }
        descriptors = descriptors.saturating_sub(section.max_connections);
    }
    for (_, section) in http {
        limit_http(section, descriptors);
    }
}

fn limit_http(http: &mut HttpSection, descriptors: usize) {
    let wanted = (http.max_connections, http.max_watches);
    let (max_connections, max_watches) = fit(http.max_connections, http.max_watches, descriptors);
    if (max_connections, max_watches) != wanted {
        tracing::warn!(
            max_connections,
            max_watches,
            "the limit on open files allows fewer HTTP connections and watches than configured: raise it with `ulimit -n` or LimitNOFILE"
        );
        (http.max_connections, http.max_watches) = (max_connections, max_watches);
    }
}

/// Divides descriptors between connections and watches. Each can have at least half.
fn fit(connections: usize, watches: usize, descriptors: usize) -> (usize, usize) {
    let watches = watches.min(descriptors - connections.min(descriptors / 2));
    (connections.min(descriptors - watches).max(1), watches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_and_watches_fit_into_what_the_engines_leave() {
        assert_eq!(fit(1_024, 2_048, 448), (224, 224));
        assert_eq!(fit(100, 2_048, 448), (100, 348));
        assert_eq!(fit(1_024, 8, 448), (440, 8));
        assert_eq!(fit(1_024, 2_048, 3_072), (1_024, 2_048));
        assert_eq!(fit(1_024, 2_048, 0), (1, 0));
    }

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
