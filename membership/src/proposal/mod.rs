//! [`propose`] proposes which members hold which partitions, and [`plan`] says what would move.
//!
//! `regions.rs` says how many replicas each region gets. Within a region, a proposal starts from
//! the present assignment. A [`Draft`] keeps what the rule for zones and
//! hosts (`spread.rs`) allows, and fills the free places in the order of the hash ring. Then
//! `balance.rs` evens out how much each node holds, again by the ring where it has a choice.
//! `copysets.rs` limits the peers of each node. A proposal changes nothing by itself: members hold
//! what the topology says.

mod balance;
mod copysets;
mod draft;
mod plan;
mod regions;
mod shares;
mod spread;

use std::collections::BTreeMap;

use dunlin_protocol::{MAX_REPLICAS, Member, NodeId, Partitioning};

use self::balance::{balance_loads, balance_primaries};
use self::draft::Draft;

pub use self::plan::{Move, plan};

/// Why no assignment can be proposed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProposalError {
    /// No member can hold a partition.
    #[error("no member has a weight above 0")]
    NoMembers,
    /// The replication factor is zero or too high.
    #[error("a replication factor is 1 to {MAX_REPLICAS}, not {0}")]
    Factor(u8),
}

/// Proposes the members that hold each partition, the most preferred first. A partition gets
/// `factor` members, or all members with a weight if there are fewer.
///
/// `present` is the assignment that the new one replaces. It may name nodes that are no members any
/// more. For a first assignment it is empty.
///
/// - A region holds a second replica of a partition only if every region with capacity holds one, a
///   third only if every one holds two, and so on. Within this rule, the same is true of a region's
///   zones, and then of a zone's hosts.
/// - Within these rules, each member holds its share by weight, rounded. And each is the primary,
///   the first in the list, of its part of what it holds.
/// - As little moves as the shares allow. A member that replaces another gets its partitions.
/// - A first assignment has few copysets, and a change moves the smallest copysets first.
/// - Where these rules leave a choice, the partition's order on the [`HashRing`](crate::HashRing)
///   decides: the first member with capacity fills a free place, and the last one gives a place up.
///
/// The result depends only on `present` and on the members' ids, weights, regions, zones and hosts.
pub fn propose(
    partitioning: Partitioning,
    members: &[Member],
    factor: u8,
    present: &[Vec<NodeId>],
) -> Result<Vec<Vec<NodeId>>, ProposalError> {
    propose_in_regions(partitioning, members, factor, &BTreeMap::new(), present)
}

/// Like [`propose`], where `named` has the number of replicas for each region. A region gets fewer
/// if it has fewer members with a weight. If no named region has one, `factor` replicas are spread
/// over the others.
pub fn propose_in_regions(
    partitioning: Partitioning,
    members: &[Member],
    factor: u8,
    named: &BTreeMap<String, u8>,
    present: &[Vec<NodeId>],
) -> Result<Vec<Vec<NodeId>>, ProposalError> {
    if factor == 0 || usize::from(factor) > MAX_REPLICAS {
        return Err(ProposalError::Factor(factor));
    }
    let mut nodes: Vec<&Member> = members.iter().filter(|m| m.weight > 0).collect();
    nodes.sort_unstable_by_key(|m| m.id);
    if nodes.is_empty() {
        return Err(ProposalError::NoMembers);
    }
    let replicas = usize::from(factor).min(nodes.len());
    let partitions = partitioning.count() as usize;
    let mut regions = regions::Regions::new();
    for node in &nodes {
        regions.entry(&node.region).or_default().push(node);
    }
    let wanted = |(name, nodes): (&&str, &Vec<&Member>)| {
        usize::from(named.get(*name).copied().unwrap_or(0)).min(nodes.len())
    };
    let counts = match regions.iter().any(|region| wanted(region) > 0) {
        true => regions
            .iter()
            .map(|it| vec![wanted(it); partitions])
            .collect(),
        false if regions.len() == 1 => {
            return Ok(within_region(&nodes, replicas, partitions, present));
        }
        false => regions::even_counts(&regions, replicas, partitions, present),
    };
    Ok(regions::place(&regions, &counts, present))
}

/// Proposes `replicas` of these nodes for each partition, by zones and hosts. The nodes are in the
/// order of their ids.
fn within_region(
    nodes: &[&Member],
    replicas: usize,
    partitions: usize,
    present: &[Vec<NodeId>],
) -> Vec<Vec<NodeId>> {
    let mut draft = Draft::new(nodes, replicas, partitions, present);
    balance_loads(&mut draft);
    if draft.is_first() {
        copysets::regroup(&mut draft);
    }
    balance_primaries(&mut draft);
    debug_assert_eq!(draft.loads, draft.quotas, "every member holds its share");
    debug_assert!(
        draft
            .lists
            .iter()
            .all(|list| list.len() == replicas && draft.spread.admits(list)),
        "every partition has its replicas, as far apart as the rule demands"
    );
    let lists = draft.lists.into_iter().map(|mut list| {
        draft.spread.alternate_zones(&mut list);
        list.into_iter().map(|node| nodes[node].id).collect()
    });
    lists.collect()
}

#[cfg(test)]
mod tests;
