//! [`Schedules`]: the backups that the cluster makes automatically, and whose turn it is.
//!
//! Each replica of the record may run them. A claim only saves work: concurrent runs are safe.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::time::{Millis, Stamp};

/// How often a node checks that it can use a target, and how often after a failure.
const CHECK_PERIODS: (Duration, Duration) = (Duration::from_secs(3_600), Duration::from_secs(60));
/// The first backoff after a failed run. It doubles up to the schedule's period.
const BACKOFF: Duration = Duration::from_secs(30);
/// How much longer the node of a failed run waits, so that another one tries first.
const HANDICAP: Duration = Duration::from_secs(15);

/// The record with all schedules.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Schedules {
    /// The schedules, by the names of their targets.
    pub by_target: BTreeMap<String, Schedule>,
    /// The target whose schedule this write sets or removes, for the audit log.
    pub changed: Option<String>,
}

/// How one target gets its runs, and what became of them.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Schedule {
    /// Tells it from the schedules that it has replaced. It has the time of its creation.
    pub id: Stamp,
    /// The time from the beginning of one run to that of the next.
    pub period: Duration,
    /// The names of the keyspaces. If there are none, all are saved.
    pub keyspaces: Vec<String>,
    /// Whether each run holds transactions.
    pub holds_transactions: bool,
    /// Maximum read throughput in bytes per second, if it is not the default.
    pub rate: Option<u64>,
    /// A prune keeps all runs within this time.
    pub keep: Duration,
    /// It also keeps so many of the last runs, of hourly ones and of daily ones.
    pub keep_counts: (usize, usize, usize),
    /// The `AWS_*` variables, with their secrets.
    pub variables: BTreeMap<String, String>,
    /// Whether each node uses its machine's cloud credentials.
    pub asks_instance: bool,
    /// The text of the identity file, if the target is encrypted: a secret.
    pub identity: Option<String>,
    /// Each node's last check of its access to the target.
    pub checks: BTreeMap<NodeId, Attempt>,
    /// The node that is making a run, and when it last said so.
    pub claim: Option<(NodeId, Millis)>,
    /// The last run that ended, and its node.
    pub last: Option<(NodeId, Attempt)>,
    /// The number of consecutive runs that have failed.
    pub failures: u32,
    /// When the last complete run began.
    pub complete: Option<Millis>,
}

/// A check or a run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Attempt {
    /// When it began, or when it failed.
    pub at: Millis,
    /// Why it failed.
    pub error: Option<String>,
}

impl Attempt {
    /// Maximum number of characters of an error.
    const MAX_ERROR: usize = 500;

    /// Notes an attempt.
    pub fn new(at: Millis, error: Option<impl ToString>) -> Self {
        let error = error.map(|it| it.to_string().chars().take(Self::MAX_ERROR).collect());
        Self { at, error }
    }
}

impl Schedules {
    /// The key of the record.
    pub const KEY: &[u8] = b"backup-schedules";
    /// Maximum number of schedules.
    pub const MAX: usize = 8;

    /// Reads the record. Anything else counts as empty.
    pub fn from_bytes(record: &[u8]) -> Self {
        rmp_serde::from_slice(record).unwrap_or_default()
    }

    /// Writes the record.
    pub fn to_bytes(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(self).expect("memory takes every record")
    }

    /// Sets or removes a schedule, and returns the earlier one.
    pub fn replace(&mut self, target: &str, new: Option<Schedule>) -> Option<Schedule> {
        let (is_set, earlier) = (new.is_some(), self.by_target.remove(target));
        self.by_target.extend(new.map(|it| (target.to_owned(), it)));
        self.changed = (is_set || earlier.is_some()).then(|| target.to_owned());
        earlier
    }

    /// Returns whether a node has a check or a run to make.
    pub fn have_work(&self, node: NodeId, now: Millis) -> bool {
        let mut all = self.by_target.values();
        all.any(|it| it.needs_check(node, now) || it.is_due(node, now))
    }
}

