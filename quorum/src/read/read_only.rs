//! The steps of a quorum read whose replicas differ and cannot store anything, as on full disks
//! (docs/protocol.md 1.6).

use dunlin_protocol::register::{RecordView, RegisterReply, View, Want, combine};
use dunlin_protocol::{Answer, Ballot, Failure, Level, ReplicaSet, Stamp, Status};

use crate::settled::content_in;
use crate::target::{Scope, Target};

use super::{MAX_PLAIN_TRIES, Phase, Read, ReadEnding, remove};

/// The state of a read that asks all replicas and writes to none.
#[derive(Debug)]
pub(super) struct ReadOnly {
    /// The refusal that led here. The read ends with it if the views decide nothing.
    pub(super) failure: Failure,
    /// The record that the previous round has found, whose write has therefore begun.
    found: Option<Stamp>,
    rounds: u8,
}

/// The record that a quorum has reached, and that no quorum has passed.
struct Verdict {
    record: RecordView,
    ballot: Ballot,
    /// Whether it is chosen, or a quorum holds exactly this record.
    is_exact: bool,
}

impl Read {
    /// Replaces [`start`](Self::start) for a quorum read whose proposal the replicas have refused
    /// with `status`. The read writes nothing, and needs no proposer.
    pub fn start_read_only(&mut self, status: Status) {
        let target = self.candidates.target();
        self.read_only(target.refused(Some(status), ReplicaSet::EMPTY, false));
    }

    pub(super) fn read_only(&mut self, failure: Failure) {
        self.phase = Phase::ReadOnly(ReadOnly {
            failure,
            found: None,
            rounds: 1,
        });
        (self.hedge_at, self.repairs) = (None, false);
        self.ask_all();
    }

    fn ask_all(&mut self) {
        self.views.clear();
        self.candidates.restart();
        let want = if self.want_value {
            Want::VALUE
        } else {
            Want::HEAD
        };
        while let Some(replica) = self.candidates.next() {
            self.send_read(replica, want);
        }
    }

    pub(super) fn take_read_only(&mut self, replica: usize, answer: Answer) {
        let Phase::ReadOnly(state) = &mut self.phase else {
            return;
        };
        match answer {
            Answer::Reply(RegisterReply::View(view)) => {
                self.candidates.answer(replica);
                self.views.push((replica, view));
            }
            // This answers the write-back.
            Answer::Reply(_)
            | Answer::Refused {
                status: Status::DiskFull,
                ..
            } => return,
            Answer::Refused { .. } | Answer::NotSent | Answer::Lost => {}
        }
        remove(&mut self.outstanding, replica);
        let is_full = matches!(
            state.failure,
            Failure::Refused {
                status: Status::DiskFull,
                ..
            }
        );
        let verdict = judge(&self.views, self.candidates.target(), is_full).filter(|it| {
            self.candidates.is_met() && (it.record.content.is_some() || !self.want_value)
        });
        match verdict {
            Some(Verdict {
                record,
                ballot,
                is_exact,
            }) if is_exact || state.found == Some(record.head.stamp) => {
                self.end(ReadEnding::Found { record, ballot });
            }
            Some(verdict) if state.rounds < MAX_PLAIN_TRIES => {
                (state.found, state.rounds) = (Some(verdict.record.head.stamp), state.rounds + 1);
                self.ask_all();
            }
            _ if self.outstanding.is_empty() => {
                let failure = state.failure;
                self.end(ReadEnding::Failed(failure));
            }
            _ => {}
        }
    }
}

fn judge(views: &[(usize, View)], target: &Target, is_full: bool) -> Option<Verdict> {
    let mut rest = views.to_vec();
    while has_all_acknowledged(&rest, target) {
        let (shown, fast) = without_unchosen_fast(&rest, target);
        let top = combine(&shown, &target.quorums);
        if fast > Some(top.current.ballot) {
            // These replicas are no quorum, so P2 has left out a proposal that may be chosen.
            return None;
        }
        if !top.has_entry {
            // A ballot without a top entry belongs to a tombstone that was collected in part.
            let is_collected = rest.iter().any(|(_, it)| !it.ballot.is_zero());
            let mut plain = views.to_vec();
            plain.retain(|(_, it)| it.ballot.is_zero() && !(is_collected && it.is_serial()));
            plain.iter_mut().for_each(|(_, it)| it.pending = None);
            // A proposer may have found the value alive, so its expiry needs a decision (2.3).
            let mut verdict = judge_plain(plain, target, is_full)?;
            if verdict.record.head.expires_at.is_some() {
                verdict.ballot = views.iter().map(|(_, it)| it.promised).max()?;
            }
            return Some(verdict);
        }
        let ballot = top.current.ballot;
        if top.stable || views.iter().any(|(_, it)| it.ballot == ballot) {
            return Some(Verdict {
                record: with_content(top.current.find(&rest), views),
                ballot,
                is_exact: true,
            });
        }
        rest.retain(|(replica, _)| !top.holders.contains(*replica));
    }
    None
}

