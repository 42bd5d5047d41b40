//! A client sends three times what the nodes can take, beside the usual load.

use std::time::Duration;

use dunlin_client::{Client, Error, Level};
use tokio::task::JoinSet;

use super::Operator;
use crate::random::Random;
use crate::trial::invariant::Invariant;

/// The bytes per second of a node, and the length of a key: 330 reads per second.
const THROUGHPUT: u32 = 1_000_000;
const KEY_LEN: usize = 3_000;
const TICK: Duration = Duration::from_millis(10);
const FLOOD: Duration = Duration::from_secs(3);
const RECOVERS_WITHIN: Duration = Duration::from_secs(2);

impl Operator {
    pub(super) async fn overload(&self, random: &mut Random) -> bool {
        let (journal, net, plan) = (&self.journal, &self.journal.net, &self.journal.plan);
        // With these, the usual load alone may be too much.
        let has_headroom = !(plan.is_tight || plan.has_megabytes || plan.is_crowded());
        let is_judged = has_headroom && random.chance(0.6) && Box::pin(self.await_calm()).await;
        // Its connections may all be to former members. The flood would then arrive seconds late.
        if let Some(flooder) = &self.flooder
            && is_judged
        {
            flooder.refresh_topology().await.ok();
            self.read_at(1, TICK, TICK).await.join_all().await;
        }
        self.say("overloads the cluster");
        net.limit_throughput(THROUGHPUT);
        let flood = self.read_at(9, TICK, FLOOD).await;
        net.sleep(RECOVERS_WITHIN).await;
        let later = self.read_at(1, 5 * TICK, RECOVERS_WITHIN).await;
        let failure = later.join_all().await.into_iter().find_map(Result::err);
        if let Some(error) = failure.filter(|_| is_judged) {
            journal.fail(Invariant::OverloadEnds.broken(error));
        }
        self.world().network.lock().cost_per_byte = Duration::ZERO;
        flood.join_all().await;
        journal.outage_ended_at.set(journal.now());
        true
    }

    /// Starts so many reads in each period. They all need the replicas of one partition, so the
    /// size of the cluster does not change its capacity.
    async fn read_at(
        &self,
        count: usize,
        period: Duration,
        length: Duration,
    ) -> JoinSet<Result<(), Error>> {
        let (journal, id) = (&self.journal, self.journal.ids.borrow()[0]);
        let client: &Client = self.flooder.as_ref().expect("the plan has an overload");
        let (client, topology) = (client.in_keyspace(&journal.name_of(0)), journal.topology());
        let partition = |key: &String| topology.partition_of(id, key.as_bytes());
        let keys = (0..).map(|it| format!("{:-<KEY_LEN$}", format!("{it}/map/")));
        let first = keys.clone().next().map(|it| partition(&it));
        let keys = Vec::from_iter(keys.filter(|it| Some(partition(it)) == first).take(16));
        let (mut keys, mut reads) = (keys.iter().cycle(), JoinSet::new());
        let timeout = Duration::from_secs(1 + u64::from(journal.plan.layout.has_regions()));
        for _ in 0..length.as_millis() / period.as_millis() {
            for key in keys.by_ref().take(count) {
                let get = client.get(key).consistency(Level::All).timeout(timeout);
                reads.spawn_local(async move { get.await.map(drop) });
            }
            journal.net.sleep(period).await;
        }
        reads
    }
}
