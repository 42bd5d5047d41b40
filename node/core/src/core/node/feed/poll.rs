//! [`Poll`]: a reader's request for changes, from its arrival to its answer.

use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::{AskFeed, Cut, FeedPage, Since};
use dunlin_protocol::{Key, Millis, Outcome, PartitionId, PartitionSet, Rights, Status, Tick};

use crate::core::replica::{FeedWork, Interest};
use crate::core::reply_to::ReplyTo;

/// The longest time for which a request waits for a change.
const LONGEST_WAIT: Duration = Duration::from_secs(10);
/// Long waits end at multiples of this time. The answers to idle watches then share their packets,
/// and so do the next requests.
const TOGETHER: Duration = Duration::from_secs(1);
/// What a poll takes in memory beside its sets and keys.
const POLL_BYTES: usize = 512;

/// A request that is not answered yet.
pub(super) struct Poll {
    pub(super) to: ReplyTo,
    /// What the reader may do. The keyspace may get another name while the poll waits.
    pub(super) rights: Rights,
    /// Whether the reader keeps witnesses.
    pub(super) is_witnessed: bool,
    pub(super) arrived: Tick,
    /// When it is answered even without a change.
    pub(super) until: Tick,
    /// The request, without its sets.
    pub(super) asked: AskFeed,
    pub(super) sets: Vec<(PartitionSet, Since)>,
    /// All partitions of the sets.
    pub(super) partitions: PartitionSet,
    /// Those in which a wanted key has changed since the last look, or `None` before the first one.
    pub(super) woken: Option<PartitionSet>,
    pub(super) state: State,
    /// The memory that it counts for.
    pub(super) bytes: usize,
}

pub(super) enum State {
    /// It waits for its turn.
    Queued,
    /// Its page is being read. The cuts are from before that.
    Reading(Draft),
    /// It waits for a change.
    Parked,
}

/// A page without its entries.
pub(super) struct Draft {
    pub(super) page: FeedPage,
    /// The node's own cut.
    pub(super) cut: Cut,
    pub(super) fresh: Option<Tick>,
}

impl Poll {
    /// Checks a request that may come from anywhere. The cluster has `count` partitions.
    pub(super) fn new(
        to: ReplyTo,
        rights: &Rights,
        now: Tick,
        mut asked: AskFeed,
        is_witnessed: bool,
        count: u32,
    ) -> Result<Self, Outcome> {
        let invalid = |why| Outcome::because(Status::InvalidArgument, why);
        if asked.sets.len() > AskFeed::MAX_SETS || asked.prefix.len() > Key::MAX_LEN {
            return Err(invalid("too many sets of partitions, or too long a prefix"));
        }
        let (mut sets, mut partitions) = (Vec::new(), PartitionSet::default());
        for (set, since) in std::mem::take(&mut asked.sets) {
            let set =
                PartitionSet::decode(&set).filter(|it| !it.is_empty() && !it.meets(&partitions));
            let set = set.ok_or_else(|| invalid("the sets of partitions are invalid"))?;
            partitions.insert_all(&set);
            sets.push((set, since));
        }
        if partitions.last().is_none_or(|it| u32::from(it.0) >= count) {
            return Err(invalid("it names no partition, or one that does not exist"));
        }
        // The frame that has brought it is not kept.
        asked.prefix = Bytes::copy_from_slice(&asked.prefix);
        let resumed = asked.resume.as_ref().and_then(|it| it.after.as_ref());
        let keys = asked.prefix.len() + resumed.map_or(0, |key| key.as_bytes().len());
        let wait = Duration::from_millis(asked.wait_millis.into()).min(LONGEST_WAIT);
        let mut until = now + wait;
        if wait > 2 * TOGETHER {
            until.0 -= until.0 % TOGETHER.as_nanos() as u64;
        }
        Ok(Self {
            to,
            rights: rights.clone(),
            is_witnessed,
            arrived: now,
            until,
            bytes: POLL_BYTES + keys + (sets.len() + 2) * partitions.byte_len(),
            asked,
            sets,
            partitions,
            woken: None,
            state: State::Queued,
        })
    }

    pub(super) fn interest(&self) -> Interest<'_> {
        Interest {
            keyspace: self.asked.keyspace,
            prefix: &self.asked.prefix,
            is_exact: self.asked.is_exact,
        }
    }

    /// Notes that the reader lacks nothing from before the cut of a draft.
    pub(super) fn has_all(&mut self, draft: &Draft) {
        let since = Since::Cut(draft.page.epoch, draft.cut);
        (self.sets, self.asked.resume) = (vec![(self.partitions.clone(), since)], None);
    }

    /// What to read of these partitions.
    pub(super) fn work(
        &self,
        partitions: Vec<(PartitionId, Option<Cut>)>,
        now: Millis,
    ) -> FeedWork {
        FeedWork {
            keyspace: self.asked.keyspace,
            partitions,
            prefix: self.asked.prefix.clone(),
            is_exact: self.asked.is_exact,
            resume: self.asked.resume.clone(),
            keys_only: self.asked.keys_only,
            marks_claims: self.asked.marks_claims,
            listed_at: self.sets.iter().find_map(|(_, since)| match since {
                Since::Unknown(time) => Some(*time),
                _ => None,
            }),
            limit_bytes: self.asked.limit_bytes as usize,
            now,
        }
    }
}
