//! Writes as HTTP clients make them, through a proxy that sends each one twice.

use std::time::Duration;

use dunlin_client::{Client, Refusal, WriteId};
use dunlin_protocol::{Key, Millis, OpId, Times};

use super::call::{Ended, write_ended, write_for};
use crate::random::Random;
use crate::trial::journal::op_record::{Intent, is_decided};

/// Refreshes the client's time as the HTTP server does for `hello`.
pub(super) async fn refresh_time(client: &Client, wall: Millis) {
    let refresh = async {
        let deviation = client.cluster_time().map(|it| it.0.abs_diff(wall.0));
        if deviation.map(Duration::from_millis) > Some(Times::default().max_clock_skew / 2) {
            let _ = client.status().await;
        }
        client.confirm_time().await
    };
    let _ = tokio::time::timeout(Duration::from_secs(1), refresh).await;
}

/// Generates a write id as docs/reference/clients.md describes.
pub(super) fn write_id(client: &Client, random: &mut Random) -> Option<WriteId> {
    let time = (client.cluster_time()?.0 * 1_000).max(WriteId::floor(client) + 1);
    let text = format!("{time}.{:016x}.{}", random.next(), WriteId::basis(client));
    WriteId::parse(&text, Duration::ZERO).ok()
}

/// Sends a write, and again after `delay`, whether or not the first copy has ended.
pub(super) async fn call_twice(
    client: &Client,
    key: &Key,
    intent: &Intent,
    (id, delay): (WriteId, Duration),
    timeout: Duration,
) -> Ended {
    let copy = async |delay| {
        tokio::time::sleep(delay).await;
        let write = write_for(client, key.to_bytes(), intent, OpId::ZERO).expect("it writes");
        let refusal = Refusal::default();
        let written = id
            .attach(write)
            .timeout(timeout)
            .report_refusal(&refusal)
            .await;
        write_ended(refusal.error().map_or(written, Err))
    };
    let (first, second) = tokio::join!(biased; copy(Duration::ZERO), copy(delay));
    // The client believes any decision. A refusal covers only its own copy.
    std::cmp::max_by_key(first, second, |it| {
        (
            is_decided(it.outcome.status),
            it.outcome.status.is_indefinite(),
        )
    })
}
