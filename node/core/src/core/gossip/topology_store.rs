//! [`TopologyStore`]: the node's current topology, and newer ones that are not durable yet.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use dunlin_membership::{Placement, encode_extended, encode_plain, encode_topology};
use dunlin_protocol::{
    Epoch, Extended, Extension, KeyspaceId, NodeId, PartitionId, Topology, Version,
};
use dunlin_storage::Engine;

use super::outsiders::Fate;
use crate::core::computation::{Computation, Prepared, Product};
use crate::core::holdings::{Holdings, Standing};
use crate::core::outbox::Outbox;

pub(crate) struct TopologyStore {
    me: NodeId,
    pub(super) current: Prepared,
    /// The stored extension. Only the placement's extension is known to be whole.
    pub(super) extension: Extension,
    /// The epoch of the next topology, which takes effect once it is prepared and durable.
    storing: Option<Epoch>,
    /// That topology, once the outbox has received it.
    submitted: Option<Prepared>,
    /// A newer topology that arrived while another was being stored.
    pub(super) next: Option<Extended>,
    /// Whether the node was removed in its absence. It then stores no further topology.
    pub(super) is_removed: bool,
    /// The epoch whose members the outbox connects to.
    connected: Option<Epoch>,
    /// Whether the engine was searched for leftovers under the present holdings.
    is_searched: bool,
    /// The holdings under which a search is in flight.
    searching: Option<Arc<Holdings>>,
    /// The previous placement, which the search frees on its thread.
    retired: Option<Arc<Placement>>,
    /// Gossip's computations that the outbox has yet to receive.
    pub(crate) computations: VecDeque<Computation>,
}

impl TopologyStore {
    pub(super) fn new(me: NodeId, standing: Standing) -> Self {
        let mut placement = Placement::new(Arc::new(standing.topology));
        // A new member got its first topology through a client, which drops what it does not know.
        if !placement.topology().newcomers.contains_key(&me) {
            placement = placement.extended(standing.extension.clone());
        }
        Self {
            me,
            current: prepare(placement, standing.holdings),
            extension: standing.extension,
            storing: None,
            submitted: None,
            next: None,
            is_removed: false,
            connected: None,
            is_searched: false,
            searching: None,
            retired: None,
            computations: VecDeque::new(),
        }
    }

    pub(crate) fn placement(&self) -> &Arc<Placement> {
        &self.current.placement
    }

    /// Notes that the engine has given up what the node had forgotten. The next topology makes that
    /// durable. Until then it would be given up again, which does no harm.
    pub(crate) fn forget_stale(&mut self, given_up: &BTreeSet<(PartitionId, KeyspaceId)>) {
        self.current.holdings = self.current.holdings.without_stale(given_up).into();
    }

    /// Notes the forgotten data that the holdings do not list. A restart finds it again.
    pub(crate) fn find_leftovers(&mut self, engine: &Engine) {
        if !self.is_searched {
            let topology = self.placement().topology();
            self.note_leftovers(
                self.current
                    .holdings
                    .with_leftovers(engine.occupied(), topology),
            );
        }
    }

    /// Like [`find_leftovers`](Self::find_leftovers), on another thread.
    pub(crate) fn search_leftovers(&mut self, engine: &Arc<Engine>) {
        if self.is_searched || self.searching.is_some() {
            return;
        }
        let holdings = self.searching.insert(self.current.holdings.clone()).clone();
        let topology = self.placement().topology().clone();
        let (engine, retired) = (engine.clone(), self.retired.take());
        self.computations.push_back(Computation::new(move || {
            drop(retired);
            Product::Leftovers(holdings.with_leftovers(engine.occupied(), &topology))
        }));
    }

    /// Takes the result of the search. If the holdings have changed, the next round repeats it.
    pub(crate) fn take_leftovers(&mut self, found: Option<Holdings>) {
        let searched = self.searching.take();
        if searched.is_some_and(|it| Arc::ptr_eq(&it, &self.current.holdings)) {
            self.note_leftovers(found);
        }
    }

    fn note_leftovers(&mut self, found: Option<Holdings>) {
        self.is_searched = true;
        if let Some(holdings) = found {
            self.current.holdings = holdings.into();
        }
    }

    /// The epoch of the latest topology that this node has, durable or not.
    pub(super) fn latest(&self) -> Epoch {
        let next = self.next.iter().map(|next| next.topology.epoch);
        next.chain(self.storing)
            .fold(self.placement().epoch(), Epoch::max)
    }

    /// Whether this node has a newer topology that it has yet to store.
    pub(crate) fn is_outdated(&self) -> bool {
        self.latest() > self.placement().epoch()
    }

    /// Whether the newest unstored topology renames or drops a keyspace.
    pub(crate) fn is_displacing(&self, keyspace: KeyspaceId) -> bool {
        let submitted = self.submitted.as_ref().map(|it| &**it.placement.topology());
        let newest = self.next.as_ref().map(|it| &it.topology).or(submitted);
        let present = self.placement().topology().keyspace(keyspace);
        (newest.zip(present)).is_some_and(|(newest, present)| {
            (newest.keyspace(keyspace)).is_none_or(|it| it.name != present.name)
        })
    }

    /// Whether the present topology is known to be whole.
    pub(crate) fn is_whole(&self) -> bool {
        self.placement().extension().is_some()
    }

