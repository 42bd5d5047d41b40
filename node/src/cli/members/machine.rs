//! How many nodes fit this machine, or the container that the binary runs in.

use dunlin_node::config::TransportSettings;
use dunlin_storage::Options;

/// Maximum number that `--nodes auto` chooses. The connections between all nodes cost much beyond
/// it.
const MOST_NODES: u64 = 16;

/// Returns the number of nodes for a machine: one for every two cores, as far as its memory holds
/// nodes that reach their default limits.
pub(super) fn nodes_for(cores: usize, memory_bytes: Option<u64>) -> u16 {
    let storage = Options::default();
    // A flush needs a second memtable.
    let node_bytes = TransportSettings::default().client_memory as u64
        + storage.cache_bytes
        + 2 * storage.memtable_bytes
        + storage.pending_limit_bytes;
    let http_bytes = dunlin_http::Settings::new(([0; 4], 0).into()).memory as u64;
    let fitting = memory_bytes.map_or(u64::MAX, |all| all.saturating_sub(http_bytes) / node_bytes);
    (cores as u64 / 2).min(fitting).clamp(1, MOST_NODES) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn cores_and_memory_both_limit_the_nodes() {
        for (cores, memory, nodes) in [
            (64, Some(GIB / 2), 1),
            (64, Some(4 * GIB), 3),
            (64, Some(256 * GIB), 16),
            (8, Some(256 * GIB), 4),
            (8, None, 4),
            (1, None, 1),
        ] {
            assert_eq!(nodes_for(cores, memory), nodes, "{cores} {memory:?}");
        }
    }
}
