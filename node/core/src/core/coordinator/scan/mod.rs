//! Scans: one page of keys across the ring.
//!
//! A scan runs one [`Scan`](dunlin_quorum::Scan) machine after another. Each covers a run of
//! partitions that have the same replicas. A key about which the replicas disagree gets a read of
//! its own. If the keyspace has all wanted keys in one partition, only that one is scanned.
//!
//! A sorted scan asks all nodes at once instead, in rounds ([`gather`]). A count does both, and so
//! does an unsorted scan whose page spans many partitions.

mod flight;
mod gather;
mod run;
mod spans;

pub(super) use flight::ScanFlight;

use std::time::Duration;

use dunlin_protocol::message::{Direction, EntryView, ScanCursor, ScanRequest};
use dunlin_protocol::{Answer, Content, Key, Outcome, PartitionId, Status};
use dunlin_protocol::{Consistency, Level, Version};
use dunlin_quorum::{GatherEffect, Listing, ScanEffect};

use super::admission::check_version;
use super::admission::{LONGEST_TIMEOUT, no_keyspace, replicas_of};
use super::decoding::decode_scan;
use super::selection::Selection;
use super::{Caller, Context, Coordinator, Owner, Reply, RequestId, reply};
use crate::core::shares::Claim;
use flight::{Count, Kind, Page, RowState, ScanMachine};

/// Maximum number of entries in a page.
const PAGE_ENTRIES: u32 = 4096;

impl Coordinator {
    /// Checks a client's scan and starts it.
    pub(crate) fn scan(
        &mut self,
        caller: Caller,
        request: ScanRequest,
        consistency: Option<Consistency>,
        cx: &mut Context<'_>,
    ) {
        let kind = Kind::Unsorted {
            has_rounds: cx.has_version(Version::FAR_WORK),
        };
        self.begin_scan(caller, request, consistency, kind, None, cx);
    }

    /// Checks a client's sorted scan and starts it. With `attributes_only`, its values are empty.
    pub(crate) fn scan_sorted(
        &mut self,
        caller: Caller,
        request: ScanRequest,
        consistency: Option<Consistency>,
        direction: Direction,
        attributes_only: bool,
        cx: &mut Context<'_>,
    ) {
        let kind = Kind::Sorted {
            direction,
            attributes_only,
        };
        self.begin_scan(caller, request, consistency, kind, None, cx);
    }

    /// Checks a client's scan of keys that it will delete, and starts it.
    pub(crate) fn scan_to_delete(
        &mut self,
        caller: Caller,
        request: ScanRequest,
        consistency: Consistency,
        direction: Option<Direction>,
        cx: &mut Context<'_>,
    ) {
        let has_rounds = cx.has_version(Version::FAR_WORK);
        let kind = direction.map_or(Kind::Unsorted { has_rounds }, |direction| Kind::Sorted {
            direction,
            attributes_only: false,
        });
        let request = ScanRequest {
            keys_only: true,
            ..request
        };
        let listing = Some(Listing::KeysToDelete);
        self.begin_scan(caller, request, Some(consistency), kind, listing, cx);
    }

    /// Checks a client's count and starts it.
    pub(crate) fn count_keys(
        &mut self,
        caller: Caller,
        mut request: ScanRequest,
        consistency: Option<Consistency>,
        cx: &mut Context<'_>,
    ) {
        (request.limit, request.keys_only) = (PAGE_ENTRIES, true);
        let kind = Kind::Count(Count::default());
        self.begin_scan(caller, request, consistency, kind, None, cx);
    }

