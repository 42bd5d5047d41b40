//! [`propose`] proposes which members hold which partitions, and [`plan`] says what would move.
//!
//! A proposal starts from the present assignment. A [`Draft`] keeps what the rule for zones and
//! hosts (`spread.rs`) allows, and fills the free places in the order of the hash ring. Then
//! `balance.rs` evens out how much each node holds, again by the ring where it has a choice. A
//! proposal changes nothing by itself: members hold what the topology says.

mod balance;
mod draft;
mod plan;
mod shares;
mod spread;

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
/// - A zone holds a second replica of a partition only if every zone with room holds one, a third
///   only if every one holds two, and so on. Within this rule, the same is true of hosts. Zones of
///   the same name in different regions are different, and so are hosts in different zones.
/// - Within these rules, each member holds its share by weight, rounded. And each is the primary,
///   the first in the list, of its part of what it holds.
/// - As little moves as possible. A member that comes for one that goes gets its partitions.
/// - Where these rules leave a choice, the partition's order on the [`HashRing`](crate::HashRing)
///   decides: the first member with room fills a free place, and the last one gives a place up.
///
/// The result depends only on `present` and on the members' ids, weights, regions, zones and hosts.
pub fn propose(
    partitioning: Partitioning,
    members: &[Member],
    factor: u8,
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
    let mut draft = Draft::new(&nodes, replicas, partitions, present);
    balance_loads(&mut draft);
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
    Ok(lists.collect())
}

#[cfg(test)]
mod tests;
