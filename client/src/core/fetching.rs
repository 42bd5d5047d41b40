//! The steps of [`Core`] that fetch a newer topology.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use dunlin_protocol::message::{ClientRequest, Hello, ReplyBody};
use dunlin_protocol::{Canary, Epoch, Level, Member, NodeId, Status, Tick, Topology};
use tokio::sync::OwnedMutexGuard;
use tokio::task::JoinSet;

use super::{ANSWER_TIMEOUT, Core, Names, Purpose, decode_topology};
use crate::Boxed;
use crate::error::{Error, ProtocolError};
use crate::net::pool::check_directory;
use crate::session::route::Route;
use crate::task::boxed;

/// Maximum number of members that a client without any connection dials at once.
const MOST_DIALS: usize = 16;

impl Core {
    /// Adopts the topology of the nearest node that answers soon. Nodes refuse an outdated name
    /// anyway, so a failure is harmless.
    pub(crate) async fn refresh_nearby(&self, timeout: Duration) {
        self.fetch_from(self.nearest_first(), timeout).await;
    }

    /// Fetches the newest topology that a reply has named. Not all members have it yet, so this
    /// asks one after the other.
    pub(crate) async fn catch_up(&self, timeout: Duration) {
        let deadline = self.ticks.now() + timeout;
        let heard = Epoch(self.heard.load(Ordering::Relaxed));
        for node in self.rank(self.nearest_first(), Purpose::Administration) {
            if self.topology().epoch >= heard {
                return;
            }
            self.fetch_from(vec![node], deadline.since(self.ticks.now()))
                .await;
        }
    }

    pub(super) fn nearest_first(&self) -> Vec<NodeId> {
        let topology = self.topology();
        let route = Route {
            epoch: topology.epoch,
            nodes: topology.members.iter().map(|it| it.id).collect(),
            replicas: topology.members.len(),
        };
        let (mut nodes, _) = self.near_first(route, &topology, Level::One.into());
        nodes.sort_by_key(|node| !self.dialer.doors.has(*node));
        nodes
    }

    async fn fetch_from(&self, nodes: Vec<NodeId>, timeout: Duration) {
        let epoch = self.topology().epoch;
        let timeout = timeout.min(ANSWER_TIMEOUT + self.distance());
        if let Ok(reply) = self
            .ask(&ClientRequest::Topology { epoch }, nodes, timeout)
            .await
            && let ReplyBody::Topology(bytes) = reply.body
            && let Ok(newer) = decode_topology(&bytes)
        {
            self.adopt(newer);
        }
    }

