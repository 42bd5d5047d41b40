//! [`History`]: a random sequence of real topologies.

use std::sync::Arc;

use dunlin_membership::{Chore, Founders, Placement, next_topology, rename_keyspace};
use dunlin_protocol::message::Unit;
use dunlin_protocol::{
    Change, DataId, Epoch, Extension, KeyspaceId, Member, Moving, NodeId, PartitionId,
    Partitioning, Replicas, Setting, SplitMix, Topology, Version,
};

use crate::core::replica::Groups;

pub(super) const NODES: u64 = 4;
pub(super) const PARTITION: PartitionId = PartitionId(0);
const EPOCHS: usize = 14;

pub(super) struct History(pub(super) Vec<View>);

/// What a node knows in one epoch.
pub(super) struct View {
    pub(super) placement: Placement,
    pub(super) groups: Arc<Groups>,
}

pub(super) fn unit(keyspace: KeyspaceId) -> Unit {
    Unit {
        keyspace,
        partition: PARTITION,
    }
}

pub(super) fn pick<T>(random: &mut SplitMix, from: impl IntoIterator<Item = T>) -> T {
    let mut all = Vec::from_iter(from);
    all.swap_remove(random.draw() as usize % all.len())
}

impl History {
    pub(super) fn new(seed: u64) -> Self {
        let member = |id| Member {
            id: NodeId(id),
            address: format!("node-{id}:7400"),
            region: "r".into(),
            zone: format!("z{id}"),
            host: String::new(),
            weight: 8,
            data: DataId(id.into()),
            is_leaving: false,
        };
        let founders = Founders {
            name: "groups".into(),
            members: (1..=NODES).map(member).collect(),
            partitioning: Partitioning::new(6).expect("a partitioning"),
        };
        let mut topology = founders.draft(3).expect("a topology");
        topology.epoch = Epoch(1);
        let (mut random, mut views) = (SplitMix::new(seed), Vec::new());
        let upgrade = pick(&mut random, 1..EPOCHS / 2);
        for at in 0..EPOCHS {
            if at == upgrade {
                topology.epoch.0 += 1;
            } else {
                topology = (0..100)
                    .find_map(|_| changed(&topology, &mut random))
                    .expect("some change is possible");
            }
            let version = if at < upgrade {
                Version::REPAIR
            } else {
                Version::GROUPS
            };
            let placement =
                Placement::new(topology.clone().into()).extended(Extension::of(version));
            let groups = Groups::of(&placement).into();
            views.push(View { placement, groups });
        }
        Self(views)
    }
}

/// Tries a random change.
fn changed(topology: &Topology, random: &mut SplitMix) -> Option<Topology> {
    let keyspace = pick(random, topology.live_keyspaces());
    let (id, name) = (keyspace.id, format!("k{}", topology.epoch));
    let settings = vec![Setting::Replicas(pick(random, [2, 3, 3, 4]))];
    let change = match random.draw() % 14 {
        0..3 => Change::CreateKeyspace { name, settings },
        3..5 => Change::DropKeyspace(id),
        5..7 => Change::AlterKeyspace {
            keyspace: id,
            settings,
        },
        7 => return rename_keyspace(topology, id, &name).ok()?,
        8 => {
            let dropped = topology.dropping_keyspaces().map(|it| it.id).collect();
            return Chore::EndDrops(dropped).next_topology(topology).ok()?;
        }
        9 => Change::Leave(NodeId(pick(random, 1..=NODES))),
        _ => Change::Copied {
            node: NodeId(1),
            partitions: vec![Moving {
                assignment: keyspace.assignment,
                partition: PARTITION,
                number: topology.replicas(id, PARTITION)?.number,
            }],
        },
    };
    next_topology(topology, &change).ok()?
}

impl View {
    pub(super) fn replicas(&self, keyspace: KeyspaceId) -> Option<&Replicas> {
        self.placement.topology().replicas(keyspace, PARTITION)
    }

    pub(super) fn since(&self, keyspace: KeyspaceId, node: NodeId) -> Option<Epoch> {
        self.replicas(keyspace)?.since(node)
    }

    /// Returns the number of a keyspace's placement, if the node is its replica.
    pub(super) fn number(&self, keyspace: KeyspaceId, node: NodeId) -> Option<Epoch> {
        self.since(keyspace, node)?;
        Some(self.replicas(keyspace)?.number)
    }

    pub(super) fn members(&self, lead: Unit) -> impl Iterator<Item = KeyspaceId> {
        let members = self
            .groups
            .iter()
            .filter(move |(_, it)| *it == lead.keyspace);
        members.map(|(id, _)| id)
    }

    pub(super) fn leads(&self, node: NodeId) -> Vec<Unit> {
        let leads = self
            .groups
            .iter()
            .filter(|(id, lead)| id == lead && self.since(*id, node).is_some());
        leads.map(|(id, _)| unit(id)).collect()
    }
}
