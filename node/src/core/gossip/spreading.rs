//! How a new topology gets to all members.
//!
//! Only whole topologies do. A new member begins with one that came through a client, and may lack
//! its extension. It passes nothing on until a peer has sent it a whole one.

use bytes::Bytes;
use dunlin_membership::{Exchange, decode_extended, exchange_extended};
use dunlin_protocol::message::PeerReplyBody;
use dunlin_protocol::{Epoch, Extended, KeyspaceId, NodeId, Now, Outcome, Size, Status};

use super::Gossip;
use crate::core::outbox::Outbox;

impl Gossip {
    /// Whether somebody has named a later epoch than this node knows.
    pub(super) fn is_behind(&self) -> bool {
        self.heard > self.topologies.latest()
    }

    /// Notes that a peer has this epoch. If it is a later one, asks the peer for its topology.
    pub(crate) fn hear_epoch(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        now: Now,
        out: &mut dyn Outbox,
    ) {
        self.heard = self.heard.max(epoch);
        if epoch > self.topologies.latest()
            && self.is_founded()
            && self.polls.begin_fetch(epoch, now.tick)
        {
            self.ask(from, now, out);
        }
    }

    /// Answers a peer's push-pull request.
    pub(crate) fn answer(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        topology: &Bytes,
        sizes: Vec<(KeyspaceId, Size)>,
        now: Now,
        out: &mut dyn Outbox,
    ) -> PeerReplyBody {
        self.learn(from, epoch, topology, out);
        self.hear_epoch(from, epoch, now, out);
        let topology = if self.placement().epoch() > epoch {
            self.topologies.for_peer()
        } else {
            Bytes::new()
        };
        PeerReplyBody::Topology { topology, sizes }
    }

    /// Stores a newer topology that an administrator has brought from a member which this node does
    /// not know, and so refuses as a peer.
    pub(crate) fn learn_relayed(&mut self, encoded: &Bytes) -> Outcome {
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
                self.topologies.learn_decided(*whole);
            }
            Ok(_) => {}
            Err(error) => return refuse(error.to_string()),
        }
        Outcome::of(Status::Ok)
    }

    /// Stores a peer's topology if it is a newer one of this cluster.
    pub(super) fn learn(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        encoded: &Bytes,
        out: &mut dyn Outbox,
    ) {
        // This node does not know yet which programs the cluster has locked out. Another new member
        // may run one, and drop the extension.
        let is_new = |whole: &Extended| whole.topology.newcomers.contains_key(&from);
        let is_whole = self.topologies.is_whole();
        match exchange_extended(self.placement().topology(), epoch, encoded) {
            Ok(Exchange::Nothing) if !is_whole && !self.topologies.is_storing() => {
                if let Some(whole) = decode_extended(encoded).ok().filter(|whole| !is_new(whole)) {
                    self.topologies.stage(whole);
                }
            }
            Ok(Exchange::Adopt(whole)) if !is_whole && is_new(&whole) => {}
            Ok(Exchange::Adopt(whole)) => {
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
                    self.topologies.learn_decided(*whole);
                }
            }
            // For a later one, `hear_epoch` asks.
            Ok(Exchange::Ask | Exchange::Answer | Exchange::Nothing) => {}
            Err(error) => tracing::warn!(%error, "a peer's topology was refused"),
        }
    }
}
