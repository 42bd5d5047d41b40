//! How a new topology gets to all members.
//!
//! Only whole topologies do. A new member begins with one that came through a client, and may lack
//! its extension. It passes nothing on until a peer has sent it a whole one.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dunlin_membership::{Exchange, ExchangeError, decode_extended, exchange_extended};
use dunlin_protocol::message::{PeerReplyBody, PeerRequest};
use dunlin_protocol::{
    Assignment, Epoch, Extended, KeyspaceId, NodeId, Now, Outcome, Size, Status, Tick, Topology,
    Version,
};

use super::{EAGER_ROUND, Gossip, ROUND};
use crate::core::computation::{Computation, Product};
use crate::core::distance::Distance;
use crate::core::outbox::Outbox;
use crate::core::peers::Peers;

/// What an idle connection carries in its first round trip. Slow start doubles that in each one.
const INITIAL_WINDOW_BYTES: usize = 12_000;

/// A topology as a peer has sent it.
pub(super) struct Received {
    from: NodeId,
    epoch: Epoch,
    encoded: Bytes,
}

impl Gossip {
    /// Whether somebody has named a later epoch than this node knows.
    pub(super) fn is_behind(&self) -> bool {
        self.heard > self.topologies.latest()
    }

    /// Returns the members whose copies may hold a later topology, because they have not run since
    /// a rollback, or because their topology has not arrived yet.
    pub(crate) fn unmet_since_rollback(&mut self, peers: &Peers, now: Now) -> BTreeSet<NodeId> {
        if self.lives.is_new() && peers.reports_rollback() {
            self.lives.begin_rollback();
        }
        if !self.is_founded() || !self.lives.is_rolled_back() && !self.lives.is_new() {
            return BTreeSet::new();
        }
        let topology = self.placement().topology();
        let is_unmet = |node: &NodeId| {
            let is_ahead = peers.has_epoch(*node, Epoch(topology.epoch.0 + 1));
            *node != self.me
                && (is_ahead || !peers.has_epoch(*node, Epoch(0)))
                && !topology.has_given_up(|it| it == *node)
        };
        // Newcomers count too: one may have run before its own copy was made.
        let members = topology.members.iter().map(|it| it.id);
        let mut unmet = BTreeSet::from_iter(members.filter(is_unmet));
        if unmet.is_empty() {
            self.lives.end_rollback(now.wall);
        } else if self.lives.is_new() {
            unmet.clear();
        }
        unmet
    }

    /// Notes that a peer has this epoch. If it is a later one, asks the peer for its topology.
    pub(crate) fn hear_epoch(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        now: Now,
        peers: &Peers,
        out: &mut dyn Outbox,
    ) {
        self.heard = self.heard.max(epoch);
        if epoch > self.topologies.latest()
            && self.is_founded()
            && self
                .undecoded
                .as_ref()
                .or(self.decoding.as_ref().map(|(it, _)| it))
                .is_none_or(|it| it.epoch < epoch)
            && self
                .polls
                .is_fetch_due(epoch, self.fetch_timeout(from, peers), now.tick)
        {
            self.fetch(from, epoch, now, peers, out);
        }
    }

    /// Asks a peer for its topology. Other polls leave the topology out meanwhile.
    pub(super) fn fetch(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        now: Now,
        peers: &Peers,
        out: &mut dyn Outbox,
    ) {
        let (request, timeout) = (self.topology_request(), self.fetch_timeout(from, peers));
        self.polls.send(from, &request, now.tick, out);
        self.polls.note_fetch(epoch, timeout, now.tick);
    }

    /// Whether a topology is on its way to this node, or being decoded.
    pub(super) fn is_fetching(&self, now: Tick) -> bool {
        self.polls.is_fetching(now) || self.decoding.is_some()
    }