    fn begin_scan(
        &mut self,
        mut caller: Caller,
        mut request: ScanRequest,
        consistency: Option<Consistency>,
        kind: Kind,
        listing: Option<Listing>,
        cx: &mut Context<'_>,
    ) {
        let mut options = decode_scan(&request, consistency, cx.placement);
        caller.kind = caller.kind.at(Some(options.consistency));
        let refuse = |outcome: Outcome, cx: &mut Context<'_>| reply::send(caller, outcome, cx);
        if self.in_flight() >= self.config.max_in_flight {
            return refuse(Outcome::of(Status::Overloaded), cx);
        }
        if let Err(refused) = self.check_share(Claim::of_keyspace(request.keyspace)) {
            return refuse(refused, cx);
        }
        let topology = cx.placement.topology();
        let keyspace = topology.keyspace(request.keyspace);
        let Some(keyspace) = keyspace.filter(|_| !request.keyspace.is_chunks()) else {
            return refuse(no_keyspace(request.keyspace, topology), cx);
        };
        let end = PartitionId((topology.partitioning.count() - 1) as u16);
        if let Err(refused) = check_kind(&request, &kind, end, cx) {
            return refuse(refused, cx);
        }
        let (first, last) = match topology.partition_of_all(request.keyspace, &request.prefix) {
            Some(only) => (only, only),
            None => (PartitionId(0), end),
        };
        let (lowest, highest) = match kind {
            Kind::Sorted { direction, .. } => (direction.mark(), direction.mark()),
            Kind::Unsorted { .. } | Kind::Count(_) => (first, last),
        };
        let cursor = request.cursor.take();
        let cursor = cursor.filter(|cursor| cursor.partition >= lowest);
        let start = cursor.unwrap_or(ScanCursor {
            partition: lowest,
            after: None,
        });
        if let Err(refused) = check_version(options.consistency, cx) {
            return refuse(refused, cx);
        }
        options.consistency = match options.consistency {
            Consistency::Level(Level::Serial) => Level::Quorum.into(),
            // No session or watermark covers all the keys and replicas of a page.
            Consistency::Session | Consistency::Bounded(_) => {
                Selection::fallback(request.keyspace, cx).name
            }
            other => other,
        };
        let level = options.consistency.base_level();
        let replicas = replicas_of(topology, keyspace);
        if level.need(replicas) > replicas {
            let message =
                format!("level {level} needs more replicas than the {replicas} that each key has");
            return refuse(Outcome::because(Status::InvalidLevel, message), cx);
        }
        let op_id = match self.new_read_id(request.seen, cx) {
            Ok(op_id) => op_id,
            Err(refused) => return refuse(refused, cx),
        };
        if let Err(refused) = self.take_request(request.keyspace, cx) {
            return refuse(refused, cx);
        }
        request.limit = request.limit.clamp(1, PAGE_ENTRIES);
        let timeout = Duration::from_millis(u64::from(request.timeout_millis)).min(LONGEST_TIMEOUT);
        let number = cx.dispatch.allocate(Owner::Scan);
        let flight = ScanFlight {
            caller,
            op_id,
            options,
            deadline: cx.now.tick + timeout,
            soft_deadline: cx.now.tick + timeout / 2,
            reply_deadline: cx.now.tick + timeout * 3 / 4,
            asked_from: start.clone(),
            kind,
            listing: listing.unwrap_or(if request.keys_only {
                Listing::Keys
            } else {
                Listing::Values
            }),
            stride: 0,
            boost: 1,
            at: Some(start.clone()).filter(|start| start.partition <= highest),
            first,
            last,
            start,
            machine: ScanMachine::Idle,
            page: Page::default(),
            failed: None,
            sequence: 0,
            timer: None,
            advancing: false,
            bytes: 0,
            charge: None,
            request,
        };
        self.scans.insert(number, flight);
        self.recharge(number);
        self.advance(number, cx);
    }

    /// Handles a replica's page. Only an answer to the latest request counts.
    pub(crate) fn scan_reply(&mut self, id: RequestId, reply: Reply, cx: &mut Context<'_>) {
        if (self.scans.get(&id.number()))
            .is_some_and(|scan| matches!(scan.machine, ScanMachine::Round(_)))
        {
            self.take_share(id, reply, cx);
            self.recharge(id.number());
            return self.advance(id.number(), cx);
        }
        let bytes = match &reply {
            Reply::Page(page) => page.byte_len(),
            _ => 0,
        };
        let has_capacity = bytes == 0 || self.may_grow(id.number(), bytes);
        let Some(scan) = self.scans.get_mut(&id.number()) else {
            return;
        };
        let ScanMachine::Run(run) = &mut scan.machine else {
            return;
        };
        let Some(sent) = run.sent.remove(&id) else {
            return;
        };
        let replica = sent.index;
        (cx.tracer.slow).replied(id.number(), sent.to, &reply, sent.at..cx.now.tick);
        match reply {
            // The replicas have changed. The scan continues once this node knows how.
            Reply::Answer(Answer::Refused {
                status: Status::StaleEpoch,
                ..
            }) => return,
            // Another replica's page would not fit either.
            Reply::Page(_) if !has_capacity => scan.failed = Some(too_many_scans()),
            Reply::Page(page) => {
                scan.bytes += bytes;
                self.in_flight_bytes += bytes;
                run.machine.handle_page(replica, Ok(page));
            }
            Reply::Answer(Answer::Refused { status, .. }) => {
                run.machine.handle_page(replica, Err(status))
            }
            _ => run.machine.handle_page(replica, Err(Status::Unavailable)),
        }
        self.advance(id.number(), cx);
        self.recharge(id.number());
    }

