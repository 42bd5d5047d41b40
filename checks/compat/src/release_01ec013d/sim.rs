//! The signature of each method that `dunlin-sim` has gained.

use dunlin_client::{Client, ConnectError, Consistency, Options};
use dunlin_sim::history::{Pending, Session, Value};
use dunlin_sim::invariants::LevelsHold;
use dunlin_sim::{Cluster, Fault, Kind, Net, Result};

fn cluster_steady(it: Cluster) -> Cluster {
    Cluster::steady(it)
}
fn fault_cut_off(region: &str) -> Fault {
    Fault::cut_off(region)
}
fn fault_cut_link(one: &str, other: &str) -> Fault {
    Fault::cut_link(one, other)
}
fn fault_crash_region(region: &str) -> Fault {
    Fault::crash_region(region)
}
fn levels_hold_new() -> LevelsHold {
    LevelsHold::new()
}
async fn net_client_in(it: &Net, region: &str) -> Result<Client, ConnectError> {
    Net::client_in(it, region).await
}
async fn net_client_in_with(
    it: &Net,
    region: &str,
    adjust: impl FnOnce(&mut Options),
) -> Result<Client, ConnectError> {
    Net::client_in_with(it, region, adjust).await
}
fn net_nodes_in(it: &Net, region: &str) -> Vec<usize> {
    Net::nodes_in(it, region)
}
fn net_cut_off(it: &Net, region: &str) {
    Net::cut_off(it, region)
}
fn net_reconnect(it: &Net, region: &str) {
    Net::reconnect(it, region)
}
fn net_crash_region(it: &Net, region: &str) {
    Net::crash_region(it, region)
}
fn net_restart_region(it: &Net, region: &str) {
    Net::restart_region(it, region)
}
async fn net_lose_region(it: &Net, region: &str) {
    Net::lose_region(it, region).await
}
fn pending_at<V: Value, Kind>(
    it: Pending<V, Kind>,
    level: impl Into<Consistency>,
) -> Pending<V, Kind> {
    Pending::at(it, level)
}
fn session_in_region<V: Value>(it: &Session<V>, region: &str) -> Session<V> {
    Session::in_region(it, region)
}
