//! [`Retention`]: the rules by which runs stay.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_protocol::Millis;

use crate::error::Error;
use crate::format::RunName;

/// Which runs stay: those that any rule keeps, and the last good run of each keyspace.
///
/// The rules count the runs of each keyspace apart. Times count back from the newest run, so no
/// more runs are removed once backups have stopped.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Retention {
    /// Keeps the runs that restore any moment of this period before the newest one: those that
    /// ended in it, and the run that was current at its start.
    pub within: Duration,
    /// The present time, if the caller has a clock. `within` counts back from it if the newest run
    /// claims to be later, so that a run with a wrong time does not displace all others. Without
    /// it, only a later run shows that unfinished work is abandoned.
    pub now: Option<Millis>,
    /// Keeps so many of the newest runs.
    pub last: usize,
    /// Keeps the last run of each of so many hours that have one.
    pub hourly: usize,
    /// The same for days in UTC.
    pub daily: usize,
    /// Unfinished work that has given no sign of life for this long is removed.
    pub abandoned_after: Duration,
    /// Whether to count only, and remove nothing.
    pub is_dry_run: bool,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            within: Duration::ZERO,
            now: None,
            last: 1,
            hourly: 0,
            daily: 0,
            abandoned_after: Duration::from_secs(24 * 3_600),
            is_dry_run: false,
        }
    }
}

impl Retention {
    /// Checks that a rule keeps something.
    ///
    /// # Errors
    /// Fails with [`Error::Invalid`] if all of them are zero.
    pub fn check(&self) -> Result<(), Error> {
        if self.within.is_zero() && [self.last, self.hourly, self.daily] == [0; 3] {
            let message = "a rule of 0 keeps nothing, and there is no other: add one, such as `--keep 7d`, or `--keep-last 1` for the newest run alone";
            return Err(Error::Invalid(message.to_owned()));
        }
        Ok(())
    }

    /// Returns the time from which periods count back, if the newest run ended at `newest`.
    pub(super) fn present(&self, newest: Millis) -> Millis {
        newest.min(self.now.unwrap_or(Millis::MAX))
    }

    /// Applies the rules to the runs of one keyspace, of which the best is first. `newest` is
    /// when the newest run of the store ended. Returns the runs that stay, each with its option.
    pub(super) fn kept(&self, runs: &[RunName], newest: Millis) -> Vec<(RunName, &'static str)> {
        let from = self.present(newest).minus(self.within);
        // After an outage, this run may have the only copy of keys that the outage has lost.
        let current = runs.iter().find(|it| it.ended <= from);
        let recent = runs.iter().filter(|it| it.ended >= from).chain(current);
        let recent = recent.filter(|_| !self.within.is_zero());
        let mut kept = Vec::from_iter(recent.map(|it| (*it, "--keep")));
        kept.extend(runs.iter().take(self.last).map(|it| (*it, "--keep-last")));
        for (count, millis, option) in [
            (self.hourly, 3_600_000, "--keep-hourly"),
            (self.daily, 86_400_000, "--keep-daily"),
        ] {
            let mut periods = BTreeSet::new();
            let lasts = runs.iter().filter(|it| periods.insert(it.ended.0 / millis));
            kept.extend(lasts.take(count).map(|it| (*it, option)));
        }
        kept
    }
}
