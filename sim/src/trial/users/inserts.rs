//! A client that inserts keys from shortly before the end of the faults until the checks have
//! passed. Replicas must converge and partitions must move although the writes never stop.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use dunlin_client::Client;
use dunlin_node_core::config::LISTED_KEY_BYTES;
use dunlin_protocol::{Epoch, Level, Replicas};

use crate::trial::journal::{Journal, RETRY};

/// For how long the inserts overlap with the faults, so that replicas miss some.
const OVERLAP: Duration = Duration::from_secs(5);
/// The time between two batches.
const EVERY: Duration = Duration::from_millis(250);
/// The inserts slow down once a move begins that may take longer than this. Each move would
/// otherwise copy several times as many keys as the one before it.
const LONG_MOVE: Duration = Duration::from_secs(600);

/// The number of keys in a batch. It never falls during a move, which has to end under that load.
struct Pace {
    count: usize,
    /// The number of the partition's placement.
    placement: Epoch,
}

impl Pace {
    fn follow(&mut self, replicas: &Replicas, time_to_copy: impl FnOnce() -> Duration) {
        let is_new = std::mem::replace(&mut self.placement, replicas.number) != replicas.number;
        if is_new && replicas.new.is_some() && time_to_copy() > LONG_MOVE {
            self.count = 1;
        }
    }
}

fn stem(number: u64) -> String {
    format!("insert-{number:07}")
}

/// Returns the range of the keys that have yet to be inserted.
pub(in crate::trial) fn later_keys(journal: &Journal) -> Range<Vec<u8>> {
    stem(journal.inserted.get()).into_bytes()..b"insert.".to_vec()
}

/// Returns how long the plan's `copy_rate` may need for the keys so far: a transfer may list each
/// from all members. Later ones must cost nothing.
pub(in crate::trial) fn time_to_copy(journal: &Journal) -> Duration {
    let (world, rate) = (journal.net.world(), journal.plan.copy_rate);
    if rate == 0 {
        return Duration::ZERO;
    }
    // In a long run, the other clients leave thousands of keys too.
    let engines = world.machines.iter().filter_map(|it| it.engine());
    let stored = engines.map(|it| it.sizes().values().map(|size| size.keys).sum());
    let keys = stored.fold(journal.inserted.get(), u64::max);
    let sources = world.members().len().max(3) as u64;
    Duration::from_secs(keys * sources * LISTED_KEY_BYTES * 5 / 4 / rate)
}

/// Inserts so many keys in each batch. Never returns.
pub(in crate::trial) async fn insert(journal: Rc<Journal>, client: Client, count: usize) {
    let round = journal.round();
    journal.until(round.at(round.length - OVERLAP)).await;
    // They share the partition of a key that is judged, and so its watermarks.
    let (key, topology) = (round.hot.start, journal.topology());
    let partition_of = |name: &[u8]| topology.partition_of(journal.keyspace_of(key), name);
    let subject = &journal.plan.keys[key];
    let partition = partition_of(subject.name.as_bytes());
    let mut names = (journal.inserted.get()..).filter_map(|number| {
        let mut names = (0..).map(|it: u32| format!("{}-{it}/map/x", stem(number)));
        names.find(|it| partition_of(it.as_bytes()) == partition)
    });
    let placement = journal.replicas(key, &topology).map(|it| it.number);
    let placement = placement.unwrap_or_default();
    let mut pace = Pace { count, placement };
    loop {
        if let Some(replicas) = journal.replicas(key, &journal.topology()) {
            pace.follow(replicas, || time_to_copy(&journal));
        }
        let count = pace.count;
        let client = client.in_keyspace(&journal.name_of(subject.space));
        let put = |name| client.put(name, "0").consistency(Level::One).timeout(RETRY);
        let puts = Vec::from_iter(names.by_ref().take(count).map(put));
        let next = journal.now() + EVERY;
        journal.inserted.update(|it| it + count as u64);
        client.write_many(puts).await;
        journal.pause(next.since(journal.now())).await;
    }
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::NodeId;

    use super::*;

    #[test]
    fn inserts_slow_down_only_when_a_long_move_begins() {
        let (count, placement) = (50, Epoch(1));
        let mut pace = Pace { count, placement };
        let mut replicas = Replicas::founded(placement, [NodeId(1)]);
        let mut check = |replicas: &Replicas, time, count| {
            pace.follow(replicas, || time);
            assert_eq!(pace.count, count);
        };
        replicas.retarget(Epoch(2), &[NodeId(2)], &[]);
        check(&replicas, LONG_MOVE, 50);
        check(&replicas, 9 * LONG_MOVE, 50);
        replicas.finish(Epoch(3));
        check(&replicas, 9 * LONG_MOVE, 50);
        replicas.retarget(Epoch(4), &[NodeId(3)], &[]);
        check(&replicas, 9 * LONG_MOVE, 1);
    }
}
