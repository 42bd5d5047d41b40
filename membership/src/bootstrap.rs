//! `Bootstrap`: keeps two bootstraps of one configuration apart (docs/protocol.md 2.4).

use std::time::Duration;

use dunlin_protocol::message::{Hello, Origin};
use dunlin_protocol::{Canary, Millis, NodeId, Topology, Version};

/// A directory of this age no longer stops for another bootstrap. Otherwise one stray disk could
/// stop a cluster that was rebuilt on purpose.
const ESTABLISHED: Duration = Duration::from_secs(24 * 3_600);

/// What a node knows of the bootstrap to which it belongs.
#[derive(Clone, Copy, Debug)]
pub struct Bootstrap<'a> {
    /// The node.
    pub node: NodeId,
    /// Its data directory.
    pub origin: Origin,
    /// Its topology, which is a draft before the bootstrap.
    pub topology: &'a Topology,
    /// Whether it may have pledged itself, so that others may have completed the bootstrap.
    pub is_pledged: bool,
}

/// What the hello of a peer or a client shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Encounter {
    /// Nothing contradicts this node's topology.
    Consistent,
    /// The caller runs on another directory than the member of its id, and must stop.
    Impostor,
    /// The caller belongs to another bootstrap. It is refused, and this node continues.
    Foreign,
    /// The caller probably belongs to the original. This node stops, and may be started again.
    Outranked,
    /// This node's directory is not the one that the cluster last used. It must not run again.
    Disproved,
}

impl Bootstrap<'_> {
    /// Judges a caller that has proven its id, and has the same cluster id.
    pub fn meet(&self, hello: &Hello, now: Millis) -> Encounter {
        if Canary::EmptyVolumeFounds.is_planted() {
            return Encounter::Consistent;
        }
        let (topology, own) = (self.topology, self.origin);
        let is_foreign = hello
            .expected_of(self.node)
            .is_some_and(|it| it != own.data);
        let Some(caller) = hello.node else {
            // A client may have outlived a cluster that was deleted on purpose.
            return if is_foreign {
                Encounter::Foreign
            } else {
                Encounter::Consistent
            };
        };
        // Nobody can have joined without this node's vote. That also exposes an old snapshot, and
        // works with callers of older releases.
        let knows_all = !self.is_pledged || topology.members.len() == 1;
        let dials_member =
            hello.expected_of(self.node).is_some() || hello.versions.1 < Version::ORIGINS;
        let is_unknown = caller >= topology.next_node && topology.member(caller).is_none();
        let has_missed_join = knows_all && dials_member && is_unknown;
        if is_foreign && !topology.is_founded() || !is_foreign && has_missed_join {
            return Encounter::Disproved;
        }
        let Some(theirs) = hello.origin().filter(|_| topology.is_founded()) else {
            return Encounter::Consistent;
        };
        if !is_foreign {
            return match topology.member(caller) {
                Some(member) if member.data != theirs.data => Encounter::Impostor,
                _ => Encounter::Consistent,
            };
        }
        let is_established = now.since(own.created) >= ESTABLISHED && !has_missed_join;
        if !theirs.outranks(&own) || is_established {
            Encounter::Foreign
        } else if theirs.is_reconfigured && !own.is_reconfigured && theirs.created <= own.created {
            // Only two independent witnesses have a permanent effect.
            Encounter::Disproved
        } else {
            Encounter::Outranked
        }
    }
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::message::Life;
    use dunlin_protocol::{DataId, Epoch, Member, Partitioning};

    use super::Encounter::*;
    use super::*;
    use crate::{ExchangeError, Founders, encode_topology, exchange};

    /// Node `n` has the directory `base + n`.
    fn topology(founders: u64, base: u64, epoch: u64) -> Topology {
        let member = |id| Member {
            id: NodeId(id),
            address: format!("h{id}:1"),
            region: String::new(),
            zone: String::new(),
            host: format!("h{id}"),
            weight: 1,
            data: DataId((base + id).into()),
            is_leaving: false,
        };
        let founders = Founders {
            name: "test".to_owned(),
            members: (1..=founders).map(member).collect(),
            partitioning: Partitioning::new(6).expect("valid"),
        };
        Topology {
            epoch: Epoch(epoch),
            ..founders.draft(3).expect("valid")
        }
    }

    #[test]
    fn only_the_later_bootstrap_stops() {
        let plain = || Hello::new(None, Some((NodeId(2), Life::default())));
        let from = |expected, data, created, is_reconfigured| {
            let origin = Origin::new(DataId(data), Millis(created), is_reconfigured);
            plain()
                .with_callee(NodeId(1), DataId(expected))
                .with_origin(origin)
        };
        let old = || Hello {
            versions: (Version(1), Version(2)),
            ..plain()
        };
        let client = || Hello::new(None, None).with_callee(NodeId(1), DataId(11));
        // The founders, the epoch and the age in days of a directory that was created at 50.
        for (own, hello, expected) in [
            ((3, 1, 0), from(1, 2, 40, true), Consistent),
            ((3, 0, 0), from(1, 2, 40, false), Consistent),
            ((3, 1, 0), old(), Consistent),
            ((3, 1, 0), from(1, 12, 40, true), Impostor),
            ((3, 0, 0), from(11, 12, 60, false), Disproved),
            ((3, 1, 0), from(11, 12, 60, false), Foreign),
            ((3, 1, 0), from(11, 12, 40, false), Outranked),
            ((3, 1, 0), from(11, 12, 0, false), Outranked),
            ((3, 1, 0), from(11, 12, 60, true), Outranked),
            ((3, 1, 0), from(11, 12, 40, true), Disproved),
            ((3, 1, 2), from(11, 12, 40, true), Foreign),
            ((1, 1, 2), from(11, 12, 40, true), Disproved),
            ((1, 1, 0), from(11, 12, 60, true), Outranked),
            ((1, 1, 0), from(1, 2, 60, true), Disproved),
            ((1, 1, 0), old(), Disproved),
            ((1, 0, 0), client(), Foreign),
        ] {
            let (founders, epoch, days) = own;
            let node = Bootstrap {
                node: NodeId(1),
                origin: Origin::new(DataId(1), Millis(50), false),
                topology: &topology(founders, 0, epoch),
                is_pledged: true,
            };
            let found = node.meet(&hello, Millis(70) + ESTABLISHED * days);
            assert_eq!(found, expected, "{own:?} {hello:?}");
        }
    }

    #[test]
    fn the_topology_of_another_bootstrap_is_not_adopted() {
        let offer = |base| {
            exchange(
                &topology(3, 0, 1),
                Epoch(2),
                &encode_topology(&topology(3, base, 2)),
            )
        };
        assert!(offer(0).is_ok());
        assert!(matches!(offer(10), Err(ExchangeError::OtherBootstrap)));
    }
}