/// Removes the fast proposals that a deciding old replica lacks: they were not chosen before the
/// read, or that replica shows a later entry. Also returns the ballot of the one that remains.
fn without_unchosen_fast(
    views: &[(usize, View)],
    target: &Target,
) -> (Vec<(usize, View)>, Option<Ballot>) {
    if target.quorums.needs_all_survivors() {
        // F7: a survivor that lacks a proposal proves nothing.
        return (views.to_vec(), None);
    }
    let deciding = target.quorums.of_old(false).deciding();
    let voters = views
        .iter()
        .filter(|(replica, _)| deciding.contains(*replica));
    let mut ballots = voters.map(|(_, view)| view.fast_ballot());
    let first = ballots.next().flatten();
    let common = first.filter(|_| ballots.all(|it| it == first));
    let mut views = views.to_vec();
    for (_, view) in &mut views {
        view.pending
            .take_if(|it| it.ballot.is_fast() && Some(it.ballot) != common);
    }
    (views, common)
}

/// Finds the newest plain record that a quorum holds or has overwritten.
fn judge_plain(mut rest: Vec<(usize, View)>, target: &Target, is_full: bool) -> Option<Verdict> {
    let shown: ReplicaSet = rest.iter().map(|(replica, _)| *replica).collect();
    let mut reached = ReplicaSet::EMPTY;
    while has_all_acknowledged(&rest, target) {
        let top = combine(&rest, &target.quorums);
        reached = reached.or(top.holders);
        if target.quorums.is_quorum(reached) {
            return Some(Verdict {
                record: with_content(top.current.find(&rest), &rest),
                ballot: Ballot::ZERO,
                is_exact: target.quorums.is_quorum(top.holders),
            });
        }
        if !may_pass_over(shown.without(reached), target, is_full) {
            return None;
        }
        rest.retain(|(replica, _)| !top.holders.contains(*replica));
    }
    None
}

/// N4: whether the read may answer from `rest`, although the other replicas have a newer record. A
/// level above a quorum overlaps writes below one.
fn may_pass_over(rest: ReplicaSet, target: &Target, is_full: bool) -> bool {
    let exceeds_quorum = match target.level {
        Level::Count(count) => usize::from(count.get()) > target.replicas / 2 + 1,
        level => level == Level::All,
    };
    if !exceeds_quorum {
        true
    } else if is_full {
        // Reads keep working on full disks, unless a region may have acknowledged the record.
        let mut regions = target
            .quorums
            .all()
            .iter()
            .map(|it| target.quorums.region_of(it));
        regions.all(|region| {
            let (need, have) = target.quorums.count_in(region, region.without(rest));
            have < need
        })
    } else {
        target.is_met(rest)
    }
}

/// Whether these replicas together have every write that the level must see, or a newer one.
fn has_all_acknowledged(views: &[(usize, View)], target: &Target) -> bool {
    let shown: ReplicaSet = views.iter().map(|(replica, _)| *replica).collect();
    let quorums = target.quorums;
    // Otherwise a write may be on fewer replicas than a quorum, until they have copied it.
    let is_steady = quorums.of_new() == quorums;
    !shown.is_empty()
        && match target.scope {
            // Half of an even number is no quorum, but meets every quorum.
            Scope::All if is_steady => !quorums.is_possible(shown),
            Scope::All => quorums.is_quorum(shown),
            Scope::Within(_) | Scope::EachRegion => target.is_met(shown),
        }
}

fn with_content(record: &RecordView, views: &[(usize, View)]) -> RecordView {
    RecordView {
        content: content_in(views, &record.head),
        ..record.clone()
    }
}
