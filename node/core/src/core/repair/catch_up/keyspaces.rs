//! Takes a [`List`] through the keyspaces of its group.
//!
//! It first asks the peer for the root of each keyspace, and skips those that are equal. Keyspaces
//! with few changes then share a request.

use dunlin_protocol::message::{AskBlocks, AskChanges, PeerRequest, RepairRequest, Unit};
use dunlin_protocol::{KeyspaceId, Mark, Version};

use super::lists::{List, Reason, Step};
use super::{CatchUp, Purpose};
use crate::core::context::Context;
use crate::core::job::JobContext;

/// Maximum size in bytes of a first page of blocks. Many lists ask for theirs at once.
const FIRST_PAGE_BYTES: u32 = 128 << 10;

/// Pages that chase inserts double from this size, at most so often.
const CHASING_PAGE_BYTES: u32 = 8 << 10;
const MOST_STRETCH: u32 = 6;

/// A keyspace that a list has yet to go through.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Queued {
    /// Whether the digests of its pages are compared first.
    is_compared: bool,
    keyspace: KeyspaceId,
}

impl List {
    /// Continues with the next keyspace, if the last one has ended. Returns whether it does.
    pub(super) fn next_keyspace(&mut self) -> bool {
        let has_ended = matches!(self.step, Step::Ended);
        let Some(next) = self.queued.pop_front_if(|_| has_ended) else {
            return false;
        };
        (self.unit.keyspace, self.after) = (next.keyspace, None);
        (self.has_most, self.end, self.stretch) = (false, None, 0);
        self.step = if next.is_compared {
            Step::Compare
        } else {
            Step::List { until: None }
        };
        true
    }

    /// Returns whether the next page comes in blocks. One refused record fails a whole block, so
    /// retries and full disks go key by key.
    pub(super) fn wants_blocks(&self, cx: &Context<'_>) -> bool {
        let is_long = self.reason == Reason::Long || self.since.is_some() && self.after.is_some();
        (is_long && !self.has_most || self.stretch > 0)
            && !self.is_retry
            && cx.has_version(Version::BLOCKS)
            && !cx.replica.engine().is_disk_full()
    }

    /// Returns the request for the next page. The first page of a keyspace comes with pages of the
    /// following keyspaces, as far as they fit.
    pub(super) fn page_request(&self, cx: &JobContext<'_, '_>) -> RepairRequest {
        let ask = |keyspace| AskChanges {
            unit: Unit {
                keyspace,
                ..self.unit
            },
            number: self.number,
            since: self.since,
            after: self.after.clone(),
        };
        // One unreadable keyspace fails the whole request.
        let most = if self.is_retry {
            1
        } else {
            AskChanges::MAX_TOGETHER
        };
        let following = self.queued.iter().take(most - 1);
        let following = following.take_while(|it| !it.is_compared && self.after.is_none());
        if self.wants_blocks(cx) {
            let mut bytes = cx.throttle.page_bytes(cx.distance([self.peer]));
            if self.stretch > 0 {
                bytes = bytes.max(CHASING_PAGE_BYTES << self.stretch.min(MOST_STRETCH));
            }
            if self.after.is_none() {
                bytes = bytes.min(FIRST_PAGE_BYTES);
            }
            let mut asked = AskBlocks::new(ask(self.unit.keyspace), bytes);
            asked.following.extend(following.map(|it| it.keyspace));
            if !asked.following.is_empty() {
                Mark::KeyspacesListedTogether.meet();
            }
            return RepairRequest::Blocks(asked);
        }
        let mut all = vec![ask(self.unit.keyspace)];
        all.extend(following.map(|it| ask(it.keyspace)));
        match <[_; 1]>::try_from(all) {
            Ok([one]) => RepairRequest::Changes(one),
            Err(all) => {
                Mark::KeyspacesListedTogether.meet();
                RepairRequest::ManyChanges(all)
            }
        }
    }
}

impl CatchUp {
    pub(super) fn ask_keyspaces(&mut self, number: u64, cx: &mut Context<'_>) {
        if let Some(list) = self.lists.get_mut(&number) {
            list.step = Step::Selecting;
            let request = RepairRequest::KeyspaceRoots(list.lead, cx.placement.epoch());
            let request = PeerRequest::Repair(request);
            self.requests
                .send(list.peer, &request, Purpose::Keyspaces(number), cx);
        }
    }

    /// Queues the keyspaces of which the peer may have something that this node lacks.
    pub(super) fn take_keyspaces(
        &mut self,
        number: u64,
        roots: Vec<(KeyspaceId, u128)>,
        cx: &Context<'_>,
    ) {
        let Some(list) = self.lists.get_mut(&number) else {
            return;
        };
        // The roots of a damaged replica may still count what it has lost.
        let suspects = cx.replica.engine().suspect_partitions();
        list.has_failed |= cx
            .replica
            .answers_for_group(list.lead, cx.placement, &suspects)
            .is_none();
        let queue = |(keyspace, theirs)| {
            let own = cx.replica.root(Unit {
                keyspace,
                ..list.lead
            });
            (own != theirs || list.reason == Reason::Check).then_some(Queued {
                is_compared: list.since.is_none() && own != 0,
                keyspace,
            })
        };
        let mut queued: Vec<_> = roots.into_iter().filter_map(queue).collect();
        queued.retain(|it| !list.cover.missing.contains(&it.keyspace));
        queued.sort_unstable();
        // A keyspace that always ends the list must not starve those after it.
        let cursor = self
            .cursors
            .of(list.lead)
            .and_then(|it| it.cursor(list.peer));
        let failures = cursor.map_or(0, |it| it.failures);
        list.is_retry = failures > 1;
        if failures % 2 == 1 {
            queued.reverse();
        }
        (list.queued, list.step) = (queued.into(), Step::Ended);
    }
}