    /// The epoch of the present topology if that is whole. Otherwise 0, so that peers send theirs.
    pub(super) fn whole_epoch(&self) -> Epoch {
        if self.is_whole() {
            self.placement().epoch()
        } else {
            Epoch(0)
        }
    }

    /// Stores a topology that the cluster has decided, if it is later than all that this node has.
    pub(crate) fn learn_decided(&mut self, whole: Extended) {
        if whole.topology.epoch <= self.latest() || self.is_removed {
            return;
        }
        match Fate::of(self.me, self.placement().topology(), &whole) {
            Fate::Ignores => {}
            // The outbox may be storing that one, and then says so.
            _ if self.is_storing() => self.next = Some(whole),
            Fate::Adopts => self.stage(whole),
            Fate::Stops => self.is_removed = true,
        }
    }

    /// Returns the whole topology, or nothing. Every peer knows the cluster's version.
    pub(crate) fn for_peer(&self) -> Bytes {
        self.current.encoded_whole.clone()
    }

    /// Returns the topology for a client of this version, or nothing if the client is up to date.
    pub(crate) fn for_client(&self, version: Version, known: Epoch) -> Bytes {
        if known >= self.placement().epoch() {
            Bytes::new()
        } else if version < Version::RECOVERY && self.placement().topology().is_being_salvaged() {
            // The client would reject the topology, and needs no quorums to route requests.
            let mut topology = Topology::clone(self.placement().topology());
            let all = topology.assignments.iter_mut();
            let all = all.flat_map(|it| &mut it.partitions);
            for replicas in all.filter(|it| it.has_only_followers()) {
                replicas.old = replicas.target().to_vec();
            }
            match self.placement().extension() {
                Some(it) if version >= Version::EXTENSION => encode_plain(&topology, it),
                _ => encode_topology(&topology),
            }
        } else if self.is_whole() && version >= Version::PACKING {
            self.for_peer()
        } else if self.is_whole() && version >= Version::EXTENSION {
            self.current.encoded_plain.clone()
        } else {
            self.current.encoded.clone()
        }
    }

    pub(super) fn is_storing(&self) -> bool {
        self.storing.is_some()
    }

    /// Stages new holdings under the current topology, if that is whole and nothing is staged.
    pub(crate) fn hold(&mut self, holdings: Holdings) {
        if !self.is_storing() && self.is_whole() {
            let placement = self.placement().clone();
            self.begin_storing(placement.epoch(), move || {
                prepare(Placement::clone(&placement), holdings.into())
            });
        }
    }

    /// Stages a topology, with the node's holdings under it.
    pub(super) fn stage(&mut self, whole: Extended) {
        let (me, before) = (self.me, self.current.holdings.clone());
        let last = self.placement().topology().clone();
        self.begin_storing(whole.topology.epoch, move || {
            let holdings = before.moved(me, Some(&last), &whole.topology);
            let placement = Placement::new(whole.topology.into()).extended(whole.extension);
            prepare(placement, holdings.into())
        });
    }

    fn begin_storing(&mut self, epoch: Epoch, work: impl FnOnce() -> Prepared + Send + 'static) {
        debug_assert!(!self.is_storing(), "one topology is stored at a time");
        self.storing = Some(epoch);
        self.computations.push_back(Computation::new(|| {
            let prepared = work();
            let file = prepared.holdings.encode_with(&prepared.encoded_whole);
            Product::Prepared(prepared, file)
        }));
    }

    /// Passes the staged topology to the outbox.
    pub(crate) fn submit(&mut self, prepared: Prepared, file: Bytes, out: &mut dyn Outbox) {
        self.submitted = Some(prepared);
        out.store_topology(file);
    }

    pub(super) fn take_submitted(&mut self) -> Option<Prepared> {
        self.submitted.take().inspect(|_| self.storing = None)
    }

    /// Makes a durable topology the current one.
    pub(super) fn adopt(&mut self, new: Prepared) {
        let extension = new
            .placement
            .extension()
            .expect("only whole topologies are staged");
        if extension.version != self.extension.version {
            info!(version = %extension.version, "the cluster has another version");
            self.connected = None;
        }
        if new.placement.epoch() > self.placement().epoch() {
            info!(epoch = %new.placement.epoch(), "a newer topology is adopted");
        }
        self.is_searched = false;
        self.extension = extension.clone();
        self.retired = Some(std::mem::replace(&mut self.current, new).placement);
    }

    /// Gives the outbox the members to connect to, once for each epoch.
    pub(crate) fn connect(&mut self, out: &mut dyn Outbox) {
        let epoch = self.placement().epoch();
        if self.connected.replace(epoch) != Some(epoch) {
            out.require(self.version());
            out.connect(&self.placement().topology().members);
        }
    }

    /// The cluster's version, as far as this node knows. A cluster that is not founded has none
    /// yet, and the oldest one stands for that.
    pub(crate) fn version(&self) -> Version {
        if self.placement().topology().is_founded() {
            self.extension.version
        } else {
            Version::OLDEST
        }
    }
}

fn prepare(placement: Placement, holdings: Arc<Holdings>) -> Prepared {
    let topology = placement.topology();
    let whole = |extension| encode_extended(topology, extension);
    let plain = |extension| encode_plain(topology, extension);
    Prepared {
        encoded: encode_topology(topology),
        encoded_whole: placement.extension().map(whole).unwrap_or_default(),
        encoded_plain: placement.extension().map(plain).unwrap_or_default(),
        placement: placement.into(),
        holdings,
    }
}
