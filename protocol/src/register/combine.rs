//! What the views of several replicas say together: P2 of docs/protocol.md 1.5, and the judgement
//! of a quorum read (1.6).

use crate::hooks::canary::Canary;
use crate::record::RecordHead;
use crate::time::{Ballot, Stamp};
use crate::topology::{Quorums, ReplicaSet};

use super::view::{RecordView, View};

/// The current record, and where the views show it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Current {
    /// The number of a replica that shows the record.
    pub replica: usize,
    /// Whether that replica shows it as its pending proposal.
    pub pending: bool,
    /// The ballot, or zero if the record is plain or absent.
    pub ballot: Ballot,
    /// The stamp.
    pub stamp: Stamp,
}

impl Current {
    /// Returns the record from the views in which it was found.
    pub fn find<'a>(&self, views: &'a [(usize, View)]) -> &'a RecordView {
        let (_, view) = views
            .iter()
            .find(|(replica, _)| *replica == self.replica)
            .expect("found in these views");
        match (&view.pending, self.pending) {
            (Some(pending), true) => &pending.record,
            _ => &view.record,
        }
    }
}

/// The result of P2: the current record, and whether it is stable.
///
/// The **top entry** is the record with a ballot, or the pending proposal, that has the highest
/// ballot in the views. A fast pending proposal counts only if a quorum of the old replicas shows
/// it, or by F7 after an accepted loss.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Combination {
    /// The current record: `cur` in P2.
    pub current: Current,
    /// Whether the current record is the top entry. Otherwise there is none.
    pub has_entry: bool,
    /// Whether a replica has committed the top entry.
    pub committed: bool,
    /// The replicas with an entry of the same ballot. Without a top entry, the replicas that hold
    /// the current record as a plain one.
    pub holders: ReplicaSet,
    /// Whether the record is decided, so that it can be answered without a proposal.
    pub stable: bool,
    /// Whether all views show the current record, and no pending proposal. Then all are in sync.
    pub uniform: bool,
    /// The highest stamp, reach or ballot in the views. New stamps and ballots must be higher.
    pub seen: Stamp,
}

/// Finds the current record in the views of a quorum. Each view comes with the number of its
/// replica, and each replica comes once.
///
/// # Panics
/// If there is no view.
pub fn combine(views: &[(usize, View)], quorums: &Quorums) -> Combination {
    let mut entry =
        highest_entry(views, quorums).filter(|entry| !was_dropped_in_part(entry, views));
    if quorums.needs_all_survivors() && !Canary::RecoveryDropsFastWrite.is_planted() {
        entry = fast_successor(entry.unwrap_or_else(|| newest_plain(views)), views).or(entry);
    }
    let seen = views
        .iter()
        .map(|(_, v)| v.highest_stamp())
        .max()
        .expect("at least one view");
    let (current, committed, holders, stable) = match entry {
        Some(current) => {
            let holds = |v: &View| {
                v.ballot == current.ballot
                    || v.pending
                        .as_ref()
                        .is_some_and(|p| p.ballot == current.ballot)
            };
            let holders: ReplicaSet = views
                .iter()
                .filter(|(_, v)| holds(v))
                .map(|(r, _)| *r)
                .collect();
            let committed = !current.pending;
            let is_chosen = if current.ballot.is_fast() {
                quorums.deciding().without(holders).is_empty()
            } else {
                quorums.is_quorum(holders)
            };
            (current, committed, holders, committed || is_chosen)
        }
        None => {
            let current = newest_plain(views);
            let same = |v: &View| v.ballot.is_zero() && v.record.head.stamp == current.stamp;
            let holders: ReplicaSet = views
                .iter()
                .filter(|(_, v)| same(v))
                .map(|(r, _)| *r)
                .collect();
            // A record with a ballot counts here, too: a tombstone that was dropped at some
            // replicas makes a difference.
            let stable = views
                .iter()
                .all(|(_, v)| v.record.head.stamp == current.stamp);
            (current, false, holders, stable)
        }
    };
    let uniform = views.iter().all(|(_, v)| {
        v.pending.is_none() && v.ballot == current.ballot && v.record.head.stamp == current.stamp
    });
    Combination {
        current,
        has_entry: entry.is_some(),
        committed,
        holders,
        stable,
        uniform,
        seen,
    }
}

