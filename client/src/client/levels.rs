//! The consistency of a read on which a write depends.
//!
//! A keyspace's default read level trades freshness for speed in plain reads. A write that relies
//! on a stale read would make the staleness permanent.

use dunlin_protocol::Consistency::{Bounded, EachQuorum, LocalOne, LocalQuorum, Session};
use dunlin_protocol::{Consistency, KeyspaceId, Level, PartitionId};

use crate::client::Client;

const QUORUM: Consistency = Consistency::Level(Level::Quorum);

impl Client {
    /// Returns the consistency of a read that precedes a write at `named`, or else at the default
    /// level. It is at least as strong as the write.
    #[doc(hidden)]
    pub fn level_before_write(&self, named: Option<Consistency>) -> Consistency {
        match self.keyspace_id() {
            Some(keyspace) => self.levels_before_write(keyspace, named).1,
            None => QUORUM,
        }
    }

    /// Returns the keyspace's default write level, if an idempotency key would strengthen it.
    #[doc(hidden)]
    pub fn weak_write_level(&self) -> Option<Consistency> {
        let (keyspace, names) = (self.keyspace_id()?, self.core.names());
        let topology = &names.topology;
        let write = names
            .levels(keyspace)
            .write_in(topology.keyspace(keyspace)?);
        let replicas = topology.replicas(keyspace, PartitionId(0))?.target().len();
        let is_weak = write == LocalOne || write.level().is_some_and(|it| !it.is_quorum(replicas));
        (is_weak && !topology.is_serial_off(keyspace)).then_some(write)
    }

    /// Whether a write at this level, or else at the default one, needs more than a quorum.
    pub(crate) fn exceeds_quorum(&self, keyspace: KeyspaceId, level: Option<Consistency>) -> bool {
        let names = self.core.names();
        let topology = &names.topology;
        let default = || {
            Some(
                names
                    .levels(keyspace)
                    .write_in(topology.keyspace(keyspace)?),
            )
        };
        let replicas = topology.replicas(keyspace, PartitionId(0));
        let replicas = replicas.map_or(&[][..], |it| it.target());
        // With a home region, only its replicas make a quorum.
        let quorum = replicas.iter().filter(|it| !it.is_follower).count() / 2 + 1;
        match level.or_else(default) {
            Some(Consistency::Level(level @ (Level::All | Level::Count(_)))) => {
                level.need(replicas.len()) > quorum
            }
            other => other == Some(Consistency::EachQuorum),
        }
    }

    /// Returns the level that sees all writes at any quorum, and the weakest acceptable one.
    pub(crate) fn levels_before_write(
        &self,
        keyspace: KeyspaceId,
        named: Option<Consistency>,
    ) -> (Consistency, Consistency) {
        let names = self.core.names();
        let (topology, defaults) = (&names.topology, names.levels(keyspace));
        let Some(known) = topology.keyspace(keyspace) else {
            return (QUORUM, QUORUM);
        };
        let is_off = topology.is_serial_off(keyspace);
        let replicas = topology.replicas(keyspace, PartitionId(0));
        let replicas = replicas.map_or(1, |it| it.target().len());
        let strength = |consistency: Consistency| match consistency {
            LocalOne => 0,
            Consistency::Level(level) if !level.is_quorum(replicas) => 1,
            LocalQuorum => 2,
            Consistency::Level(Level::Quorum | Level::Serial) => 3,
            Consistency::Level(level) if level.need(replicas) < replicas => 3,
            Consistency::Level(_) => 5,
            _ => 4,
        };
        let stronger = |a, b| if strength(b) > strength(a) { b } else { a };
        // These two levels may answer from a replica that lacks another client's write.
        let own_quorum = if is_off { LocalQuorum } else { QUORUM };
        let strict = |consistency| match consistency {
            Session | Bounded(_) => own_quorum,
            Consistency::Level(Level::Serial) => QUORUM,
            other => other,
        };
        let read = strict(defaults.read_in(known));
        let least = match (named, defaults.write_in(known)) {
            // The caller has chosen not to wait for other regions.
            (Some(local), _) if local.is_local() => return (local, local),
            (Some(named), _) => strict(named),
            (None, LocalQuorum) => stronger(own_quorum, read),
            (None, write) => stronger(strict(write), read),
        };
        let is_here = |node| {
            topology
                .member(node)
                .is_some_and(|it| it.region == self.region())
        };
        let has_replica = || {
            let replicas = topology.replicas(keyspace, PartitionId(0));
            replicas.is_some_and(|it| it.voters().any(|it| is_here(it.node)))
        };
        // A default falls back in a region without replicas, but a named level would be refused.
        let least = if least.is_local() && !has_replica() {
            least.in_any_region()
        } else {
            least
        };
        // A delete removes only what its region has seen, and waits for no other region.
        if names.is_merging(keyspace) {
            return (least, least);
        }
        let all_quorums = if is_off { EachQuorum } else { QUORUM };
        (stronger(stronger(least, read), all_quorums), least)
    }
}