    /// Begins the present partitions of a scan again, if their replicas have changed.
    pub(super) fn restart_scan(&mut self, number: u64, cx: &mut Context<'_>) {
        let Some(scan) = self.scans.get_mut(&number) else {
            return;
        };
        let keyspace = scan.request.keyspace;
        let has_changed = |first: PartitionId, last: PartitionId, highest| {
            (first.0..=last.0).map(PartitionId).any(|partition| {
                let list = cx.placement.preference_list(keyspace, partition);
                list.is_none_or(|list| list.number > highest)
            })
        };
        let is_outdated = match &scan.machine {
            ScanMachine::Idle => false,
            ScanMachine::Run(run) => has_changed(run.from.partition, run.last, run.number),
            ScanMachine::Round(round) => has_changed(round.first, round.last, round.number),
        };
        if is_outdated {
            scan.at = scan.resume_at().cloned();
            scan.machine = ScanMachine::Idle;
            self.in_flight_bytes -= scan.bytes;
            self.in_flight_bytes += scan.recount_bytes();
        }
        self.advance(number, cx);
    }

    pub(crate) fn scan_timeout(&mut self, number: u64, cx: &mut Context<'_>) {
        let Some(scan) = self.scans.get_mut(&number) else {
            return;
        };
        scan.timer = None;
        match &mut scan.machine {
            ScanMachine::Idle => {}
            ScanMachine::Run(run) => run.machine.handle_timeout(cx.now.tick),
            ScanMachine::Round(round) => round.machine.handle_timeout(cx.now.tick),
        }
        self.advance(number, cx);
    }

    /// Handles the outcome of a read for one row.
    pub(super) fn scan_row(
        &mut self,
        number: u64,
        row: usize,
        outcome: Outcome,
        cx: &mut Context<'_>,
    ) {
        let Some(scan) = self.scans.get_mut(&number) else {
            return;
        };
        scan.page.reading -= 1;
        match outcome.status {
            Status::Ok => {
                let key = scan.page.rows[row].key.clone();
                let value_len = outcome.content.as_ref().map_or(0, Content::full_len);
                let content = scan.wanted_of(outcome.content);
                let (version, expires_at) = (outcome.version, outcome.expires_at);
                scan.page.fill(
                    row,
                    EntryView {
                        key,
                        version,
                        expires_at,
                        value_len,
                        content,
                    },
                );
            }
            Status::NotFound => scan.page.rows[row].state = RowState::Gone,
            _ => scan.failed = Some(outcome),
        }
        self.advance(number, cx);
    }

    /// Takes steps until the scan has to wait.
    fn advance(&mut self, number: u64, cx: &mut Context<'_>) {
        let Some(scan) = self.scans.get_mut(&number) else {
            return;
        };
        // A read that ends at once calls this function from within. The loop below handles it.
        if std::mem::replace(&mut scan.advancing, true) {
            return;
        }
        while self.step(number, cx) {}
        let Some(scan) = self.scans.get_mut(&number) else {
            return;
        };
        scan.advancing = false;
        let wanted = scan.machine.poll_timeout();
        let wanted = wanted.map_or(scan.deadline, |t| t.min(scan.deadline));
        let wanted = if cx.now.tick < scan.reply_deadline {
            wanted.min(scan.reply_deadline)
        } else {
            wanted
        };
        let wanted = wanted.max(cx.now.tick + super::drive::SOONEST);
        if scan.timer != Some(wanted) {
            if let Some(old) = scan.timer.replace(wanted) {
                cx.dispatch.cancel_timer(old, number);
            }
            cx.dispatch.set_timer(wanted, number);
        }
    }