    fn fetch_timeout(&self, from: NodeId, peers: &Peers) -> Duration {
        let Distance(round_trip) =
            Distance::of([from], self.me, self.placement().topology(), peers);
        let windows = self.topologies.current.encoded.len() / INITIAL_WINDOW_BYTES;
        EAGER_ROUND + (round_trip * ((windows + 1).ilog2() + 1)).min(2 * ROUND)
    }

    pub(super) fn topology_request(&self) -> PeerRequest {
        PeerRequest::Topology {
            epoch: self.topologies.whole_epoch(),
            topology: Bytes::new(),
            mark: self.marks.0,
        }
    }

    /// Answers a peer's push-pull request.
    pub(crate) fn answer(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        topology: &Bytes,
        sizes: Vec<(KeyspaceId, Size)>,
    ) -> PeerReplyBody {
        self.learn(from, epoch, topology);
        let topology = if self.placement().epoch() > epoch {
            self.topologies.for_peer()
        } else {
            Bytes::new()
        };
        PeerReplyBody::Topology { topology, sizes }
    }

    /// Stores a newer topology from a member which this node does not know, and so refuses as a
    /// peer. That member or an administrator brings it, as a client of this version.
    pub(crate) fn learn_relayed(
        &mut self,
        encoded: &Bytes,
        version: Version,
        peers: &Peers,
    ) -> Outcome {
        let refuse = |why: String| Outcome::because(Status::InvalidArgument, why);
        let own = self.placement().topology();
        let exchanged = decode_extended(encoded)
            .map_err(Into::into)
            .and_then(|it| exchange_extended(own, it.topology.epoch, encoded));
        match exchanged {
            Ok(Exchange::Adopt(whole)) => {
                if whole.topology.member(self.me).map(|it| it.data) != Some(self.data) {
                    return refuse("the topology lacks this node or its data directory".into());
                }
                if whole.extension.version < self.topologies.version() {
                    return refuse("the topology has an older cluster version".into());
                }
                // An older client gets the topology in its own terms.
                if version < whole.extension.version {
                    return refuse("this client is older than the cluster: upgrade it".into());
                }
                let mut members = whole.topology.members.iter();
                if let Some(it) = members.find(|it| self.left_out.contains_key(&it.data)) {
                    return refuse(format!("a rollback has left node {} out: stop it", it.id));
                }
                // A majority of its own keepers has every topology that follows this node's. Any
                // other one is from before a rollback.
                if !own.keepers.has_quorum(|it| peers.is_alive(it)) {
                    self.topologies.learn_decided(*whole);
                }
            }
            Ok(_) => {}
            Err(error) => return refuse(error.to_string()),
        }
        Outcome::of(Status::Ok)
    }

    /// Has a peer's topology decoded, unless this node has that epoch already.
    pub(super) fn learn(&mut self, from: NodeId, epoch: Epoch, encoded: &Bytes) {
        let is_whole = self.topologies.is_whole();
        let has_any = self.is_founded() && (is_whole || self.topologies.is_storing());
        if encoded.is_empty() || has_any && epoch <= self.topologies.latest() {
            return;
        }
        let received = Received {
            from,
            epoch,
            encoded: encoded.clone(),
        };
        if self.decoding.is_some() {
            self.undecoded.take_if(|it| it.epoch <= epoch);
            self.undecoded.get_or_insert(received);
            return;
        }
        let (own, encoded) = (self.placement().topology().clone(), encoded.clone());
        self.decoding = Some((received, own.epoch));
        self.topologies
            .computations
            .push_back(Computation::new(move || {
                Product::Received(examine(&own, is_whole, epoch, &encoded))
            }));
    }

    /// Takes a decoded topology, and continues with the next one.
    pub(crate) fn take_received(
        &mut self,
        decoded: Result<Option<Extended>, ExchangeError>,
        out: &mut dyn Outbox,
    ) {
        let Some((
            Received {
                from,
                epoch,
                encoded,
            },
            own,
        )) = self.decoding.take()
        else {
            return;
        };
        match decoded {
            // It was checked against a topology that this node no longer has.
            _ if own != self.placement().epoch() => self.learn(from, epoch, &encoded),
            Ok(Some(whole)) => self.accept(from, whole, out),
            Ok(None) => {}
            Err(error) => warn!(%error, "a peer's topology was refused"),
        }
        if let Some(next) = self.undecoded.take() {
            self.learn(next.from, next.epoch, &next.encoded);
        }
    }

