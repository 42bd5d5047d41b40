//! [`JobTurns`]: keeps the jobs of several nodes from outbidding each other for ever
//! (docs/protocol.md 2.8).
//!
//! Jobs retry without end, and hand over only the reads that settle a key. Across regions, a few of
//! them on one key leave no gap that is long enough for a Paxos round.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::{Key, KeyspaceId, Now, Status, Tick};

use crate::core::dispatch::RequestId;

/// How long each replica's turn lasts.
const TURN: Duration = Duration::from_secs(3);
/// The time limit of an operation that starts in a turn. It competes with few later ones.
const TURN_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a timeout is remembered beyond one turn for each replica.
const MARGIN: Duration = Duration::from_secs(10);
/// The number of consecutive timeouts after which a node waits for its turn.
const MAX_TIMEOUTS: u32 = 2;

type FullKey = (KeyspaceId, Key);

/// The keys on which the serial reads of this node's jobs time out.
#[derive(Default)]
pub(crate) struct JobTurns {
    /// The key of each read in flight, and its number of replicas.
    running: BTreeMap<RequestId, (FullKey, u32)>,
    /// The number of consecutive timeouts, and when it is forgotten.
    timeouts: BTreeMap<FullKey, (u32, Tick)>,
}

impl JobTurns {
    /// Returns the time limit of a read, or `None` if it is another node's turn. This node has
    /// place `rank` among `count` replicas.
    pub(super) fn admit(
        &mut self,
        id: RequestId,
        key: FullKey,
        (rank, count): (u64, u32),
        timeout: Duration,
        now: Now,
    ) -> Option<Duration> {
        let takes_turns = (self.timeouts.get(&key))
            .is_some_and(|(timeouts, until)| *timeouts >= MAX_TIMEOUTS && now.tick < *until);
        let turn = now.wall.0 / TURN.as_millis() as u64;
        if takes_turns && turn % u64::from(count) != rank % u64::from(count) {
            return None;
        }
        self.running.insert(id, (key, count));
        Some(if takes_turns { TURN_TIMEOUT } else { timeout })
    }

    /// Notes the outcome of any operation of a job.
    pub(crate) fn finish(&mut self, id: RequestId, status: Status, now: Tick) {
        let Some((key, count)) = self.running.remove(&id) else {
            return;
        };
        if matches!(status, Status::Timeout | Status::ReadTimeout) {
            self.timeouts.retain(|_, (_, until)| now < *until);
            let (timeouts, until) = self.timeouts.entry(key).or_insert((0, now));
            // Turns are not prolonged, because a slow link may need the full time limit.
            if *timeouts < MAX_TIMEOUTS {
                (*timeouts, *until) = (*timeouts + 1, now + TURN * count + MARGIN);
            }
        } else if matches!(status, Status::Ok | Status::NotFound | Status::NotApplied) {
            self.timeouts.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::Millis;

    use super::*;

    const FULL: Duration = Duration::from_secs(10);

    fn attempt(turns: &mut JobTurns, second: u64, status: Status) -> Option<Duration> {
        let key = (KeyspaceId::DEFAULT, Key::new("key").expect("short"));
        let (tick, wall) = (
            Tick(0) + Duration::from_secs(second),
            Millis(second * 1_000),
        );
        let limit = turns.admit(RequestId(1), key, (1, 3), FULL, Now { tick, wall });
        turns.finish(RequestId(1), status, tick);
        limit
    }

    #[test]
    fn turns_begin_after_two_timeouts_and_end_with_a_success_or_on_their_own() {
        for (status, free_at) in [(Status::Ok, 6), (Status::ReadTimeout, 20)] {
            let turns = &mut JobTurns::default();
            assert_eq!(attempt(turns, 0, Status::ReadTimeout), Some(FULL));
            assert_eq!(attempt(turns, 1, Status::ReadTimeout), Some(FULL));
            assert_eq!(attempt(turns, 2, Status::NotReady), None);
            assert_eq!(attempt(turns, 3, status), Some(TURN_TIMEOUT));
            assert_eq!(attempt(turns, free_at, Status::Ok), Some(FULL));
        }
    }
}
