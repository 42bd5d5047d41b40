//! The steps of a node that answer clients, and pass on what the replica has done.

use std::time::Duration;

use dunlin_protocol::Task;
use dunlin_protocol::message::{Batch, ClientReply, ClientRequest, ReplyBody};
use dunlin_protocol::transaction::{Item, items_in};
use dunlin_protocol::{Action, Consistency, Key, Right, Terms};
use dunlin_protocol::{Change, Now, Operation, Outcome, Rights, Status, Version};

use crate::core::coordinator::{Caller, Request, Requester, check_name};
use crate::core::counters::RequestKind;
use crate::core::dispatch::{Reply, RequestId};
use crate::core::outbox::Outbox;
use crate::core::replica::{Answered, Asker, Done, ReadDone};
use crate::core::reply_to::ReplyTo;
use crate::core::topology::Waiter;
use crate::core::tracer::SpanKind;

use super::Node;
use super::machines::repairs;

impl Node {
    /// Answers a client's request, or hands it to the coordinator.
    pub(super) fn serve_client(
        &mut self,
        now: Now,
        to: ReplyTo,
        rights: &Rights,
        version: Version,
        request: ClientRequest,
        out: &mut dyn Outbox,
    ) {
        let is_work = match &request {
            ClientRequest::Operate(_)
            | ClientRequest::OperateAt(..)
            | ClientRequest::Batch(_)
            | ClientRequest::Scan(_)
            | ClientRequest::ScanAt(..)
            | ClientRequest::ScanSorted(..)
            | ClientRequest::ScanAttributes(..)
            | ClientRequest::ScanToDelete(..)
            | ClientRequest::Count(..)
            | ClientRequest::Feed(_)
            | ClientRequest::Follow(..)
            | ClientRequest::ChangeRegion(..)
            | ClientRequest::ChangeSetting(..)
            | ClientRequest::EditKeyspace(..)
            | ClientRequest::SetAutoRemove(..)
            | ClientRequest::ConfigureKeyspace(..)
            | ClientRequest::ChangeRegions { .. } => true,
            // There may be no other node that could do a recovery.
            ClientRequest::Change { change, .. } => !matches!(change, Change::Recover { .. }),
            _ => false,
        };
        let refusal = if self.is_stopping || self.is_drained && is_work {
            Some((Status::ShuttingDown, String::new()))
        } else {
            self.gossip
                .founding()
                .filter(|_| request != ClientRequest::Status)
                .or_else(|| self.old_topology(&request, now.tick))
                .or_else(|| self.old_name(&request))
                .or_else(|| self.missing_right(rights, &request))
                .or_else(|| self.unknown_rules(version, &request))
                .or_else(|| self.early_write(&request, now))
        };
        if let Some((status, why)) = refusal {
            if let Some(kind) = RequestKind::of(&request, self.gossip.placement().topology()) {
                self.counters.answered(kind, status, Duration::ZERO);
            }
            self.tracer.answered(to, status, now.tick);
            let outcome = Outcome::because(status, why);
            return self.reply_client(now, to, ReplyBody::Outcome(outcome), out);
        }
        self.route_client(now, to, rights, version, request, out);
    }