impl Schedule {
    /// How long a claim lasts without a renewal.
    pub const CLAIM_TTL: Duration = Duration::from_secs(30);

    /// Returns whether a node should check its access to the target.
    pub fn needs_check(&self, node: NodeId, now: Millis) -> bool {
        self.checks.get(&node).is_none_or(|it| {
            let (usual, after_failure) = CHECK_PERIODS;
            has_passed(
                it.error.as_ref().map_or(usual, |_| after_failure),
                it.at,
                now,
            )
        })
    }

    /// Returns whether a node should begin a run.
    pub fn is_due(&self, node: NodeId, now: Millis) -> bool {
        let has_access = self.checks.get(&node).is_some_and(|it| it.error.is_none());
        let is_due = self.last.as_ref().is_none_or(|(by, last)| {
            let backoff = BACKOFF * (1 << self.failures.saturating_sub(1).min(12));
            let wait = match last.error {
                None => self.period,
                Some(_) => backoff.min(self.period) + HANDICAP * u32::from(*by == node),
            };
            has_passed(wait, last.at, now)
        });
        has_access && is_due && self.runner(now).is_none()
    }

    /// Returns the node that is making a run.
    pub fn runner(&self, now: Millis) -> Option<NodeId> {
        let (node, at) = self.claim?;
        (!has_passed(Self::CLAIM_TTL, at, now)).then_some(node)
    }

    /// Notes the end of a run.
    pub fn end(&mut self, node: NodeId, run: Attempt) {
        self.claim.take_if(|(by, _)| *by == node);
        if run.error.is_none() {
            (self.failures, self.complete) = (0, Some(run.at));
        } else {
            self.failures = self.failures.saturating_add(1);
        }
        self.last = Some((node, run));
    }

    /// Returns the age of the last complete run, or else that of the schedule.
    pub fn age(&self, now: Millis) -> Duration {
        now.since(self.complete.unwrap_or(self.id.wall()))
    }

    /// Returns a sentence for the last run if it failed, and for each node without access.
    pub fn problems(&self) -> impl Iterator<Item = String> {
        let run = self.last.iter().filter_map(|(node, it)| {
            Some(format!(
                "the last run, on node {node}, failed: {}",
                it.error.as_ref()?
            ))
        });
        run.chain(self.checks.iter().filter_map(|(node, it)| {
            Some(format!(
                "node {node} cannot use the target: {}",
                it.error.as_ref()?
            ))
        }))
    }
}

/// A time far in the future has passed too, or a clock that was set back would stop all backups.
fn has_passed(wait: Duration, since: Millis, now: Millis) -> bool {
    now.since(since) >= wait || since.since(now) > 2 * Schedule::CLAIM_TTL
}

impl fmt::Debug for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Schedule");
        shown.field("last", &self.last).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_node_takes_over_after_a_failure_a_silence_or_a_clock_step() {
        let at = |seconds: u64| Millis(1_000_000 + seconds * 1_000);
        let passed = |seconds| Attempt::new(at(seconds), None::<&str>);
        let mut schedule = Schedule {
            period: Duration::from_secs(600),
            checks: [1, 2].map(|it| (NodeId(it), passed(0))).into(),
            ..Schedule::default()
        };
        let due =
            |it: &Schedule, now| Vec::from_iter((1..4).filter(|n| it.is_due(NodeId(*n), at(now))));
        schedule.claim = Some((NodeId(1), at(0)));
        assert_eq!(
            (due(&schedule, 29), due(&schedule, 30)),
            (vec![], vec![1, 2])
        );
        schedule.end(NodeId(1), Attempt::new(at(100), Some("no space")));
        assert_eq!(
            (due(&schedule, 129), due(&schedule, 130)),
            (vec![], vec![2])
        );
        schedule.end(NodeId(2), passed(200));
        assert_eq!(
            (due(&schedule, 799), due(&schedule, 800)),
            (vec![], vec![1, 2])
        );
        assert_eq!(due(&schedule, 0), [1, 2]);
    }
}
