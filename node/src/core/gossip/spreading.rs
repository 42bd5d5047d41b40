//! How a new topology gets to all members.
//!
//! Only whole topologies do. A new member begins with one that came through a client, and may lack
//! its extension. It passes nothing on until a peer has sent it a whole one.

use bytes::Bytes;
use dunlin_membership::{Exchange, decode_extended, exchange_extended};
use dunlin_protocol::message::PeerReplyBody;
use dunlin_protocol::{Epoch, Extended, KeyspaceId, Millis, NodeId, Now, Size, Status, Topology};

use super::{EAGER_ROUND, Gossip};
use crate::core::holdings::{Holdings, Standing};
use crate::core::outbox::Outbox;

impl Gossip {
    /// The epoch of the latest topology that this node has, durable or not.
    fn latest(&self) -> Epoch {
        let storing = self.storing.iter().map(|(standing, _)| &standing.topology);
        let next = self.next.iter().map(|next| &next.topology);
        let later = storing.chain(next).map(|topology| topology.epoch);
        later.fold(self.placement.epoch(), Epoch::max)
    }

    /// Whether the present topology is known to be whole.
    pub(crate) fn is_whole(&self) -> bool {
        self.placement.extension().is_some()
    }

    /// The epoch of the present topology if that is whole. Otherwise 0, so that peers send theirs.
    pub(super) fn whole_epoch(&self) -> Epoch {
        match self.is_whole() {
            true => self.placement.epoch(),
            false => Epoch(0),
        }
    }

    /// Whether somebody has named a later epoch than this node knows.
    pub(super) fn is_behind(&self) -> bool {
        self.heard > self.latest()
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
        let (asked, again_at) = self.fetching;
        let is_open = epoch <= asked && now.tick < again_at;
        if epoch > self.latest() && !is_open && self.is_founded() {
            // Operations wait for it. If this question is lost, others follow.
            let again_at = now.tick + EAGER_ROUND;
            self.fetching = (epoch, again_at);
            self.next_round = self.next_round.min(again_at);
            self.ask(from, now, out);
        }
    }

    /// Answers a peer's push-pull request.
    pub(crate) fn answer(
        &mut self,
        from: NodeId,
        (epoch, topology): (Epoch, &Bytes),
        mark: Millis,
        sizes: Vec<(KeyspaceId, Size)>,
        now: Now,
        out: &mut dyn Outbox,
    ) -> PeerReplyBody {
        self.lives.raise(from, mark);
        self.timekeeper.hear_mark(from, mark);
        self.learn(from, epoch, topology, out);
        self.hear_epoch(from, epoch, now, out);
        let topology = match self.placement.epoch() > epoch {
            true => self.encoded.for_peer(),
            false => Bytes::new(),
        };
        PeerReplyBody::Topology { topology, sizes }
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
        let (is_whole, is_new) = (self.is_whole(), |whole: &Extended| {
            whole.topology.newcomers.contains_key(&from)
        });
        match exchange_extended(self.placement.topology(), epoch, encoded) {
            Ok(Exchange::Nothing) if !is_whole && self.storing.is_none() => {
                if let Some(whole) = decode_extended(encoded).ok().filter(|whole| !is_new(whole)) {
                    self.plan_to_store(whole);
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
                    self.learn_decided(*whole);
                }
            }
            // For a later one, `hear_epoch` asks.
            Ok(Exchange::Ask | Exchange::Answer | Exchange::Nothing) => {}
            Err(error) => tracing::warn!(%error, "a peer's topology was refused"),
        }
    }

    /// Stores a topology that the cluster has decided, if it is later than all that this node has.
    pub(crate) fn learn_decided(&mut self, whole: Extended) {
        if whole.topology.epoch <= self.latest() {
            return;
        }
        match &self.storing {
            None => self.plan_to_store(whole),
            // The outbox may be storing that one, and then says so.
            Some(_) => self.next = Some(whole),
        }
    }

    /// Stores other holdings under the present topology, unless something is being stored or the
    /// topology is not whole. They count once they are durable.
    pub(crate) fn hold(&mut self, holdings: Holdings) {
        if self.storing.is_none() && self.is_whole() {
            let standing = Standing {
                topology: Topology::clone(self.placement.topology()),
                extension: self.extension.clone(),
                holdings: holdings.into(),
            };
            self.storing = Some((standing, false));
        }
    }
}
