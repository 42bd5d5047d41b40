//! Warnings about keyspaces that want more replicas than there are nodes.

use crate::forms::node_list::abridge;
use crate::topology::{Keyspace, Topology};

/// Returns a sentence for each region, or the whole cluster, that has fewer nodes than some of
/// these keyspaces want replicas there.
pub fn shortfalls(topology: &Topology, keyspaces: &[&Keyspace]) -> Vec<String> {
    let mut sentences = Vec::new();
    for group in by_assignment(keyspaces) {
        let assignment = &topology.assignments[usize::from(group[0].assignment)];
        let regions = &assignment.replication.regions;
        let survives = assignment.replication.survives_region;
        let anywhere = (regions.is_empty() && !survives).then_some((None, assignment.factor));
        let regional = regions.iter().map(|(name, count)| (Some(name), *count));
        for (region, wanted) in regional.chain(anywhere) {
            let holding = topology.staying().filter(|it| it.weight > 0 || survives);
            let nodes = holding.filter(|it| region.is_none_or(|name| it.region == *name));
            let (nodes, wanted) = (nodes.count(), usize::from(wanted));
            if nodes >= wanted {
                continue;
            }
            let names = abridge(group.iter().map(|it| format!("`{}`", it.name)));
            let (want, get) = match group.len() {
                1 => ("wants", "It gets"),
                _ => ("want", "They get"),
            };
            let place = match region {
                Some(region) => format!(" in the region {region:?}, which has"),
                None => ", but the cluster has only".to_owned(),
            };
            let [replicas, nodes] = [(wanted, "replica"), (nodes, "node")].map(|(count, noun)| {
                format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
            });
            sentences.push(format!(
                "{names} {want} {replicas}{place} {nodes} for data. {get} the rest when more join"
            ));
        }
    }
    let mut said = std::collections::BTreeSet::new();
    sentences.retain(|it| said.insert(it.clone()));
    sentences
}

/// Groups the keyspaces that have the same replicas.
pub(super) fn by_assignment<'a>(keyspaces: &[&'a Keyspace]) -> Vec<Vec<&'a Keyspace>> {
    let mut sorted = keyspaces.to_vec();
    sorted.sort_by_key(|it| (it.assignment, &it.name));
    let groups = sorted.chunk_by(|a, b| a.assignment == b.assignment);
    groups.map(<[_]>::to_vec).collect()
}