/// Returns the top entry. If a record and a pending proposal share a ballot, this is the record.
fn highest_entry(views: &[(usize, View)], quorums: &Quorums) -> Option<Current> {
    // F2 of 1.13: no Prepare preceded a fast proposal. Only a quorum that accepted it proves that
    // it follows the current record.
    let is_entry = |ballot: Ballot| {
        let holders = views
            .iter()
            .filter(|(_, v)| v.fast_ballot() == Some(ballot));
        !ballot.is_fast() || quorums.is_quorum_of_old(holders.map(|(r, _)| *r).collect())
    };
    let mut best: Option<Current> = None;
    let mut offer = |found: Current| {
        let better = match &best {
            None => true,
            Some(b) => {
                found.ballot > b.ballot || found.ballot == b.ballot && b.pending && !found.pending
            }
        };
        if better {
            best = Some(found);
        }
    };
    for (replica, view) in views {
        if let Some(pending) = &view.pending
            && is_entry(pending.ballot)
        {
            let stamp = pending.record.head.stamp;
            offer(Current {
                replica: *replica,
                pending: true,
                ballot: pending.ballot,
                stamp,
            });
        }
        if !view.ballot.is_zero() {
            offer(Current {
                replica: *replica,
                pending: false,
                ballot: view.ballot,
                stamp: view.record.head.stamp,
            });
        }
    }
    best
}

/// Returns the latest fast proposal that follows `base` (F7 of 1.13). A survivor that lacks it may
/// be empty or salvaged, and so proves nothing: the proposal may have been acknowledged.
fn fast_successor(base: Current, views: &[(usize, View)]) -> Option<Current> {
    let following = views.iter().filter_map(|(replica, view)| {
        let pending = view.pending.as_ref().filter(|it| it.ballot.is_fast())?;
        (view.record.head.stamp == base.stamp && pending.ballot > base.ballot).then_some(Current {
            replica: *replica,
            pending: true,
            ballot: pending.ballot,
            stamp: pending.record.head.stamp,
        })
    });
    following.max_by_key(|it| it.ballot)
}

/// Whether the top entry is a tombstone that some replicas have dropped, and the key was written
/// there since. The plain record then counts.
///
/// A tombstone is dropped hours after it was made. A plain record that is only a little later comes
/// from a replica that missed the tombstone and has a fast clock, and does not count.
fn was_dropped_in_part(entry: &Current, views: &[(usize, View)]) -> bool {
    let written_again =
        |v: &View| v.ballot.is_zero() && v.record.head.stamp.is_long_after(entry.stamp);
    !entry.pending
        && entry.find(views).head.is_free_tombstone()
        && views.iter().any(|(_, v)| written_again(v))
}

/// Returns the plain record of the highest stamp. A value goes before its own stub, so that one
/// replica's clock does not end a value that the others hold (2.3).
fn newest_plain(views: &[(usize, View)]) -> Current {
    let plain = views.iter().filter(|(_, v)| v.ballot.is_zero());
    let newest = plain.max_by_key(|(r, v)| {
        (
            v.record.head.stamp,
            v.record.head.reach,
            !v.record.head.is_stub(),
            std::cmp::Reverse(*r),
        )
    });
    match newest {
        Some((replica, v)) => Current {
            replica: *replica,
            pending: false,
            ballot: Ballot::ZERO,
            stamp: v.record.head.stamp,
        },
        // If no view had ballot zero, there would be a top entry. One that was set aside has a
        // plain record above it.
        None => unreachable!("views without an entry have a plain one"),
    }
}

/// Whether a replica with the view `own` holds the record that another one shows with this ballot
/// and head, or one that wins over it by P2. Pending proposals do not count.
///
/// A serial tombstone and a plain record long after it do not cover each other. The plain one wins
/// by the exception of P2, but loses to any older value with a ballot that a third replica holds.
/// An Install answers `Unsettled` in both directions, and a proposer has to decide.
pub fn covers(own: &View, ballot: Ballot, head: &RecordHead) -> bool {
    let held = &own.record.head;
    match (own.ballot.is_zero(), ballot.is_zero()) {
        (false, true) => !(held.is_free_tombstone() && head.stamp.is_long_after(held.stamp)),
        _ => (own.ballot, held.stamp) >= (ballot, head.stamp),
    }
}

/// What a quorum read does next (1.6).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadJudgement {
    /// Answer with this record.
    Answer(Current),
    /// The key is plain, and the replicas differ. Write this record to a quorum, then answer with
    /// it.
    WriteBack(Current),
    /// Only a proposer can tell what the key holds.
    Propose,
}

/// Judges what a quorum read does with the views of a quorum.
pub fn judge_read(views: &[(usize, View)], quorums: &Quorums) -> ReadJudgement {
    let combination = combine(views, quorums);
    if views.iter().any(|(_, v)| v.is_serial()) {
        return if combination.has_entry && combination.stable {
            ReadJudgement::Answer(combination.current)
        } else {
            ReadJudgement::Propose
        };
    }
    if combination.stable {
        ReadJudgement::Answer(combination.current)
    } else {
        ReadJudgement::WriteBack(combination.current)
    }
}