    /// Routes a request that has passed the checks of [`serve_client`](Self::serve_client).
    fn route_client(
        &mut self,
        now: Now,
        to: ReplyTo,
        rights: &Rights,
        version: Version,
        request: ClientRequest,
        out: &mut dyn Outbox,
    ) {
        let kind = RequestKind::of(&request, self.gossip.placement().topology());
        let is_interactive = request.is_interactive();
        let former = match &request {
            ClientRequest::Operate(it) if matches!(it.action, Action::Read { value: false }) => {
                let known = self.gossip.placement().topology().keyspace(it.keyspace);
                let lacks = request.needs().zip(known);
                let lacks =
                    lacks.filter(|((_, right), it)| rights.check(&it.name, *right).is_err());
                lacks.map(|_| it.keyspace)
            }
            _ => None,
        };
        let caller = || Caller {
            admitted: None,
            is_interactive,
            former,
            version,
            to,
            since: now.tick,
            kind: kind.expect("requests for keys have a kind"),
        };
        let waiter = |epoch| Waiter {
            to,
            since: now.tick,
            epoch,
            raise: None,
        };
        match request {
            ClientRequest::Operate(operation) => self.operate(now, caller(), operation, None, out),
            ClientRequest::OperateAt(operation, terms) => {
                self.operate(now, caller(), operation, Some(terms), out)
            }
            ClientRequest::Batch(batch) => self.batch(now, caller(), batch, out),
            ClientRequest::Scan(scan) => {
                self.with_coordinator(now, out, |c, cx| c.scan(caller(), scan, None, cx))
            }
            ClientRequest::ScanAt(scan, at) => {
                self.with_coordinator(now, out, |c, cx| c.scan(caller(), scan, Some(at), cx))
            }
            ClientRequest::ScanSorted(scan, at, direction) => {
                self.with_coordinator(now, out, |c, cx| {
                    c.scan_sorted(caller(), scan, at, direction, false, cx)
                })
            }
            ClientRequest::ScanAttributes(scan, at, direction) => {
                self.with_coordinator(now, out, |c, cx| {
                    c.scan_sorted(caller(), scan, at, direction, true, cx)
                })
            }
            ClientRequest::ScanToDelete(scan, at, direction) => {
                self.with_coordinator(now, out, |c, cx| {
                    c.scan_to_delete(caller(), scan, at, direction, cx)
                })
            }
            ClientRequest::Count(scan, at) => {
                self.with_coordinator(now, out, |c, cx| c.count_keys(caller(), scan, at, cx))
            }
            ClientRequest::Topology { epoch } => {
                let topology = self.gossip.topologies.for_client(version, epoch);
                let body = if topology.len() + 1024 > dunlin_protocol::frame::MAX_BODY_LEN {
                    let why = "the topology is too large for this client: use 0.1.3 or later";
                    ReplyBody::Outcome(Outcome::because(Status::VersionMismatch, why))
                } else {
                    ReplyBody::Topology(topology)
                };
                self.reply_client(now, to, body, out);
            }
            ClientRequest::Change { change, epoch } => self.with_jobs(now, out, |jobs, cx| {
                jobs.topology.want_change(change, Some(waiter(epoch)), cx)
            }),
            ClientRequest::ChangeRegions {
                change,
                regions,
                epoch,
            } => self.with_jobs(now, out, |jobs, cx| {
                jobs.topology
                    .want_keyspace(change, regions.into(), waiter(epoch), cx)
            }),
            ClientRequest::ConfigureKeyspace(change, extended, epoch) => {
                self.with_jobs(now, out, |jobs, cx| {
                    jobs.topology
                        .want_keyspace(change, extended, waiter(Some(epoch)), cx)
                })
            }
            ClientRequest::EditKeyspace(keyspace, edit, epoch) => {
                self.with_jobs(now, out, |jobs, cx| {
                    let to = waiter(Some(epoch));
                    jobs.topology.want_edit(keyspace, edit, to, cx)
                })
            }
            ClientRequest::Feed(asked) => self.ask_feed(now, to, rights, asked, false, out),
            ClientRequest::Follow(asked, witness) => match self.check_reader(&asked, witness) {
                Some(reply) => self.reply_client(now, to, ReplyBody::Feed(reply.into()), out),
                None => self.ask_feed(now, to, rights, asked, true, out),
            },
            ClientRequest::Upgrade(step) => self.upgrade(now, to, step, out),
            ClientRequest::LearnTopology(encoded) => {
                let outcome = self.gossip.learn_relayed(&encoded, version, &self.peers);
                self.reply_client(now, to, ReplyBody::Outcome(outcome), out);
            }
            ClientRequest::Recovery(after) => {
                let status = self.recovery_status(after, now.tick);
                self.reply_client(now, to, ReplyBody::Recovery(status.into()), out);
            }
            ClientRequest::AcceptClock => {
                let outcome = self.accept_clock(now);
                self.reply_client(now, to, ReplyBody::Outcome(outcome), out);
            }
            ClientRequest::Overloaded => {
                self.shedding.note_refusal();
                self.reply_client(now, to, ReplyBody::Outcome(Outcome::of(Status::Ok)), out);
            }
            ClientRequest::Charge(keyspace, count) => {
                let outcome =
                    self.with_coordinator(now, out, |c, cx| c.charge(keyspace, count, cx));
                self.reply_client(now, to, ReplyBody::Outcome(outcome), out);
            }
            ClientRequest::Neighbors(keyspace) => {
                let mut outcome = Outcome::of(Status::Ok);
                outcome.number = Some(self.shedding.has_other_than(keyspace).into());
                self.reply_client(now, to, ReplyBody::Outcome(outcome), out);
            }
            ClientRequest::Drain(is_drained) => self.set_drained(now, to, is_drained, out),
            ClientRequest::Status => {
                self.replica.take_inventory(self.gossip.placement());
                let status = self.visible_to(rights, self.status(now));
                self.reply_client(now, to, status, out);
            }
            ClientRequest::Activity => {
                let activity = ReplyBody::Activity(Box::new(self.activity(now)));
                self.reply_client(now, to, self.visible_to(rights, activity), out);
            }
            ClientRequest::Pace(spent_bytes) => {
                let rate = self.machines.jobs.scheduler.grant(to.stream, spent_bytes);
                let outcome = Outcome {
                    number: rate.map(u64::cast_signed),
                    ..Outcome::of(Status::Ok)
                };
                self.reply_client(now, to, ReplyBody::Outcome(outcome), out);
            }
            ClientRequest::Settings => {
                let own = ReplyBody::Settings(self.own_settings().clone().into());
                self.reply_client(now, to, self.visible_to(rights, own), out);
            }
            ClientRequest::ChangeSetting(change, epoch) => self.with_jobs(now, out, |jobs, cx| {
                jobs.topology.want_setting(change, waiter(Some(epoch)), cx)
            }),
            ClientRequest::AutoRemove => {
                let status = ReplyBody::AutoRemove(self.auto_remove_status(now).into());
                self.reply_client(now, to, self.visible_to(rights, status), out);
            }
            ClientRequest::SetAutoRemove(millis, epoch) => self.with_jobs(now, out, |jobs, cx| {
                jobs.topology
                    .set_auto_remove(millis, waiter(Some(epoch)), cx)
            }),
            ClientRequest::DiskSpace => {
                self.reply_client(now, to, ReplyBody::DiskSpace(self.disk_space), out);
            }
            ClientRequest::Hot(asked) => {
                let body = self.hot_keys(now, rights, asked);
                self.reply_client(now, to, body, out);
            }
            ClientRequest::RepairStatus => {
                if repairs(self.gossip.placement()) {
                    self.with_jobs(now, out, |jobs, cx| {
                        jobs.catch_up.expedite();
                        jobs.catch_up.raise_watermarks(cx);
                    });
                }
                let status = self.visible_to(rights, ReplyBody::Repair(self.repair_status(now)));
                self.reply_client(now, to, status, out);
            }
            ClientRequest::ReplicaScan(scan) => self.show_replica(now, to, scan, out),
            ClientRequest::Abandoned(scan) => self.show_abandoned(now, to, scan, out),
            ClientRequest::ChangeRegion(change, epoch) => self.with_jobs(now, out, |jobs, cx| {
                jobs.topology.want_region(change, waiter(Some(epoch)), cx)
            }),
            ClientRequest::Join(joining) => {
                if !out.admit(to, joining) {
                    let why = "this node is not accepting joins at the moment";
                    let outcome = Outcome::because(Status::NotReady, why);
                    self.reply_client(now, to, ReplyBody::Outcome(outcome), out);
                }
            }
        }
    }

