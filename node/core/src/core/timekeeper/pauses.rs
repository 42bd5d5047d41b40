//! [`Pauses`]: time that the monotonic clock may have missed.

use std::time::Duration;

use dunlin_protocol::Tick;

/// Maximum number of pauses that are remembered separately.
const MAX_PAUSES: usize = 8;

/// The suspected pauses of this machine: when each was noticed, and its length.
#[derive(Debug, Default)]
pub(crate) struct Pauses(Vec<(Tick, Duration)>);

impl Pauses {
    pub(super) fn note(&mut self, noticed: Tick, length: Duration) {
        if self.0.len() == MAX_PAUSES {
            // This can only make evidence seem older.
            let (_, oldest) = self.0.remove(0);
            self.0[0].1 = self.0[0].1.saturating_add(oldest);
        }
        self.0.push((noticed, length));
    }

    /// Returns when the latest pause was noticed.
    pub(crate) fn last_noticed(&self) -> Option<Tick> {
        self.0.last().map(|(noticed, _)| *noticed)
    }

    /// Moves the time of some evidence back by the pauses since then, so that its age includes
    /// them. Returns `None` if the result is before the node's start.
    pub(crate) fn backdate(&self, time: Tick) -> Option<Tick> {
        let mut later = self.0.iter().filter(|(noticed, _)| *noticed >= time);
        later.try_fold(time, |time, (_, length)| {
            let nanos = u64::try_from(length.as_nanos()).ok()?;
            time.0.checked_sub(nanos).map(Tick)
        })
    }
}
