//! The steps of a scan that ask the replicas: a machine for each run of partitions, and a read for
//! each key about which the replicas disagree.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::availability::Access;
use dunlin_protocol::message::{PeerRequest, ReplicaScan, ScanCursor, ScanRequest};
use dunlin_protocol::{Action, Key, Outcome, PartitionId, Status, Version};
use dunlin_quorum::{PageRequest, Scan, ScanEnding, ScanPlan};

use super::flight::{Kind, PAGE_BYTES, Run, ScanMachine, Sent};
use crate::core::coordinator::own::own_request;
use crate::core::coordinator::requests::request_id;
use crate::core::coordinator::selection::{Selection, plan_read};
use crate::core::coordinator::{Context, Coordinator, Requester, reply};

/// Maximum number of partitions in a run that shows how sparse a range is.
const SAMPLE: u16 = 16;

impl Coordinator {
    /// Starts a machine over the next partitions that have the same replicas.
    pub(super) fn start_run(&mut self, number: u64, at: ScanCursor, cx: &mut Context<'_>) {
        let Some(scan) = self.scans.get_mut(&number) else {
            return;
        };
        let keyspace = scan.request.keyspace;
        let Some(list) = cx
            .placement
            .preference_list(keyspace, at.partition)
            .cloned()
        else {
            scan.failed = Some(Outcome::of(Status::UnknownKeyspace));
            return;
        };
        let (mut last, mut highest) = (at.partition, list.number);
        let end = match scan.kind {
            // Most other partitions need only their tallies.
            Kind::Count(_) => at.partition,
            // A round passes the others sooner, if the range is sparse.
            Kind::Unsorted { has_rounds: true } if is_filtered(&scan.request) => {
                PartitionId(at.partition.0.saturating_add(SAMPLE - 1)).min(scan.last)
            }
            _ => scan.last,
        };
        for partition in (at.partition.0..end.0).map(|before| PartitionId(before + 1)) {
            let next = cx.placement.preference_list(keyspace, partition);
            let Some(next) = next.filter(|next| next.has_quorums_of(&list)) else {
                break;
            };
            (last, highest) = (partition, highest.max(next.number));
        }
        let target = match Selection::of(keyspace, Access::Read, &scan.options, &list, cx) {
            Ok(selection) => selection.target(&list, scan.deadline, cx),
            Err(refused) => return scan.failed = Some(refused),
        };
        let (order, speculate_after) = plan_read(&target, &list, cx);
        let limit = scan.next_limit();
        let from = at.clone();
        let after = at.after.map(|key| (at.partition, key));
        let plan = ScanPlan {
            target,
            speculate_after,
            order,
            listing: scan.listing,
            wall: scan.op_id.wall(),
            after,
            limit,
        };
        let mut machine = Scan::new(plan);
        machine.start(cx.now.tick);
        scan.at = Some(ScanCursor {
            partition: at.partition,
            after: None,
        });
        scan.machine = ScanMachine::Run(Box::new(Run {
            from,
            last,
            number: highest,
            list,
            machine,
            sent: BTreeMap::new(),
        }));
    }

    /// Asks a replica for a page.
    pub(super) fn ask_page(
        &mut self,
        number: u64,
        replica: usize,
        page: PageRequest,
        cx: &mut Context<'_>,
    ) {
        let Some(scan) = self.scans.get_mut(&number) else {
            return;
        };
        let (ScanMachine::Run(run), Some(at)) = (&mut scan.machine, &scan.at) else {
            return;
        };
        let Some(&to) = run.list.nodes.get(replica) else {
            return;
        };
        scan.sequence = scan.sequence.wrapping_add(1);
        let id = request_id(number, replica, scan.sequence);
        run.sent.retain(|_, sent| sent.index != replica);
        let sent = Sent {
            to,
            index: replica,
            at: cx.now.tick,
        };
        run.sent.insert(id, sent);
        let (first, after) = match page.after {
            Some((partition, key)) => (partition, Some(key)),
            None => (at.partition, None),
        };
        // A long stride must not make a scan fail for lack of memory that its own page would find.
        let free = (self.config.max_in_flight_bytes).saturating_sub(self.in_flight_bytes);
        let limit_bytes = match scan.stride {
            0 => PAGE_BYTES,
            _ => PAGE_BYTES.min(free / (2 * run.list.nodes.len())),
        };
        let request = &scan.request;
        let call = ReplicaScan {
            digest_only: false,
            hides_internal: cx.has_version(Version::BOOKKEEPING),
            keyspace: request.keyspace,
            epoch: cx.placement.epoch(),
            number: run.number,
            deadline: cx.now.wall + self.times.op_lifetime,
            first,
            last: run.last,
            after,
            prefix: request.prefix.clone(),
            start: request.start.clone(),
            end: request.end.clone(),
            limit: page.limit,
            limit_bytes: limit_bytes as u32,
            want: page.want,
        };
        let call = PeerRequest::Scan(call);
        scan.trace_call(to, id, &call, cx);
        self.commits.send_to(to, cx);
        cx.ask(to, id, &call);
    }

    /// Takes the keys that a machine found into the page.
    pub(super) fn finish_run(&mut self, number: u64, ending: ScanEnding) {
        let Some(scan) = self.scans.get_mut(&number) else {
            return;
        };
        let ScanMachine::Run(run) = std::mem::take(&mut scan.machine) else {
            return;
        };
        let (items, complete_upto) = match ending {
            ScanEnding::Page {
                items,
                complete_upto,
            } => (items, complete_upto),
            ScanEnding::Failed(failure) => {
                scan.failed = Some(reply::of_failure(failure, false));
                return;
            }
        };
        if complete_upto.is_some() {
            // If the page needs another machine, there were keys without a value.
            scan.lengthen_stride();
        }
        scan.at = match complete_upto {
            Some((partition, key)) => Some(ScanCursor {
                partition,
                after: Some(key),
            }),
            None => scan.cursor_after(run.last),
        };
        scan.take_items(items);
        // The replicas' pages are gone, and only their rows are left.
        self.in_flight_bytes -= scan.bytes;
        self.in_flight_bytes += scan.recount_bytes();
    }

    /// Starts the read of one row.
    pub(super) fn read_row(&mut self, number: u64, row: usize, key: Key, cx: &mut Context<'_>) {
        let Some(scan) = self.scans.get(&number) else {
            return;
        };
        let requester = Requester::Scan { number, row };
        let (keyspace, op_id) = (scan.request.keyspace, scan.op_id);
        let action = Action::Read { value: true };
        let timeout = Duration::from_millis(u64::from(scan.request.timeout_millis));
        let request = own_request(keyspace, key, scan.options, op_id, action, timeout, cx);
        self.launch(requester, request, scan.deadline, cx);
    }
}

fn is_filtered(request: &ScanRequest) -> bool {
    !(request.prefix.is_empty() && request.start.is_empty() && request.end.is_empty())
}