    /// Fetches a topology newer than `epoch`. Asks the members, and the contact points if no member
    /// answers. Returns the present topology if there is no newer one.
    pub(crate) fn refresh(
        self: &Arc<Self>,
        epoch: Epoch,
        timeout: Duration,
    ) -> Boxed<'_, Result<Arc<Topology>, Error>> {
        Box::pin(async move {
            let deadline = self.ticks.now() + timeout;
            let earlier = self.refreshes.load(Ordering::SeqCst);
            let turn = self.fetching.clone().lock_owned();
            let late = || {
                let why = "the topology could not be fetched in time";
                let newer = Some(self.topology()).filter(|it| it.epoch > epoch);
                newer.ok_or_else(|| Error::refused(Status::ReadTimeout, why))
            };
            let Ok(confirmed) = tokio::time::timeout(timeout, turn).await else {
                return late();
            };
            let present = self.topology();
            // A refresh that began after this call answers it, too.
            if present.epoch > epoch || *confirmed > earlier {
                return Ok(present);
            }
            let left = deadline.since(self.ticks.now());
            if left >= timeout / 2 {
                return self.clone().fetch_newer(confirmed, deadline).await;
            }
            // In a steady queue, each caller has little time left. So this fetch outlives it.
            let until = self.ticks.now() + timeout;
            let task = tokio::spawn(boxed(self.clone().fetch_newer(confirmed, until)));
            let fetched = tokio::time::timeout(left, task).await.ok();
            (fetched.and_then(Result::ok)).unwrap_or_else(late)
        })
    }

    async fn fetch_newer(
        self: Arc<Self>,
        mut confirmed: OwnedMutexGuard<u64>,
        deadline: Tick,
    ) -> Result<Arc<Topology>, Error> {
        let present = self.topology();
        let number = self.refreshes.fetch_add(1, Ordering::SeqCst) + 1;
        let request = ClientRequest::Topology {
            epoch: present.epoch,
        };
        let members = present.members.iter().map(|m| m.id).collect();
        let asked = self
            .ask(&request, members, deadline.since(self.ticks.now()) / 2)
            .await;
        let body = match asked {
            Ok(reply) => reply.body,
            Err(error) => {
                // From far away, a new connection can take longer than the caller has left.
                self.search_in_background();
                let body = self.ask_contact_points(&present, deadline).await;
                body.ok_or(error)?
            }
        };
        let bad = |error: ProtocolError| Error::refused(Status::BadFrame, error.to_string());
        match body {
            ReplyBody::Topology(bytes) if bytes.is_empty() => {
                let left = deadline.since(self.ticks.now());
                let left = left.min(ANSWER_TIMEOUT + 4 * self.distance());
                // It needs a majority if the node lags. The next refresh tries again.
                let _ = self.compare_after_reconnect(None, left).await;
                *confirmed = number;
                Ok(self.topology())
            }
            ReplyBody::Topology(bytes) => Ok(self.adopt(decode_topology(&bytes).map_err(bad)?)),
            ReplyBody::Outcome(outcome) => Err(Error::of(outcome)),
            _ => Err(bad(ProtocolError::Unexpected)),
        }
    }

    /// Asks the keepers for a newer topology, until a majority has none. One node is not enough,
    /// since it may be partitioned. Returns `false` if too few answer in time.
    pub(crate) fn consult_keepers(self: &Arc<Self>, timeout: Duration) -> Boxed<'_, bool> {
        Box::pin(async move {
            let timeout = (timeout / 2).min(ANSWER_TIMEOUT + 4 * self.distance());
            let called = self.ticks.now();
            let agreed = async {
                let mut last = self.consulted.clone().lock_owned().await;
                // A consultation that began after this call answers it, too.
                if last.0 <= called {
                    // It outlives this caller, who may have little time left.
                    let core = self.clone();
                    let consulting = tokio::time::timeout(timeout, async move {
                        let began = core.ticks.now();
                        let is_majority = loop {
                            if let Some(is_majority) = core.keepers_agree().await {
                                break is_majority;
                            }
                        };
                        *last = (began, is_majority);
                        is_majority
                    });
                    return matches!(tokio::spawn(boxed(consulting)).await, Ok(Ok(true)));
                }
                last.1
            };
            tokio::time::timeout(timeout, agreed).await == Ok(true)
        })
    }

    /// Returns whether a majority has answered. Returns `None` as soon as the client has a newer
    /// topology, which may be outdated too.
    async fn keepers_agree(self: &Arc<Self>) -> Option<bool> {
        let (known, mut asked, mut agreeing) = (self.topology(), JoinSet::new(), Vec::new());
        let keepers = known.keepers.nodes();
        for node in keepers.filter(|_| !Canary::SickNodeVouches.is_planted()) {
            let core = self.clone();
            asked.spawn(boxed(async move {
                core.refresh_from(node).await.map(|()| node)
            }));
        }
        while self.topology().epoch == known.epoch
            && !known.keepers.has_quorum(|it| agreeing.contains(&it))
            && let Some(joined) = asked.join_next().await
        {
            agreeing.extend(joined.ok().and_then(Result::ok));
        }
        let is_majority = known.keepers.has_quorum(|it| agreeing.contains(&it));
        (self.topology().epoch == known.epoch).then_some(is_majority)
    }

    /// Asks the contact points, because all members may have moved since this client last heard of
    /// them.
    async fn ask_contact_points(
        self: &Arc<Self>,
        present: &Arc<Topology>,
        deadline: Tick,
    ) -> Option<ReplyBody> {
        let mut asked = JoinSet::new();
        for address in &self.options.contact_points {
            let (core, present, address) = (self.clone(), present.clone(), address.clone());
            asked.spawn(boxed(async move {
                core.ask_contact_point(&address, &present).await
            }));
        }
        let (mut until, mut fallback) = (deadline, None);
        while let Ok(Some(joined)) =
            tokio::time::timeout_at(self.ticks.instant(until), asked.join_next()).await
        {
            match joined.ok().flatten() {
                Some(ReplyBody::Topology(bytes)) if !bytes.is_empty() => {
                    return Some(ReplyBody::Topology(bytes));
                }
                // The quickest one may be outdated, so the others get a moment.
                Some(body) => {
                    until = until.min(self.ticks.now() + ANSWER_TIMEOUT);
                    fallback = fallback
                        .filter(|it| matches!(it, ReplyBody::Topology(_)))
                        .or(Some(body));
                }
                None => {}
            }
        }
        fallback
    }

    async fn ask_contact_point(&self, address: &str, present: &Topology) -> Option<ReplyBody> {
        let request = &ClientRequest::Topology {
            epoch: present.epoch,
        };
        let (hello, within) = (
            Hello::new(Some(present.cluster), None),
            self.options.connect_timeout,
        );
        let began = self.ticks.instant(self.ticks.now());
        let first = self.dialer.dial(address, None, &hello, within).await.ok()?;
        let Some(member) = present.member(first.node) else {
            return Some(first.ask(request).ok()?.await.ok()?.body);
        };
        // Operations need a connection on which the node has confirmed its directory.
        let hello = hello.with_callee(member.id, member.data);
        let dialed = self.dialer.dial(address, Some(member.id), &hello, within);
        let connection = check_directory(dialed.await.ok()?, member).await.ok()?;
        let reply = connection.ask(request).ok()?.await.ok()?;
        self.pool.add(Arc::new(connection), began);
        Some(reply.body)
    }

    pub(super) fn adopt(&self, newer: Names) -> Arc<Topology> {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        let topology = newer.topology.clone();
        if topology.cluster == names.topology.cluster
            && topology.epoch > names.topology.epoch
            && !topology.is_foreign_to(&names.topology)
        {
            *names = Arc::new(newer);
            self.pool.retain(|node| topology.member(node).is_some());
            self.bulk.retain(|node| topology.member(node).is_some());
            let exists = |keyspace| topology.keyspace(keyspace).is_some();
            self.gates.retain(exists);
            self.auto_batches.retain(exists);
            self.avoidance
                .retain(|node| topology.member(node).is_some());
            self.session()
                .retain(|node| topology.member(node).is_some());
            self.session()
                .note_staying(|node| topology.member(node).is_some_and(|it| !it.is_leaving));
        }
        names.topology.clone()
    }

    /// Starts to fetch the topology in the background if `epoch` is newer than the known one.
    pub(crate) fn saw_epoch(self: &Arc<Self>, epoch: Epoch) {
        if epoch > self.topology().epoch {
            self.heard.fetch_max(epoch.0, Ordering::Relaxed);
            self.refresh_in_background();
        }
    }

    /// Fetches the topology after a failed dial, because that node may have been removed. Without
    /// any connection it dials many members at once: in turn, that could outlast any timeout.
    pub(super) fn search_in_background(self: &Arc<Self>) {
        let topology = self.topology();
        let members = topology.members.iter().map(|it| it.id);
        if self.searching.swap(true, Ordering::AcqRel) {
            return;
        }
        let connected = Vec::from_iter(members.clone().filter(|it| self.pool.live(*it).is_some()));
        let mut candidates =
            Vec::from_iter(members.filter(|it| connected.is_empty() && !self.pool.has_failed(*it)));
        // Successive searches cover all members.
        candidates.sort_by_cached_key(|it| self.pool.failed_at(*it));
        let mut dials = JoinSet::new();
        for node in candidates.into_iter().take(MOST_DIALS) {
            if let Some(dial) = self.dial(&self.pool, node) {
                dials.spawn(boxed(dial));
            }
        }
        let core = self.clone();
        tokio::spawn(boxed(async move {
            if !connected.is_empty() {
                core.fetch_from(connected, core.timeout()).await;
            }
            while let Some(dialed) = dials.join_next().await {
                if let Ok(Ok(connection)) = dialed
                    && core.refresh_from(connection.node).await.is_ok()
                {
                    break;
                }
            }
            if !core.has_connection() {
                core.search_contact_points().await;
            }
            core.searching.store(false, Ordering::Release);
        }));
    }

    /// Looks for new members, in case all known ones were replaced.
    async fn search_contact_points(self: &Arc<Self>) {
        let (present, began) = (self.topology(), self.ticks.now());
        let deadline = began + self.options.connect_timeout + ANSWER_TIMEOUT;
        if let Some(ReplyBody::Topology(bytes)) = self.ask_contact_points(&present, deadline).await
            && let Ok(newer) = decode_topology(&bytes)
        {
            self.adopt(newer);
        } else if !self.has_connection() {
            // Otherwise nodes that reject this client would get one handshake after another.
            tokio::time::sleep_until(self.ticks.instant(began + ANSWER_TIMEOUT)).await;
        }
    }

    fn has_connection(&self) -> bool {
        let is_connected = |it: &Member| self.pool.live(it.id).is_some();
        self.topology().members.iter().any(is_connected)
    }

    /// Refreshes the topology in the background if no known member is reachable. They may all have
    /// been replaced, and the refresh falls back to the contact points.
    pub(crate) fn suspect_replacement(self: &Arc<Self>, error: &Error) {
        if error.status() == Status::Connect && !self.has_connection() {
            self.refresh_in_background();
        }
    }

    pub(crate) fn refresh_in_background(self: &Arc<Self>) {
        let present = self.topology().epoch;
        if !self.following.swap(true, Ordering::AcqRel) {
            let core = self.clone();
            tokio::spawn(boxed(async move {
                if let Err(error) = core.refresh(present, core.timeout()).await {
                    tracing::debug!(%error, "cannot fetch the newer topology");
                }
                core.following.store(false, Ordering::Release);
            }));
        }
    }
}