    /// Takes one step. Returns `false` if the scan has to wait, or is over.
    fn step(&mut self, number: u64, cx: &mut Context<'_>) -> bool {
        let Some(scan) = self.scans.get_mut(&number) else {
            return false;
        };
        let has_advanced = scan.has_advanced();
        if has_advanced && cx.now.tick >= scan.reply_deadline && scan.failed.is_none() {
            self.close_with_page(number, cx);
            return false;
        }
        // A page that has not advanced would lead the client back to where it is.
        let continues = !has_advanced || cx.now.tick < scan.soft_deadline;
        if cx.now.tick >= scan.deadline && scan.failed.is_none() {
            scan.failed = Some(Outcome::because(
                Status::ReadTimeout,
                "the page was not complete in time",
            ));
        }
        if let Some(failed) = scan.failed.take() {
            self.close_scan(number, failed, cx);
            return false;
        }
        match &mut scan.machine {
            ScanMachine::Run(run) => match run.machine.poll_effect() {
                Some(ScanEffect::Send { replica, request }) => {
                    self.ask_page(number, replica, request, cx)
                }
                Some(ScanEffect::Finish(ending)) => self.finish_run(number, ending),
                None => return false,
            },
            ScanMachine::Round(round) => match round.machine.poll_effect() {
                Some(GatherEffect::Send {
                    request,
                    source,
                    partitions,
                    with_values,
                }) => self.ask_share(number, request, source, &partitions, &with_values, cx),
                Some(GatherEffect::Finish(ending)) => self.finish_round(number, ending),
                None => return false,
            },
            ScanMachine::Idle => {
                let limit = scan.request.limit as usize;
                if continues && let Some((row, key)) = scan.page.next_to_read(limit) {
                    self.read_row(number, row, key, cx);
                    return true;
                }
                if scan.page.reading > 0 {
                    return false;
                }
                let mut rest = scan.page.rows[scan.page.unread..].iter();
                let all_read = !rest.any(|row| matches!(row.state, RowState::Unread));
                match scan.at.clone() {
                    Some(at) if all_read && !scan.is_full() && continues => {
                        self.start_next(number, at, cx)
                    }
                    _ => self.close_with_page(number, cx),
                }
            }
        }
        true
    }

    fn close_with_page(&mut self, number: u64, cx: &mut Context<'_>) {
        let Some(scan) = self.remove_scan(number, cx) else {
            return;
        };
        let caller = scan.caller;
        reply::send_body(caller, scan.into_reply(), cx);
    }

    fn close_scan(&mut self, number: u64, outcome: Outcome, cx: &mut Context<'_>) {
        let Some(scan) = self.remove_scan(number, cx) else {
            return;
        };
        reply::send(scan.caller, outcome, cx);
    }

    fn remove_scan(&mut self, number: u64, cx: &mut Context<'_>) -> Option<ScanFlight> {
        let scan = self.scans.remove(&number)?;
        self.shares.release(scan.charge);
        scan.log_if_slow(number, cx);
        self.in_flight_bytes -= scan.bytes;
        if let Some(timer) = scan.timer {
            cx.dispatch.cancel_timer(timer, number);
        }
        Some(scan)
    }
}

/// Checks the cursor and the bounds of a scan, and that all members know its kind. `end` is the
/// cluster's last partition.
fn check_kind(
    request: &ScanRequest,
    kind: &Kind,
    end: PartitionId,
    cx: &Context<'_>,
) -> Result<(), Outcome> {
    let invalid = |why: &str| Err(Outcome::because(Status::InvalidArgument, why));
    let at = request.cursor.as_ref().map(|cursor| cursor.partition);
    let fits = at.is_none_or(|at| match kind {
        Kind::Sorted { direction, .. } => at == direction.mark(),
        Kind::Unsorted { .. } | Kind::Count(_) => at <= end,
    });
    if !fits {
        let marks = [Direction::Ascending, Direction::Descending].map(Direction::mark);
        return if at.is_some_and(|at| at <= end || marks.contains(&at)) {
            invalid("the cursor comes from a scan in another order: ask for that order")
        } else {
            invalid("the cursor names no partition of this cluster")
        };
    }
    if matches!(kind, Kind::Unsorted { .. }) {
        return Ok(());
    }
    let bounds = [&request.prefix, &request.start, &request.end];
    if bounds.iter().any(|bound| bound.len() > Key::MAX_LEN) {
        return invalid("prefix, start and end have at most 4,096 bytes, like keys");
    }
    let extension = cx.placement.extension();
    let extension = extension.ok_or_else(|| Outcome::of(Status::NotReady))?;
    let known = if kind.is_attributes_only() {
        extension.require(Version::S3, "a scan of attributes")
    } else {
        extension.require(Version::GATHER, "a sorted scan or a count")
    };
    known.map_err(|error| Outcome::because(Status::InvalidArgument, error.to_string()))
}

fn too_many_scans() -> Outcome {
    Outcome::because(
        Status::Overloaded,
        "too many scans are in flight at this node",
    )
}
