//! The request for one page of a scan.

use std::sync::Arc;

use dunlin_protocol::message::{ClientRequest, ReplyBody, ScanPage, ScanRequest};
use dunlin_protocol::{Action, Canary, Consistency, Epoch, Level, Status, Version};
use tokio::time::Instant;

use super::{Kind, Pages, Purpose, time_until};
use crate::Boxed;
use crate::core::Core;
use crate::error::Error;
use crate::session::history::History;

impl Pages {
    pub(super) async fn fetch(&mut self, deadline: Instant) -> Result<ScanPage, Error> {
        let page = self.fetch_by_name(deadline).await;
        let is_unavailable = |error: &Error| error.status() == Status::Unavailable;
        if self.purpose != Purpose::Read && page.as_ref().is_err_and(is_unavailable) {
            let (keyspace, named) = (self.request.keyspace, self.consistency);
            let (best, least) = self.client.levels_before_write(keyspace, named);
            if best != least && self.fallback.is_none() {
                self.fallback = Some(least);
                return self.fetch_by_name(deadline).await;
            }
        }
        page
    }

    async fn fetch_by_name(&mut self, deadline: Instant) -> Result<ScanPage, Error> {
        // A scan stays with its keyspace under any name, unless its client is pinned.
        if self.known && self.client.pin.is_none() {
            return self.fetch_in_session(deadline, false).await;
        }
        let client = self.client.clone();
        loop {
            let binding = client.bind(time_until(deadline)).await?;
            self.request.keyspace = binding.keyspace;
            let page = self.fetch_in_session(deadline, true).await;
            if page.is_ok() {
                self.known = true;
                binding.fix();
            } else if self.has_lost_name() {
                continue;
            }
            return page;
        }
    }

    /// Fetches a page. At `session`, that must not go back before a write which the session has
    /// read, and which may not have reached a quorum yet (docs/protocol.md 2.10).
    async fn fetch_in_session(
        &mut self,
        end: Instant,
        needs_name: bool,
    ) -> Result<ScanPage, Error> {
        let (keyspace, read) = (self.request.keyspace, Action::Read { value: true });
        let options = self
            .client
            .request_options(self.consistency, keyspace, &read);
        if self.purpose != Purpose::Read || options.consistency != Consistency::Session {
            return self.fetch_once(end, needs_name, None).await;
        }
        let now = self.client.cluster_time();
        if !self.known {
            self.in_flight = now.and_then(|it| self.client.history().in_flight(it).map(Arc::new));
        }
        let mut page = None;
        if self.in_flight.is_some() {
            let (until, all) = (end - time_until(end) / 3 * 2, Some(Level::All.into()));
            page = self.fetch_once(until, needs_name, all).await.ok();
        }
        let page = match page {
            Some(page) => page,
            None => {
                let page = self.fetch_once(end, needs_name, None).await?;
                let is_old = |seen: &History| {
                    (page.entries.iter()).any(|it| seen.is_past((keyspace, &it.key), it.version))
                };
                if self.in_flight.as_deref().is_some_and(is_old) {
                    let why = "the session has read a version that no quorum has so far";
                    return Err(Error::refused(Status::Unavailable, why));
                }
                page
            }
        };
        let now = self.client.present_in(keyspace);
        let mut history = self.client.history();
        for entry in &page.entries {
            history.note_read((keyspace, &entry.key), entry.version.unless_future(now));
        }
        Ok(page)
    }

    fn has_lost_name(&self) -> bool {
        self.client.core.names().holder(self.client.keyspace()) != Some(self.request.keyspace)
            && !Canary::RenameHasNoFence.is_planted()
    }

    /// Fails unless the keyspace had the client's name at a node that answered in this epoch. The
    /// request for a page names no epoch, so the node cannot check that.
    async fn check_name(&self, epoch: Epoch, is_needed: bool, end: Instant) -> Result<(), Error> {
        let core = &self.client.core;
        self.client
            .check_id(self.request.keyspace, time_until(end))
            .await?;
        if !is_needed {
            return Ok(());
        }
        if epoch > core.topology().epoch {
            core.saw_epoch(epoch);
            Box::pin(core.catch_up(time_until(end))).await;
        }
        if self.has_lost_name() {
            return Err(Error::keyspace_changed(self.client.keyspace()));
        }
        if epoch <= core.topology().epoch {
            Ok(())
        } else {
            Err(Error::refused(
                Status::ReadTimeout,
                "the newer topology did not arrive",
            ))
        }
    }

