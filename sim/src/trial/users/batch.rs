//! Batches. Each key counts as an operation that lasts as long as its batch.

use std::time::Duration;

use dunlin_client::{Client, boxed, join_all};
use dunlin_protocol::OpId;

use super::call::{Ended, call, level_of, read_ended, write_ended, write_for};
use crate::trial::journal::Journal;
use crate::trial::journal::op_record::Intent;

/// Sends reads or writes of one keyspace and one level together.
pub(super) async fn call_many(
    client: &Client,
    journal: &Journal,
    intents: &[Intent],
    timeout: Duration,
) -> Vec<Ended> {
    let key = |intent: &Intent| journal.plan.keys[intent.key].name.to_bytes();
    let write = |intent| Some(write_for(client, key(intent), intent, OpId::ZERO)?.timeout(timeout));
    if let Some(writes) = intents.iter().map(write).collect::<Option<Vec<_>>>() {
        return client
            .write_many(writes)
            .await
            .into_iter()
            .map(write_ended)
            .collect();
    }
    let gets = client.get_many(Vec::from_iter(intents.iter().map(key)));
    let mut gets = gets
        .consistency(level_of(client, &intents[0]))
        .timeout(timeout);
    let mut ended = Vec::new();
    while let Some(found) = gets.next().await {
        ended.push(read_ended(found));
    }
    ended
}

/// Begins single operations at the same moment, and lets the client batch them.
pub(super) async fn call_concurrently(
    client: &Client,
    journal: &Journal,
    intents: &[Intent],
    timeout: Duration,
) -> Vec<Ended> {
    client.enable_auto_batching();
    let key = |intent: &Intent| &journal.plan.keys[intent.key].name;
    let calls = intents
        .iter()
        .map(|it| boxed(call(client, key(it), it, OpId::ZERO, timeout)));
    join_all(calls.collect()).await
}