    /// Hands a client's operation to the coordinator.
    fn operate(
        &mut self,
        now: Now,
        mut caller: Caller,
        operation: Operation,
        terms: Option<Terms>,
        out: &mut dyn Outbox,
    ) {
        let mut request = Request::decode(operation, terms, self.gossip.placement());
        if request.options.consistency.regional().is_some() {
            request.fresh = self.fresh_for(&request.operation);
        }
        caller.kind = caller.kind.at(Some(request.options.consistency));
        let requester = Requester::Client(caller);
        self.with_coordinator(now, out, |c, cx| c.operate(requester, request, cx));
    }

    /// Hands a client's batch to the coordinator.
    fn batch(&mut self, now: Now, caller: Caller, batch: Batch, out: &mut dyn Outbox) {
        let mut fresh = Vec::new();
        if matches!(
            batch.consistency,
            Some(Consistency::Session | Consistency::Bounded(_))
        ) && !batch.is_write()
        {
            let operations = (0..batch.items.len()).filter_map(|at| batch.operation(at));
            fresh.extend(operations.map(|it| self.fresh_for(&it)));
        }
        self.with_coordinator(now, out, |c, cx| c.batch(caller, batch, &fresh, cx));
    }

    /// Returns the refusal of an operation whose client has yet to hear that its keyspace was
    /// renamed. It comes before the rights, which go by the new name.
    fn old_name(&self, request: &ClientRequest) -> Option<(Status, String)> {
        let operation = match request {
            ClientRequest::Operate(operation) | ClientRequest::OperateAt(operation, _) => operation,
            ClientRequest::Batch(batch) => &batch.operation(0)?,
            _ => return None,
        };
        let refusal = check_name(operation, self.gossip.placement()).err()?;
        Some((refusal.status, refusal.message))
    }