    fn fetch_once(
        &mut self,
        deadline: Instant,
        needs_name: bool,
        instead: Option<Consistency>,
    ) -> Boxed<'_, Result<ScanPage, Error>> {
        Box::pin(async move {
            let core = &self.client.core;
            let (keyspace, read) = (self.request.keyspace, Action::Read { value: true });
            let named = match self.purpose {
                Purpose::Read => instead.or(self.consistency),
                Purpose::Write | Purpose::Delete => self.fallback.or_else(|| {
                    Some(
                        self.client
                            .levels_before_write(keyspace, self.consistency)
                            .0,
                    )
                }),
            };
            let options = self.client.request_options(named, keyspace, &read);
            let consistency = options.consistency;
            core.require_region(consistency, time_until(deadline))
                .await?;
            self.request.level =
                (!options.is_default).then(|| consistency.level().unwrap_or(Level::One));
            let nodes = match self.kind {
                Kind::Sorted(_) => core.route_to_sorted(&self.request, consistency, &mut self.turn),
                Kind::Unsorted | Kind::Count(_) => core.route_to_page(&self.request, consistency),
            };
            self.request.seen = core.seen();
            // Within this time the node sends what it has read so far.
            let timeout = time_until(deadline);
            let attempt_timeout = Core::attempt_timeout(timeout, nodes.len());
            self.request.timeout_millis =
                u32::try_from(attempt_timeout.as_millis()).unwrap_or(u32::MAX);
            let mut limit = u32::try_from(self.left).unwrap_or(u32::MAX);
            if matches!(self.kind, Kind::Unsorted) {
                limit = limit.min(self.client.step_keys());
            }
            let request = ScanRequest {
                limit: self.request.limit.min(limit),
                ..self.request.clone()
            };
            let repeats_deletes = self.purpose == Purpose::Delete
                && request.keys_only
                && self.client.cluster_version() >= Version::PLAIN_WRITES
                // A local read writes no tombstone back.
                && (consistency == Consistency::LocalQuorum || self.client.exceeds_quorum(keyspace, self.consistency));
            let observer = core.options().observer.as_deref();
            let number = observer.map_or(0, |observer| observer.page_began(&request));
            let request = match (self.kind, consistency.regional()) {
                (Kind::Unsorted, _) if repeats_deletes => {
                    ClientRequest::ScanToDelete(request, consistency, None)
                }
                (Kind::Sorted(direction), _) if repeats_deletes => {
                    ClientRequest::ScanToDelete(request, consistency, Some(direction))
                }
                (Kind::Unsorted, Some(consistency)) => ClientRequest::ScanAt(request, consistency),
                (Kind::Unsorted, None) => ClientRequest::Scan(request),
                (Kind::Sorted(direction), at) if self.attributes_only => {
                    ClientRequest::ScanAttributes(request, at, direction)
                }
                (Kind::Sorted(direction), at) => ClientRequest::ScanSorted(request, at, direction),
                (Kind::Count(_), at) => ClientRequest::Count(request, at),
            };
            let reply = match self.kind {
                // A count uses the time that it has, so a late answer says nothing about the node.
                Kind::Count(_) => core.ask(&request, nodes, timeout).await,
                Kind::Unsorted | Kind::Sorted(_) => core.ask_page(&request, nodes, timeout).await,
            };
            let reply = match reply.inspect_err(|it| core.suspect_replacement(it)) {
                Ok(reply) => {
                    let checked = self.check_name(reply.epoch, needs_name, deadline).await;
                    checked.map(|()| reply)
                }
                reply => reply,
            };
            let page = match reply.map(|reply| reply.body) {
                Ok(ReplyBody::Page(page)) => Ok(page),
                Ok(ReplyBody::Counted(counted)) if matches!(self.kind, Kind::Count(_)) => {
                    let keys = counted.keys.min(self.left);
                    self.kind = Kind::Count(self.counted() + keys);
                    self.left -= keys;
                    Ok(ScanPage {
                        entries: Vec::new(),
                        next: counted.next,
                        seen: counted.seen,
                    })
                }
                Ok(other) => Err(Error::of_reply(other, "the answer is not a page")),
                Err(error) => Err(error),
            };
            if let Some(observer) = observer {
                observer.page_ended(number, page.as_ref().map(|page| page.entries.len()));
            }
            page
        })
    }
}
