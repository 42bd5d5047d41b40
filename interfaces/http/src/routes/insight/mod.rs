//! Routes that show how the cluster is. The console needs them, and any other client may use them.
//! None of them changes anything.

mod auto_remove;
mod availability;
pub(super) mod backups;
pub(super) mod nodes;
pub(super) mod replicas;
pub(super) mod rights;
pub(super) mod ring;

use std::time::Duration;

use dunlin_client::Client;

/// Returns how long a single member has to answer: a second and four round trips, or half of the
/// request's time limit. So one silent member does not fail the request.
fn node_timeout(client: &Client, onward: Duration, limit: Option<Duration>) -> Duration {
    let usual = Duration::from_secs(1) + client.distance().max(onward) * 4;
    limit.map_or(usual, |limit| usual.min(limit / 2))
}
