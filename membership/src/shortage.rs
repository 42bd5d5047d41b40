//! [`Shortage`]: keyspaces that lack quorums because members are down, and the way out.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use dunlin_protocol::{Holder, Moving, PreferenceList, Serial};
use dunlin_protocol::{NodeId, NodeList, Replicas, Topology, abridge};

/// Keyspaces with the same replicas, some partitions of which have no quorum. It displays as a
/// sentence that says what to do.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Shortage {
    /// The names of the keyspaces.
    pub keyspaces: Vec<String>,
    /// The number of partitions without a quorum.
    pub partitions: usize,
    /// How many of them get none on their own.
    pub stuck: usize,
    /// How many of them may lose writes that a quorum confirmed, if the members never come back.
    pub at_risk: usize,
    /// The number of other partitions that cannot move, because writes that a region has confirmed
    /// on its own may be only on those members. They count as stuck, too.
    pub stranded: usize,
    /// The members that these partitions lack.
    pub down: BTreeSet<NodeId>,
}

impl Shortage {
    /// Returns the shortages if only these members are there.
    pub fn all(topology: &Topology, is_there: impl Fn(NodeId) -> bool) -> Vec<Self> {
        let leaving = topology.members.iter().filter(|m| m.is_leaving);
        let gone: Vec<NodeId> = leaving.map(|m| m.id).filter(|n| !is_there(*n)).collect();
        let (mut all, regions) = (Vec::new(), topology.region_numbers());
        for (place, assignment) in topology.assignments.iter().enumerate() {
            let own = topology.live_keyspaces();
            let own = own.filter(|keyspace| usize::from(keyspace.assignment) == place);
            let mut shortage = Self {
                keyspaces: own.map(|keyspace| keyspace.name.clone()).collect(),
                partitions: 0,
                stuck: 0,
                at_risk: 0,
                stranded: 0,
                down: BTreeSet::new(),
            };
            let is_off = assignment.replication.serial == Serial::Off;
            for replicas in &assignment.partitions {
                if !replicas.has_quorum(&is_there) {
                    shortage.partitions += 1;
                    shortage.stuck +=
                        usize::from(is_off || !can_do_without(replicas, &gone, &is_there));
                    shortage.at_risk +=
                        usize::from(is_off || !replicas.meets_every_quorum(&is_there));
                } else if is_off && lacks_sources(replicas, &regions, &is_there) {
                    shortage.stranded += 1;
                    shortage.stuck += 1;
                } else {
                    continue;
                }
                shortage
                    .down
                    .extend(replicas.nodes().filter(|node| !is_there(*node)));
            }
            if shortage.partitions + shortage.stranded > 0 && !shortage.keyspaces.is_empty() {
                all.push(shortage);
            }
        }
        all
    }
}

/// Whether a partition of a keyspace without serial operations moves, and cannot be copied from
/// these members (docs/protocol.md 2.10).
fn lacks_sources(
    replicas: &Replicas,
    regions: &BTreeMap<NodeId, u16>,
    is_there: impl Fn(NodeId) -> bool,
) -> bool {
    let list = PreferenceList::new(replicas).in_regions(regions);
    let there = (0..list.nodes.len()).filter(|replica| is_there(list.nodes[*replica]));
    replicas.new.is_some() && !list.quorums.of_old(true).is_quorum(there.collect())
}

/// Whether a partition has a quorum without the members `gone`, and loses no write that a quorum
/// confirmed. `is_there` names the members that are alive and healthy.
pub fn can_do_without(
    replicas: &Replicas,
    gone: &[NodeId],
    is_there: impl Fn(NodeId) -> bool,
) -> bool {
    let mut rest = replicas.clone();
    rest.give_up(replicas.number, gone);
    replicas.meets_every_quorum(&is_there) && rest.has_quorum(is_there)
}

/// Whether the damaged replica that `node` has of a partition can begin anew without losing an
/// acknowledged write. `is_healthy` says which of the other replicas have no damage.
pub fn can_renew(
    topology: &Topology,
    moving: Moving,
    node: NodeId,
    is_healthy: impl Fn(NodeId) -> bool,
) -> bool {
    let Some(replicas) = topology.replicas_at(moving) else {
        return true;
    };
    let is_left = |other| other != node && is_healthy(other);
    let assignment = topology.assignments.get(usize::from(moving.assignment));
    let is_off = assignment.is_some_and(|it| it.replication.serial == Serial::Off);
    // A write at `local-quorum` may be on a majority of the node's region, and nowhere else.
    let meets_local_quorums = || {
        let region = |node| topology.member(node).map(|member| &member.region);
        let is_near = |holder: &&Holder| region(holder.node) == region(node);
        let left = replicas.voters().filter(is_near);
        2 * left.filter(|it| is_left(it.node)).count()
            >= replicas.old.iter().filter(is_near).count()
    };
    let has_local_writes = is_off && replicas.voters().any(|holder| holder.node == node);
    replicas.meets_every_quorum(is_left) && (!has_local_writes || meets_local_quorums())
}

/// Names keyspaces for a sentence: "the keyspace `a`", or "the keyspaces `a`, `b`".
pub fn name_keyspaces(names: &[String]) -> String {
    let list = abridge(names.iter().map(|name| format!("`{name}`")));
    match names.len() {
        1 => format!("the keyspace {list}"),
        _ => format!("the keyspaces {list}"),
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (count, down) = (self.partitions, NodeList(&self.down));
        if count == 0 {
            let keyspaces = name_keyspaces(&self.keyspaces);
            return write!(
                f,
                "{keyspaces} cannot move without {down}, which may have writes at local-quorum that nobody else has: start what is down. If it is permanently lost, `dunlin recover` says how to proceed"
            );
        }
        let partitions = match count {
            1 => "1 partition of",
            _ => &format!("{count} partitions of"),
        };
        let verb = if count == 1 { "has" } else { "have" };
        let keyspaces = name_keyspaces(&self.keyspaces);
        write!(
            f,
            "{partitions} {keyspaces} {verb} no quorum without {down}"
        )?;
        if self.stuck == 0 {
            return f.write_str(", until they have moved");
        }
        f.write_str(", and cannot move: start what is down. If it is permanently lost, ")?;
        f.write_str(match (self.at_risk, self.down.len()) {
            (0, 1) => {
                "`dunlin node replace` or `dunlin node leave` continues with the other replicas"
            }
            _ => "`dunlin recover` says what is lost, and how to proceed",
        })
    }
}
