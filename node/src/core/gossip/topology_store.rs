//! [`TopologyStore`]: the node's current topology, and newer ones that are not durable yet.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_membership::{Placement, encode_extended, encode_topology};
use dunlin_protocol::{
    Epoch, Extended, Extension, KeyspaceId, NodeId, PartitionId, Topology, Version,
};

use crate::core::holdings::{Holdings, Standing};
use crate::core::outbox::Outbox;

pub(crate) struct TopologyStore {
    me: NodeId,
    placement: Arc<Placement>,
    /// The stored extension. Only the placement's extension is known to be whole.
    pub(super) extension: Extension,
    pub(super) holdings: Arc<Holdings>,
    /// The topology in the encoding of version 1.
    encoded: Bytes,
    /// The topology with its extension, if that is known.
    encoded_whole: Option<Bytes>,
    /// The next topology, which takes effect once it is durable.
    storing: Option<Standing>,
    /// Whether the outbox has received `storing`.
    is_submitted: bool,
    /// A newer topology that arrived while another was being stored.
    pub(super) next: Option<Extended>,
    /// The epoch whose members the outbox connects to.
    connected: Option<Epoch>,
    /// Whether the engine was searched for leftovers under the present holdings.
    is_searched: bool,
}

impl TopologyStore {
    pub(super) fn new(me: NodeId, standing: Standing) -> Self {
        let mut placement = Placement::new(Arc::new(standing.topology));
        // A new member got its first topology through a client, which drops what it does not know.
        if !placement.topology().newcomers.contains_key(&me) {
            placement = placement.extended(standing.extension.clone());
        }
        let (encoded, encoded_whole) = encode(&placement);
        Self {
            me,
            placement: Arc::new(placement),
            extension: standing.extension,
            holdings: standing.holdings,
            encoded,
            encoded_whole,
            storing: None,
            is_submitted: false,
            next: None,
            connected: None,
            is_searched: false,
        }
    }

    pub(crate) fn placement(&self) -> &Arc<Placement> {
        &self.placement
    }

    /// Notes that the engine has given up what the node had forgotten. The next topology makes that
    /// durable. Until then it would be given up again, which does no harm.
    pub(crate) fn forget_stale(&mut self, given_up: &BTreeSet<(PartitionId, KeyspaceId)>) {
        self.holdings = self.holdings.without_stale(given_up).into();
    }

    /// Notes the forgotten data that the holdings do not list. A restart finds it again.
    pub(crate) fn find_leftovers(
        &mut self,
        occupied: impl FnOnce() -> Vec<(PartitionId, KeyspaceId)>,
    ) {
        if !std::mem::replace(&mut self.is_searched, true)
            && let Some(holdings) = self
                .holdings
                .with_leftovers(occupied(), self.placement.topology())
        {
            self.holdings = holdings.into();
        }
    }

    /// The epoch of the latest topology that this node has, durable or not.
    pub(super) fn latest(&self) -> Epoch {
        let storing = self.storing.iter().map(|standing| &standing.topology);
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
        if self.is_whole() {
            self.placement.epoch()
        } else {
            Epoch(0)
        }
    }

    /// Stores a topology that the cluster has decided, if it is later than all that this node has.
    pub(crate) fn learn_decided(&mut self, whole: Extended) {
        if whole.topology.epoch <= self.latest() {
            return;
        }
        match &self.storing {
            None => self.stage(whole),
            // The outbox may be storing that one, and then says so.
            Some(_) => self.next = Some(whole),
        }
    }

    /// Returns the whole topology, or nothing. Every peer knows the cluster's version.
    pub(super) fn for_peer(&self) -> Bytes {
        self.encoded_whole.clone().unwrap_or_default()
    }

    /// Returns the topology for a client of this version, or nothing if the client is up to date.
    pub(crate) fn for_client(&self, version: Version, known: Epoch) -> Bytes {
        match &self.encoded_whole {
            _ if known >= self.placement.epoch() => Bytes::new(),
            Some(whole) if version >= Version::EXTENSION => whole.clone(),
            _ => self.encoded.clone(),
        }
    }

    pub(super) fn is_storing(&self) -> bool {
        self.storing.is_some()
    }

    /// Stages new holdings under the current topology, if that is whole and nothing is staged.
    pub(crate) fn hold(&mut self, holdings: Holdings) {
        if !self.is_storing() && self.is_whole() {
            self.storing = Some(Standing {
                topology: Topology::clone(self.placement.topology()),
                extension: self.extension.clone(),
                holdings: holdings.into(),
            });
        }
    }

    /// Stages a topology for [`submit`](Self::submit), with the node's holdings under it.
    pub(super) fn stage(&mut self, whole: Extended) {
        self.storing = Some(Standing {
            holdings: self.holdings.under(self.me, &whole.topology).into(),
            topology: whole.topology,
            extension: whole.extension,
        });
    }

    /// Passes the staged topology to the outbox, once.
    pub(super) fn submit(&mut self, out: &mut dyn Outbox) {
        if let Some(standing) = self.storing.as_ref().filter(|_| !self.is_submitted) {
            self.is_submitted = true;
            out.store_topology(standing.encode());
        }
    }

    pub(super) fn take_submitted(&mut self) -> Option<Standing> {
        self.storing
            .take_if(|_| std::mem::take(&mut self.is_submitted))
    }

    /// Makes a durable topology the current one.
    pub(super) fn adopt(&mut self, new: Standing) {
        if new.extension.version != self.extension.version {
            tracing::info!(version = %new.extension.version, "the cluster has another version");
            self.connected = None;
        }
        if new.topology.epoch > self.placement.epoch() {
            tracing::info!(epoch = %new.topology.epoch, "a newer topology is adopted");
        }
        self.holdings = new.holdings;
        self.is_searched = false;
        self.extension = new.extension.clone();
        self.placement = Arc::new(Placement::new(Arc::new(new.topology)).extended(new.extension));
        (self.encoded, self.encoded_whole) = encode(&self.placement);
    }

    /// Gives the outbox the members to connect to, once for each epoch.
    pub(crate) fn connect(&mut self, out: &mut dyn Outbox) {
        let epoch = self.placement.epoch();
        if self.connected.replace(epoch) != Some(epoch) {
            out.require(self.version());
            out.connect(&self.placement.topology().members);
        }
    }

    /// The cluster's version, as far as this node knows. A cluster that is not founded has none
    /// yet, and the oldest one stands for that.
    pub(crate) fn version(&self) -> Version {
        if self.placement.topology().is_founded() {
            self.extension.version
        } else {
            Version::OLDEST
        }
    }
}

/// Encodes a topology without its extension, and with it if that is known.
fn encode(placement: &Placement) -> (Bytes, Option<Bytes>) {
    let topology = placement.topology();
    let whole = |extension| encode_extended(topology, extension);
    (encode_topology(topology), placement.extension().map(whole))
}