    fn set_drained(&mut self, now: Now, to: ReplyTo, is_drained: bool, out: &mut dyn Outbox) {
        self.is_drained = is_drained;
        // The node must not be stopped before auto-remove knows why.
        let left = self.machines.coordinator.serving() + usize::from(self.record_drain(now, out));
        info!(is_drained, left, "the node is being drained");
        let outcome = Outcome {
            number: i64::try_from(left).ok(),
            ..Outcome::of(Status::Ok)
        };
        self.reply_client(now, to, ReplyBody::Outcome(outcome), out);
    }

    /// Whether a request asks for the outcome of a write that its client had the right to make,
    /// under a former name of the keyspace, or for the version and expiry of a lock there.
    fn settles_under_former_name(&self, rights: &Rights, request: &ClientRequest) -> bool {
        let ClientRequest::Operate(operation) = request else {
            return false;
        };
        let extension = self.gossip.placement().extension();
        let mut names = extension.into_iter().flat_map(|it| &it.former_names);
        names.any(|former| {
            let is_covered = match operation.action {
                Action::Outcome => former.may_cover(
                    Task::of(&operation.key, &operation.action)
                        .transaction()
                        .unwrap_or(operation.op_id)
                        .wall(),
                ),
                Action::Read { value: false } => operation.key.as_bytes().starts_with(Key::LOCK),
                _ => false,
            };
            is_covered
                && former.keyspace == operation.keyspace
                && rights.check(&former.name, Right::Write).is_ok()
        })
    }

