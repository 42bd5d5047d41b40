//! `Trace`: a hash over everything that happened.

use std::fmt;

use dunlin_protocol::Tick;

/// A running hash over the events of a run. Two runs of a seed must end with the same hash. If they
/// do not, something has an influence that the seed does not govern, such as a clock, a thread, or
/// the order of a hash map.
#[derive(Clone, Debug)]
pub(crate) struct Trace {
    hash: u64,
    events: u64,
    verbose: bool,
}

const START: u64 = 0xcbf2_9ce4_8422_2325;
const FACTOR: u64 = 0x9fb2_1c65_1e98_df25;

fn mix(hash: u64, word: u64) -> u64 {
    let hash = (hash ^ word).wrapping_mul(FACTOR);
    hash ^ (hash >> 29)
}

/// Returns a time in seconds, for messages.
pub(crate) fn seconds(at: Tick) -> f64 {
    at.0 as f64 / 1e9
}

/// Returns the hash of some bytes. It never changes between releases.
pub(crate) fn hash_bytes(bytes: &[u8]) -> u64 {
    let mut hash = mix(START, bytes.len() as u64);
    let (chunks, rest) = bytes.as_chunks();
    for chunk in chunks {
        hash = mix(hash, u64::from_le_bytes(*chunk));
    }
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    mix(hash, u64::from_le_bytes(last))
}

impl Trace {
    /// Creates an empty trace. `verbose` prints every event to stderr.
    pub(crate) fn new(verbose: bool) -> Self {
        Self {
            hash: START,
            events: 0,
            verbose,
        }
    }

    /// Adds an event with its time, its kind and its numbers. `text` is called only if events are
    /// printed.
    pub(crate) fn add(
        &mut self,
        at: Tick,
        kind: &'static str,
        numbers: &[u64],
        text: impl FnOnce() -> String,
    ) {
        self.events += 1;
        self.hash = mix(mix(self.hash, at.0), hash_bytes(kind.as_bytes()));
        for number in numbers {
            self.hash = mix(self.hash, *number);
        }
        if self.verbose {
            eprintln!("{:>13.6} {kind:<9} {}", at.0 as f64 / 1e9, text());
        }
    }

    /// Prints a remark that is not part of the hash, if events are printed.
    pub(crate) fn remark(&self, at: Tick, text: impl FnOnce() -> String) {
        if self.verbose {
            eprintln!("{:>13.6}           {}", at.0 as f64 / 1e9, text());
        }
    }

    /// Returns the hash of all events so far.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns the number of events so far.
    pub(crate) fn events(&self) -> u64 {
        self.events
    }
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash_of(events: &[(u64, &'static str, &[u64])]) -> u64 {
        let mut trace = Trace::new(false);
        events
            .iter()
            .for_each(|(at, kind, numbers)| trace.add(Tick(*at), kind, numbers, String::new));
        trace.hash()
    }

    #[test]
    fn every_part_of_an_event_counts() {
        let base = hash_of(&[(1, "frame", &[2, 3])]);
        assert_eq!(base, hash_of(&[(1, "frame", &[2, 3])]));
        for other in [
            &[(2, "frame", &[2, 3][..])][..],
            &[(1, "timer", &[2, 3])],
            &[(1, "frame", &[3, 2])],
            &[],
        ] {
            assert_ne!(base, hash_of(other));
        }
        assert_ne!(hash_bytes(b"abcdefgh"), hash_bytes(b"abcdefgh\0"));
        assert_ne!(hash_bytes(b"abc"), hash_bytes(b"abd"));
    }
}
