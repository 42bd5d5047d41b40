//! What `dunlin-sim` has gained.

use dunlin_sim::{Cluster, Fault, Kind, Net, Result};

const _: fn(&Kind) -> bool = |it| {
    matches!(
        it,
        Kind::BadReads {
            node: _,
            is_garbled: _,
            ..
        }
    )
};
const _: fn(&Kind) -> bool = |it| matches!(it, Kind::ShortReads { node: _, .. });
const _: fn(&Kind) -> bool = |it| matches!(it, Kind::Frozen { node: _, .. });
const _: fn(&Kind) -> bool = |it| matches!(it, Kind::EmptyVolume { node: _, .. });

fn cluster_spares(it: Cluster, spares: usize) -> Cluster {
    Cluster::spares(it, spares)
}
fn cluster_version(it: Cluster, version: u16) -> Cluster {
    Cluster::version(it, version)
}
fn net_members(it: &Net) -> Vec<usize> {
    Net::members(it)
}
async fn net_add_node(it: &Net) -> Result<usize> {
    Net::add_node(it).await
}
async fn net_remove_node(it: &Net, node: usize) -> Result {
    Net::remove_node(it, node).await
}
async fn net_replace_node(it: &Net, node: usize) -> Result<usize> {
    Net::replace_node(it, node).await
}
async fn net_rebalanced(it: &Net) {
    Net::rebalanced(it).await
}
async fn net_renew_certificate(it: &Net, node: usize) -> Result {
    Net::renew_certificate(it, node).await
}
async fn net_upgrade(it: &Net) {
    Net::upgrade(it).await
}
fn fault_failing_reads(node: usize) -> Fault {
    Fault::failing_reads(node)
}
fn fault_garbled_reads(node: usize) -> Fault {
    Fault::garbled_reads(node)
}
fn fault_short_reads(node: usize) -> Fault {
    Fault::short_reads(node)
}
fn fault_frozen(node: usize) -> Fault {
    Fault::frozen(node)
}
fn fault_empty_volume(node: usize) -> Fault {
    Fault::empty_volume(node)
}
