//! [`Lives`]: the last known life of each member.
//!
//! A node must not run on an old copy of its data directory, because the copy lacks what the node
//! acknowledged since. Peers recognise such a copy by its life, and refuse the node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::Life;
use dunlin_protocol::phrase::START_DIVERGES;
use dunlin_protocol::{Millis, NodeId, Tick};
use serde::{Deserialize, Serialize};

use crate::core::ancestry::Ancestry;
use crate::core::timekeeper::ClockNote;

/// Shortest time between two stores that only raise marks. A new life is stored at once.
const KEEP_EVERY: Duration = Duration::from_secs(10);

/// The last known life of each member, stored as JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Lives {
    /// Each life carries the highest mark that the member has reported.
    seen: BTreeMap<NodeId, Life>,
    /// Why a peer refused this node's own directory. Kept for ever: each start raises the boot
    /// number, and after enough starts the peers would accept the copy.
    refusal: Option<String>,
    /// This node's own lives. Earlier releases ignore and drop the field.
    #[serde(default)]
    own: Ancestry,
    /// When this directory was first used. Earlier releases ignore and drop the field.
    #[serde(default)]
    created: Millis,
    /// How this node treats its wall clock. Earlier releases ignore and drop this field, too.
    #[serde(default)]
    clock: ClockNote,
    /// Whether this file was deleted for a rollback, and some member has not run since. Earlier
    /// releases ignore and drop the field.
    #[serde(default)]
    is_rolled_back: bool,
    /// Whether all members have run since, but the replica is not yet in sync with them.
    #[serde(default)]
    is_unsynced: bool,
    /// When the waits of the last rollback ended, or the first one while the second lasts.
    #[serde(default)]
    resumed_at: Millis,
    /// Whether this node has not met all members since its first start. Its directory may be a copy
    /// from before that start, so it learns of a rollback only from other nodes.
    #[serde(default)]
    is_new: bool,
    /// The life of each member before the one in `seen`.
    #[serde(skip)]
    earlier: BTreeMap<NodeId, Life>,
    /// The ids of the lives that this process has met.
    #[serde(skip)]
    met: BTreeSet<u64>,
    #[serde(skip)]
    unkept: Unkept,
    #[serde(skip)]
    keep_at: Tick,
}

/// What changed since the last store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
enum Unkept {
    #[default]
    Nothing,
    Marks,
    Life,
}

