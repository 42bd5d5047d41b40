//! The order in which a client asks nodes.
//!
//! A request's route names the candidates, and `nearness` puts the client's region first. The
//! ranking then reorders the candidates by their health.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dunlin_protocol::{KeyspaceId, NodeId, Tick, Topology};

use super::Core;
use super::nearness::has_regions;

/// How long a handshake within a region may take before a connected far node is the better choice.
const LOCAL_HANDSHAKE: Duration = Duration::from_millis(250);

/// What nodes are ranked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    /// The route of an operation or of a page.
    Route,
    /// The attempts of a page, whose route is already ranked.
    Scan,
    Upload,
    Download,
    Administration,
    Feed,
}

impl Purpose {
    /// Returns whether the request is for a chunk, and so uses the bulk connections.
    pub(super) fn is_bulk(self) -> bool {
        matches!(self, Self::Upload | Self::Download)
    }
}

impl Core {
    /// Sorts nodes from best to worst. Nodes of equal rank keep their order.
    ///
    /// The criteria, with the most important first: the node has not failed to answer, is in the
    /// client's region, is connected, is the application's preferred node, and is not slow. Each
    /// criterion is a stable sort, so the code has them in reverse.
    pub(super) fn rank(&self, mut nodes: Vec<NodeId>, purpose: Purpose) -> Vec<NodeId> {
        use Purpose::{Administration, Download, Feed, Route, Scan, Upload};
        match purpose {
            Administration if nodes.len() == 1 => return nodes,
            Route | Administration => self.avoidance.arrange(&mut nodes),
            // A mere suspicion is not worth relaying megabytes through a node without a replica.
            Upload | Download => {
                let ejected = self.avoidance.ejected();
                nodes.sort_by_key(|node| ejected.contains(node));
            }
            // A feed stays with its nodes while they answer, because a switch repeats changes.
            // The hedge of a page keeps the order of its route.
            Feed | Scan => {}
        }
        if matches!(purpose, Route | Scan | Upload)
            && let Some(preferred) = self.preferred()
        {
            nodes.sort_by_key(|node| *node != preferred);
        }
        if purpose != Feed {
            self.prefer_connected(&mut nodes, purpose);
        }
        // A route outlives a silence, so `Attempts` and `Failover` check for it later.
        if purpose != Route {
            let now = self.ticks.now();
            let session = self.session();
            nodes.sort_by_key(|node| session.is_silent(*node, now) || session.is_tried(*node, now));
            if purpose == Administration {
                // A silence may expire between two calls. Each call would then spend all its time
                // on the same lost nodes, and never learn that they were removed.
                session.prefer_answering(&mut nodes);
            }
        }
        nodes
    }

    /// Ranks the nodes of a route together with the preferred node, and probes the slow nodes.
    pub(super) fn rank_route(
        &self,
        mut nodes: Vec<NodeId>,
        topology: &Topology,
        keyspace: KeyspaceId,
    ) -> Vec<NodeId> {
        nodes.extend(self.preferred().filter(|node| !nodes.contains(node)));
        let nodes = self.rank(nodes, Purpose::Route);
        self.avoidance.probe(&self.pool, topology, keyspace);
        nodes
    }

    /// Returns the node that the application prefers, while it is a member.
    fn preferred(&self) -> Option<NodeId> {
        let is_preferred = self.prefers_contacted.load(Ordering::Relaxed)
            && self.topology().member(self.contacted).is_some();
        is_preferred.then_some(self.contacted)
    }

    /// Returns when to stop waiting for a dial, if the node is in the client's region and the route
    /// has a connected node elsewhere. An attempt's timeout allows for far replicas and large
    /// values, so a few lost local nodes would use up the operation's time.
    pub(super) fn local_dial_deadline(&self, node: NodeId, route: &[NodeId]) -> Option<Tick> {
        let topology = self.topology();
        let is_near = |node| self.nearness().is_near(&topology, node);
        let is_fallback = |it: &NodeId| !is_near(*it) && self.pool.live(*it).is_some();
        (is_near(node) && route.iter().any(is_fallback)).then(|| self.ticks.now() + LOCAL_HANDSHAKE)
    }

    /// Puts connected nodes first, so that no request waits to dial a node that may be down. The
    /// best skipped node is dialed in the background. Nodes of the client's region stay ahead
    /// unless a dial has failed, because a local handshake is faster than a cross-region request.
    fn prefer_connected(&self, nodes: &mut [NodeId], purpose: Purpose) {
        let is_bulk = purpose.is_bulk();
        let has_bulk = |node| is_bulk && self.bulk.live(node).is_some();
        let has_failed = |node| self.pool.has_failed(node) || is_bulk && self.bulk.has_failed(node);
        let topology = self.topology();
        let mut near = 0;
        if has_regions(&topology) {
            let nearness = self.nearness();
            let is_near = |node: &NodeId| nearness.is_near(&topology, *node) && !has_failed(*node);
            nodes.sort_by_cached_key(|node| !is_near(node));
            near = nodes.iter().take_while(|node| is_near(node)).count();
        }
        let (near, far) = nodes.split_at_mut(near);
        let displaced = self.pool.prefer_connected(near, has_bulk);
        let displaced_far = self
            .pool
            .prefer_connected(far, has_bulk)
            .filter(|_| near.is_empty());
        if let Some(displaced) = displaced.or(displaced_far) {
            drop(self.dial(&self.pool, displaced));
        }
    }
}