    /// Returns the refusal of a request for which the client lacks the right.
    fn missing_right(&self, rights: &Rights, request: &ClientRequest) -> Option<(Status, String)> {
        if matches!(request, ClientRequest::Join(_)) && !rights.are_all() && !rights.are_none() {
            let why = "a machine joins with the certificate of its invitation, which has no rights";
            return Some((Status::Forbidden, why.to_owned()));
        }
        let (keyspace, right) = request.needs().filter(|_| !rights.are_all())?;
        let known = self.gossip.placement().topology().keyspace(keyspace);
        let name = match (known, request) {
            (Some(keyspace), _) => &*keyspace.name,
            // It was dropped before, so nothing changes.
            (
                None,
                ClientRequest::Change {
                    change: Change::DropKeyspace(id),
                    ..
                },
            ) if !self.gossip.placement().topology().may_get(*id) => {
                return None;
            }
            // The newest topology may have the keyspace, and a change goes by that one.
            (None, ClientRequest::Change { .. }) => "*",
            // The coordinator refuses requests for a keyspace that does not exist.
            (None, _) => return None,
        };
        let missing = rights.check(name, right).err()?;
        let may_read = || rights.check(name, Right::Read).is_ok() && is_snapshot(request);
        (!self.settles_under_former_name(rights, request) && !may_read())
            .then(|| (Status::Forbidden, missing.to_string()))
    }

    pub(super) fn reply_client(
        &self,
        now: Now,
        to: ReplyTo,
        body: ReplyBody,
        out: &mut dyn Outbox,
    ) {
        let (quorum_micros, epoch) = (self.peers.quorum_micros(), self.gossip.placement().epoch());
        out.reply_client(
            to,
            &ClientReply {
                now: now.wall,
                held_micros: 0,
                quorum_micros,
                epoch,
                body,
            },
        );
    }

    /// Resumes what waited for a read.
    pub(super) fn read_done(&mut self, now: Now, done: ReadDone, out: &mut dyn Outbox) {
        if let Some((asker, since)) = done.waiter() {
            self.tracer.waited(asker, SpanKind::Disk, since, now.tick);
        }
        self.replica.reads.finish(&done);
        match done.into_done() {
            Done::Checked { flight, found, .. } => {
                self.with_coordinator(now, out, |coordinator, cx| {
                    coordinator.handle_found(flight, found, cx)
                });
            }
            Done::BatchChecked { flight, found, .. } => {
                self.with_coordinator(now, out, |c, cx| c.batch_found(flight, &found, cx));
            }
            Done::Collected(found) => {
                let audit = &mut self.replica.audit;
                (self.replica.reclaimer).take_collected(now.tick, found, audit);
            }
            Done::Expired(step) => {
                self.replica.reclaimer.take_expired(now.tick, step);
                self.with_jobs(now, out, |jobs, cx| jobs.settling.handle_expired(cx));
            }
            Done::ForJob { id, read } => self.with_machines(now, out, |_, cx| {
                cx.dispatch.push_reply(RequestId(id), Reply::Read(read));
            }),
            Done::Feed { id, read } => self.feed_read(now, id, read, out),
            Done::Inspected(found) => self.inspected(found),
            Done::Discarded(is_done) => self.healing.discarded(is_done),
            Done::Synced(is_synced) => {
                self.with_machines(now, out, |it, cx| it.handle_synced(is_synced, cx));
            }
            done => {
                let placement = self.gossip.placement().clone();
                if let Some(answered) =
                    self.replica
                        .resume(now.wall, &placement, &mut self.clock, done)
                {
                    self.deliver(now, answered, out);
                }
            }
        }
    }

    /// Gives a reply of the replica to whoever asked.
    pub(super) fn deliver(&mut self, now: Now, (asker, body): Answered, out: &mut dyn Outbox) {
        match asker {
            Asker::Peer(to) => self.reply_peer(now, to, body, out),
            Asker::Client(to) => self.reply_page(now, to, body, out),
            Asker::Own(_) => self.with_machines(now, out, |_, cx| cx.take_own((asker, body))),
        }
    }
}

/// Whether a request is a transaction of gets, which needs only the right `read`.
fn is_snapshot(request: &ClientRequest) -> bool {
    let (ClientRequest::Operate(operation) | ClientRequest::OperateAt(operation, _)) = request
    else {
        return false;
    };
    let Task::Transact(_, items) = Task::of(&operation.key, &operation.action) else {
        return false;
    };
    items_in(&items).is_some_and(|items| items.iter().all(Item::only_reads))
}