    /// Stores a topology that is newer than this node's, or completes it.
    fn accept(&mut self, from: NodeId, whole: Extended, out: &mut dyn Outbox) {
        // This node does not know yet which binaries the cluster has locked out. Another new member
        // may run one, and drop the extension.
        let is_whole = self.topologies.is_whole();
        if !is_whole && whole.topology.newcomers.contains_key(&from) {
            return;
        }
        if whole.topology.epoch == self.placement().epoch() {
            if !is_whole && !self.topologies.is_storing() {
                self.topologies.stage(whole);
            }
            return;
        }
        // A node that is no member any more stops once it has stored that.
        let known = whole.topology.member(self.me).map(|member| member.data);
        if known.is_some_and(|data| data != self.data) {
            self.is_disowned = true;
            out.stop(
                Status::OldCopy,
                "the cluster knows the node by another data directory",
            );
        }
        if !self.is_disowned {
            self.topologies.learn_decided(whole);
        }
    }
}

/// Decodes a peer's topology. Returns it if it is newer than `own`, or completes it.
fn examine(
    own: &Topology,
    is_whole: bool,
    epoch: Epoch,
    encoded: &[u8],
) -> Result<Option<Extended>, ExchangeError> {
    match exchange_extended(own, epoch, encoded) {
        Ok(Exchange::Adopt(whole)) => Ok(Some(*whole)),
        Ok(Exchange::Nothing) if !is_whole => Ok(decode_extended(encoded).ok()),
        Ok(Exchange::Ask | Exchange::Answer | Exchange::Nothing) => Ok(None),
        // A new member's first topology also lacks the rules for regions (`Standing::new`).
        Err(conflict @ ExchangeError::Conflict { .. }) if !is_whole => {
            let whole = decode_extended(encoded)?;
            let mut first = whole.topology.clone();
            first
                .assignments
                .iter_mut()
                .for_each(Assignment::forget_regions);
            if first == *own {
                Ok(Some(whole))
            } else {
                Err(conflict)
            }
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_membership::{Founders, encode_extended};
    use dunlin_protocol::{DataId, Extension, Member, Partitioning, Serial};

    use super::*;
    use crate::core::holdings::Standing;

    #[test]
    fn a_topology_with_regions_completes_the_first_one_of_its_epoch() {
        let member = |id| Member {
            id: NodeId(id),
            address: format!("node-{id}:7400"),
            region: "eu".into(),
            zone: format!("z{id}"),
            host: String::new(),
            weight: 1,
            data: DataId(id.into()),
            is_leaving: false,
        };
        let founders = Founders {
            name: "spreading".into(),
            members: (1..=3u64).map(member).collect(),
            partitioning: Partitioning::new(6).expect("in range"),
        };
        let epoch = Epoch(1);
        let mut topology = Topology {
            epoch,
            ..founders.draft(3).expect("drafted")
        };
        topology.assignments[0].replication.serial = Serial::Off;
        let encoded = encode_extended(&topology, &Extension::of(Version::REGIONS));
        let mut first = Standing::new(NodeId(3), topology.clone()).topology;

        let whole = examine(&first, false, epoch, &encoded).expect("no conflict");
        assert_eq!(whole.map(|it| it.topology), Some(topology));

        let conflicts = |own: &Topology, is_whole| {
            let examined = examine(own, is_whole, epoch, &encoded);
            matches!(examined, Err(ExchangeError::Conflict { .. }))
        };
        assert!(conflicts(&first, true));
        first.members[0].weight = 2;
        assert!(conflicts(&first, false));
    }
}