impl Lives {
    /// Decodes what [`Outbox::store_lives`](crate::Outbox::store_lives) stored.
    pub fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(bytes)
    }

    /// Why a peer refused this node's data directory, if one did.
    pub fn refusal(&self) -> Option<&str> {
        self.refusal.as_deref()
    }

    /// This node's own lives.
    pub(crate) fn own(&self) -> &Ancestry {
        &self.own
    }

    /// Returns when this directory was first used, or [`Millis::NONE`] if that is not known.
    pub(crate) fn created(&self) -> Millis {
        self.created
    }

    /// Notes the time of a start on a directory that has never served.
    pub(crate) fn create(&mut self, now: Millis) {
        (self.created, self.unkept) = (now, Unkept::Life);
    }

    /// Notes the start of this node, which found its log to end at a position.
    pub(crate) fn begin(&mut self, life: Life, found_end: u64) {
        self.own.begin(life, found_end);
    }

    /// Notes when this node first raises the mark of its clock.
    pub(crate) fn resume(&mut self, time: Millis) {
        self.own.resume(time);
        self.unkept = Unkept::Life;
    }

    /// Returns the reason if a life does not follow the last known one and must be refused.
    pub(crate) fn judge(&self, node: NodeId, life: &Life) -> Result<(), String> {
        let Some(seen) = self.seen.get(&node) else {
            return Ok(());
        };
        let is_same = life.boot == seen.boot && life.id == seen.id;
        if is_same || life.boot > seen.boot && life.mark >= seen.mark {
            return Ok(());
        }
        let missing = match seen.mark.since(life.mark).as_secs() {
            _ if !life.mark.is_some() => "; it is empty".to_owned(),
            0 => String::new(),
            seconds => format!("; {seconds} s may be missing"),
        };
        let (known, comes) = (seen.boot, life.boot);
        Err(format!(
            "start {known} of the directory is known, but this start {comes} {START_DIVERGES}{missing}"
        ))
    }

    /// Whether a node has ever connected as a member.
    pub(crate) fn has_seen(&self, node: NodeId) -> bool {
        self.seen.contains_key(&node)
    }

    /// Whether this process has met a life of another node. A rollback would have ended both.
    pub(crate) fn has_met(&self, life: u64) -> bool {
        self.met.contains(&life)
    }

    /// Notes the life of a node that was judged and connected.
    pub(crate) fn see(&mut self, node: NodeId, life: Life) {
        self.met.insert(life.id);
        let seen = self.seen.entry(node).or_default();
        if (seen.boot, seen.id) != (life.boot, life.id) {
            self.earlier.insert(node, std::mem::replace(seen, life));
            self.unkept = Unkept::Life;
        }
    }

    /// Goes back to a node's earlier life. The present one ended because it ran on a copy of the
    /// directory of a running node.
    pub(crate) fn withdraw(&mut self, node: NodeId, life: &Life) {
        let Some(seen) = self.seen.get_mut(&node) else {
            return;
        };
        if (seen.boot, seen.id) == (life.boot, life.id)
            && let Some(earlier) = self.earlier.remove(&node)
        {
            *seen = earlier;
            self.unkept = Unkept::Life;
        }
    }

    /// How this node last treated its wall clock.
    pub(crate) fn clock(&self) -> ClockNote {
        self.clock
    }

    pub(crate) fn set_clock(&mut self, note: ClockNote) {
        if std::mem::replace(&mut self.clock, note) != note {
            self.unkept = Unkept::Life;
        }
    }

    /// Notes a mark that a node reported.
    pub(crate) fn raise(&mut self, node: NodeId, mark: Millis) {
        if let Some(seen) = self.seen.get_mut(&node).filter(|seen| seen.mark < mark) {
            seen.mark = mark;
            self.unkept = self.unkept.max(Unkept::Marks);
        }
    }

    /// Notes that a peer refused this node's data directory.
    pub(crate) fn refuse(&mut self, why: String) {
        self.refusal = Some(why);
        self.unkept = Unkept::Life;
    }

    /// Knows of no life, and is to be stored even so. A missing file then says that somebody has
    /// deleted it.
    pub(crate) fn unstored(is_rolled_back: bool) -> Self {
        Self {
            is_rolled_back,
            is_new: !is_rolled_back,
            unkept: Unkept::Life,
            ..Self::default()
        }
    }

    pub(crate) fn is_rolled_back(&self) -> bool {
        self.is_rolled_back
    }

    /// Whether the replica may lack serial records that only other copies have.
    pub(crate) fn is_unsynced(&self) -> bool {
        self.is_rolled_back || self.is_unsynced
    }

    pub(crate) fn end_sync(&mut self, now: Millis) {
        // The clock may have been wrong when the first wait ended.
        (self.is_unsynced, self.resumed_at, self.unkept) = (false, now, Unkept::Life);
    }

    /// Whether a directory was first used before the end of this node's last rollback.
    pub(crate) fn precedes_rollback(&self, created: Millis) -> bool {
        created < self.resumed_at
    }

    pub(crate) fn is_new(&self) -> bool {
        self.is_new
    }

    /// Notes that another node has told this new one of a rollback.
    pub(crate) fn begin_rollback(&mut self) {
        (self.is_rolled_back, self.is_new, self.unkept) = (true, false, Unkept::Life);
    }

    /// Notes that all members have run since the rollback, or since the first start.
    pub(crate) fn end_rollback(&mut self, now: Millis) {
        // A new node can store that later, with its next marks.
        let unkept = if self.is_new {
            Unkept::Marks
        } else {
            Unkept::Life
        };
        if self.is_rolled_back {
            (self.is_unsynced, self.resumed_at) = (true, now);
        }
        (self.is_rolled_back, self.is_new, self.unkept) = (false, false, self.unkept.max(unkept));
    }

    /// Encodes what is known if it has to be stored now.
    pub(crate) fn take_unkept(&mut self, now: Tick) -> Option<Bytes> {
        let is_due = match self.unkept {
            Unkept::Nothing => false,
            Unkept::Marks => now >= self.keep_at,
            Unkept::Life => true,
        };
        if !is_due {
            return None;
        }
        (self.unkept, self.keep_at) = (Unkept::Nothing, now + KEEP_EVERY);
        Some(self.encode())
    }

    pub(crate) fn encode(&self) -> Bytes {
        let encoded = serde_json::to_vec(self);
        encoded.expect("numbers and texts can be written").into()
    }
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::BootNumber;

    use super::*;

    const NODE: NodeId = NodeId(7);

    fn life(boot: u64, id: u64, mark: u64) -> Life {
        Life {
            boot: BootNumber(boot),
            id,
            mark: Millis(mark),
        }
    }

    #[test]
    fn only_a_life_that_follows_the_last_one_is_accepted() {
        let mut lives = Lives::default();
        lives.see(NODE, life(5, 55, 1_000));
        lives.raise(NODE, Millis(9_000));
        for (comes, is_accepted) in [
            // The same life connects again, or the next ones come.
            (life(5, 55, 1_000), true),
            (life(6, 66, 9_000), true),
            (life(8, 88, 12_000), true),
            // A copy that was made before this life began.
            (life(4, 44, 500), false),
            (life(5, 56, 1_000), false),
            // A copy that was made while this life ran, and one that was started often.
            (life(6, 67, 8_999), false),
            (life(90, 99, 1_000), false),
        ] {
            assert_eq!(lives.judge(NODE, &comes).is_ok(), is_accepted, "{comes:?}");
        }
        assert!(lives.judge(NodeId(8), &life(1, 1, 0)).is_ok(), "never seen");
    }

    #[test]
    fn a_copy_that_gives_way_does_not_end_the_earlier_life() {
        let mut lives = Lives::default();
        let (running, copy) = (life(5, 55, 1_000), life(6, 66, 1_000));
        lives.see(NODE, running);
        lives.see(NODE, copy);
        assert!(lives.judge(NODE, &running).is_err());
        lives.withdraw(NODE, &copy);
        assert!(lives.judge(NODE, &running).is_ok());
        lives.withdraw(NODE, &running);
        assert!(lives.judge(NODE, &life(4, 44, 0)).is_err(), "still known");
    }

    #[test]
    fn a_new_life_is_kept_at_once_and_marks_now_and_then() {
        let mut lives = Lives::default();
        assert_eq!(lives.take_unkept(Tick(0)), None);
        lives.see(NODE, life(5, 55, 1_000));
        let kept = lives.take_unkept(Tick(0)).expect("a life");
        assert!(
            Lives::decode(&kept)
                .expect("readable")
                .judge(NODE, &life(5, 56, 1_000))
                .is_err()
        );
        lives.see(NODE, life(5, 55, 1_000));
        lives.raise(NODE, Millis(2_000));
        assert_eq!(lives.take_unkept(Tick(0) + KEEP_EVERY / 2), None);
        let kept = lives.take_unkept(Tick(0) + KEEP_EVERY).expect("a mark");
        assert!(
            Lives::decode(&kept)
                .expect("readable")
                .judge(NODE, &life(6, 66, 1_999))
                .is_err()
        );
        lives.refuse("old".to_owned());
        let kept = lives.take_unkept(Tick(0) + KEEP_EVERY).expect("a refusal");
        assert_eq!(
            Lives::decode(&kept).expect("readable").refusal(),
            Some("old")
        );
    }
}
