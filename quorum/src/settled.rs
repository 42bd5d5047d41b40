//! Finds records in the views of replicas, and tells decided records from mere proposals.

use dunlin_protocol::register::{Current, RecordView, View, combine};
use dunlin_protocol::{Ballot, Content, Quorums, Record, RecordHead, Stamp};

use crate::target::Target;

/// Returns the newest record in the views, which need not be a quorum. It leaves out pending
/// proposals that are not known to be chosen. A read below a quorum answers with this record, and
/// repair copies it (docs/protocol.md 2.2 and 2.6).
///
/// # Panics
/// If there is no view.
pub(crate) fn newest_settled(views: &[(usize, View)], quorums: &Quorums) -> Current {
    let combination = combine(views, quorums);
    if !combination.current.pending || combination.stable {
        return combination.current;
    }
    let records: Vec<_> = views
        .iter()
        .map(|(r, v)| {
            (
                *r,
                View {
                    pending: None,
                    ..v.clone()
                },
            )
        })
        .collect();
    combine(&records, quorums).current
}

/// Whether a read of a local majority must not leave out the pending proposal that the views show.
/// That is so while a region stops deciding alone: it has acknowledged writes without waiting for
/// their Commits (docs/protocol.md 2.10).
pub(crate) fn needs_proposer(views: &[(usize, View)], target: &Target) -> bool {
    let region = target.local_majority();
    region.is_some_and(|region| target.quorums.was_decided_in(region)) && {
        let combination = combine(views, &target.quorums);
        combination.current.pending && !combination.stable
    }
}

/// Returns the record or pending proposal with this stamp, if the view shows it and it is no stub.
pub(crate) fn value_at(view: &View, stamp: Stamp) -> Option<&RecordView> {
    view.records()
        .find(|record| record.head.stamp == stamp && !record.head.is_stub())
}

/// Returns the content of the record with this head, if any view carries it. One stamp names one
/// value, so it does not matter which view this is.
pub(crate) fn content_in(views: &[(usize, View)], head: &RecordHead) -> Option<Content> {
    if head.tombstone {
        return Some(Content::Tombstone);
    }
    views
        .iter()
        .filter_map(|(_, view)| value_at(view, head.stamp))
        .find_map(|record| record.content.clone())
}

/// Returns the whole record, if the views carry it. Plain records have no lineage (docs/protocol.md
/// 1.1).
pub(crate) fn whole_in(views: &[(usize, View)], current: &Current) -> Option<Record> {
    let found = current.find(views);
    let RecordHead {
        stamp,
        version,
        op_id,
        reach,
        expires_at,
        ..
    } = found.head;
    let lineage = if current.ballot.is_zero() {
        Vec::new()
    } else {
        let shown = views.iter().flat_map(|(_, view)| view.records());
        let mut same = shown.filter(|record| record.head.stamp == stamp);
        same.find_map(|record| record.lineage.clone())?
    };
    Some(Record {
        stamp,
        version,
        op_id,
        reach,
        expires_at,
        lineage,
        content: content_in(views, &found.head)?,
    })
}

/// Whether a replica with this view would store the record if it were sent an Install
/// (docs/protocol.md 1.3).
pub(crate) fn is_behind(view: &View, ballot: Ballot, head: &RecordHead) -> bool {
    let held = view.record.head.stamp;
    if ballot.is_zero() {
        return !view.is_serial() && held < head.stamp;
    }
    let hides = head.is_free_tombstone() && view.ballot.is_zero() && held.is_long_after(head.stamp);
    !hides && (view.ballot, held) < (ballot, head.stamp)
}
