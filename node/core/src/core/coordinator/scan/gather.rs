//! The rounds of scans and counts, which ask each node once for all its partitions
//! (docs/protocol.md 2.12).

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::availability::Access;
use dunlin_protocol::message::{Gather, GatherTask, PeerRequest, ScanCursor};
use dunlin_protocol::{Answer, Epoch, NodeId, Outcome, PartitionId, PartitionSet, Status};
use dunlin_quorum::{GatherEnding, Gathering, Goal, PartitionGroup};

use super::PAGE_ENTRIES;
use super::flight::{Kind, PAGE_BYTES, Round, ScanFlight, ScanMachine, Sent};
use crate::core::avoidance::PARTITION_ALLOWANCE;
use crate::core::coordinator::selection::{Selection, plan_read};
use crate::core::coordinator::{Context, Coordinator, Reply, RequestId, reply};

/// How much longer a node may take for tallies, before another one is asked.
const TALLY_ALLOWANCE: Duration = Duration::from_millis(300);
/// A node is asked for a sixteenth more than its part of a page, and for this many keys, because
/// some are deleted.
const SPARE_KEYS: usize = 4;
/// In later rounds of a page, a node is asked for this many times its part. With more, a large
/// cluster would send more keys than the coordinator should merge at once.
const LATER_BOOST: usize = 4;
/// An unsorted scan makes a round only for at least so many partitions, and at most so many.
const ROUND_PARTITIONS: (u64, u64) = (3, 4096);

impl Coordinator {
    /// Starts the next machine of a scan, at `at`.
    pub(super) fn start_next(&mut self, number: u64, at: ScanCursor, cx: &mut Context<'_>) {
        let Some(scan) = self.scans.get_mut(&number) else {
            return;
        };
        scan.forget_gone(&at);
        let keys = |direction| Goal::Keys {
            direction,
            after: at.after.clone(),
            limit: scan.next_limit(),
            listing: scan.listing,
            wall: scan.op_id.wall(),
        };
        let (goal, span) = match &scan.kind {
            Kind::Unsorted { has_rounds } => match end_of_page(scan, &at).filter(|_| *has_rounds) {
                Some(last) => (keys(None), (at.partition, last)),
                None => return self.start_run(number, at, cx),
            },
            Kind::Sorted { direction, .. } => (keys(Some(*direction)), (scan.first, scan.last)),
            Kind::Count(count) if count.is_disputed(&at) => return self.start_run(number, at, cx),
            Kind::Count(count) if count.covers(at.partition) => return scan.pass_counted(),
            Kind::Count(_) => (Goal::Counts, (at.partition, scan.last)),
        };
        match plan_round(scan, goal, span, cx) {
            Ok(round) => scan.machine = ScanMachine::Round(Box::new(round)),
            Err(refused) => scan.fail_round(refused),
        }
    }

    /// Asks a node for its share.
    pub(super) fn ask_share(
        &mut self,
        number: u64,
        request: usize,
        source: usize,
        partitions: &PartitionSet,
        with_values: &PartitionSet,
        cx: &mut Context<'_>,
    ) {
        let free = (self.config.max_in_flight_bytes).saturating_sub(self.in_flight_bytes);
        let Some(scan) = self.scans.get_mut(&number) else {
            return;
        };
        let ScanMachine::Round(round) = &mut scan.machine else {
            return;
        };
        let task = match round.machine.goal() {
            Goal::Keys {
                direction,
                after,
                limit,
                ..
            } => {
                // The shares of all nodes together should not be much larger than the page.
                let all = usize::from(round.last.0 - round.first.0) + 1;
                let part = partitions.len().saturating_mul(scan.boost).min(all);
                let part_of = |whole: usize| (whole as u64 * part as u64 / all as u64) as usize;
                let keys = part_of(*limit as usize);
                // Keys are spread by chance. This allows for three standard deviations.
                let keys = keys + 3 * (keys - part_of(keys)).isqrt() + keys / 16 + SPARE_KEYS;
                let bytes = (2 * part_of(PAGE_BYTES)).min(free / (2 * round.nodes.len()));
                let with_values = with_values.encode();
                let limit = (keys as u32).min(PAGE_ENTRIES);
                let limit_bytes = bytes.min(PAGE_BYTES) as u32;
                match *direction {
                    Some(direction) => GatherTask::Keys {
                        direction,
                        after: after.clone(),
                        with_values,
                        limit,
                        limit_bytes,
                        attributes_only: scan.kind.is_attributes_only(),
                    },
                    None => GatherTask::Partitions {
                        with_values,
                        limit,
                        limit_bytes,
                    },
                }
            }
            Goal::Counts => GatherTask::Tallies {
                wall: scan.op_id.wall(),
            },
        };
        scan.sequence = scan.sequence.wrapping_add(1);
        let (id, to) = (RequestId::new(number, scan.sequence), round.nodes[source]);
        let sent = Sent {
            to,
            index: request,
            at: cx.now.tick,
        };
        round.sent.insert(id, sent);
        // A node need not read for a scan that is over. Its clock may be ahead of this one.
        let lifetime = scan.deadline.since(cx.now.tick) + self.times.max_clock_skew;
        let gather = Gather {
            keyspace: scan.request.keyspace,
            epoch: cx.placement.epoch(),
            number: round.number,
            deadline: cx.now.wall + lifetime.min(self.times.op_lifetime),
            partitions: partitions.encode(),
            prefix: scan.request.prefix.clone(),
            start: scan.request.start.clone(),
            end: scan.request.end.clone(),
            task,
        };
        let call = PeerRequest::Gather(gather);
        scan.trace_call(to, id, &call, cx);
        self.commits.send_to(to, cx);
        cx.ask(to, id, &call);
    }

    /// Gives a node's reply to the round that has asked for it.
    pub(super) fn take_share(&mut self, id: RequestId, reply: Reply, cx: &mut Context<'_>) {
        let bytes = match &reply {
            Reply::Gathered(gathered) => gathered.byte_len(),
            _ => 0,
        };
        let has_capacity = bytes == 0 || self.may_grow(id.number(), bytes);
        let Some(scan) = self.scans.get_mut(&id.number()) else {
            return;
        };
        let ScanMachine::Round(round) = &mut scan.machine else {
            return;
        };
        let Some(sent) = round.sent.remove(&id) else {
            return;
        };
        (cx.tracer.slow).replied(id.number(), sent.to, &reply, sent.at..cx.now.tick);
        let answer = match reply {
            // The replicas have changed. The scan continues once this node knows how.
            Reply::Answer(Answer::Refused {
                status: Status::StaleEpoch,
                ..
            }) => return,
            Reply::Gathered(_) if !has_capacity => {
                scan.machine = ScanMachine::Idle;
                self.in_flight_bytes -= scan.bytes;
                self.in_flight_bytes += scan.recount_bytes();
                return scan.fail_round(super::too_many_scans());
            }
            Reply::Gathered(gathered) => Ok(*gathered),
            Reply::Answer(Answer::Refused { status, .. }) => Err(status),
            _ => Err(Status::Unavailable),
        };
        scan.bytes += bytes;
        self.in_flight_bytes += bytes;
        round.machine.handle_answer(sent.index, answer);
    }

    /// Takes what a round has found into the page or the count.
    pub(super) fn finish_round(&mut self, number: u64, ending: GatherEnding) {
        let Some(scan) = self.scans.get_mut(&number) else {
            return;
        };
        let ScanMachine::Round(round) = std::mem::take(&mut scan.machine) else {
            return;
        };
        match (ending, &mut scan.kind) {
            (GatherEnding::Keys { items, upto }, _) => {
                scan.at = scan.cursor_after(round.last);
                if let Some((partition, key)) = upto {
                    let after = Some(key);
                    scan.at = Some(ScanCursor { partition, after });
                    // If the page needs another round, there were keys without a value, or one node
                    // has more than its part.
                    scan.boost = LATER_BOOST;
                    scan.lengthen_stride();
                }
                scan.take_items(items);
            }
            (GatherEnding::Counts { counts, upto }, Kind::Count(count)) => {
                // A node cannot make the count go back.
                let least = scan.at.as_ref().map_or(scan.last, |at| at.partition);
                count.upto = Some(upto.map_or(scan.last, |upto| upto.clamp(least, scan.last)));
                count.ahead = counts.into();
                scan.pass_counted();
            }
            (GatherEnding::Failed(failure), _) => {
                scan.fail_round(reply::of_failure(failure, false))
            }
            _ => unreachable!("a round brings what its scan has asked for"),
        }
        self.in_flight_bytes -= scan.bytes;
        self.in_flight_bytes += scan.recount_bytes();
    }
}

impl ScanFlight {
    /// An unsorted page may end before the partition that has failed, so it continues in runs.
    fn fail_round(&mut self, failure: Outcome) {
        match &mut self.kind {
            Kind::Unsorted { has_rounds } => *has_rounds = false,
            _ => self.failed = Some(failure),
        }
    }
}

/// Estimates the last partition of an unsorted page from the partitions that it has passed. Returns
/// `None` if a run is the better machine at `at`.
fn end_of_page(scan: &ScanFlight, at: &ScanCursor) -> Option<PartitionId> {
    let passed = u64::from(at.partition.0 - scan.asked_from.partition.0);
    if passed == 0 || at.after.is_some() {
        return None;
    }
    // On average, a cursor has half of its partition before it.
    let halves = 2 * passed - u64::from(scan.asked_from.after.is_some());
    let needed = (u64::from(scan.next_limit()) * halves).checked_div(2 * scan.page.found as u64);
    let (fewest, most) = ROUND_PARTITIONS;
    let left = u64::from(scan.last.0 - at.partition.0) + 1;
    let count = needed
        .map_or(most, |it| it + it / 8 + 1)
        .min(most)
        .min(left);
    (count >= fewest).then(|| PartitionId(at.partition.0 + (count - 1) as u16))
}

/// Starts a round over the partitions from `first` to `last`.
fn plan_round(
    scan: &ScanFlight,
    goal: Goal,
    (first, last): (PartitionId, PartitionId),
    cx: &Context<'_>,
) -> Result<Round, Outcome> {
    let keyspace = scan.request.keyspace;
    let unknown = || Outcome::of(Status::UnknownKeyspace);
    let (mut groups, mut nodes) = (Vec::new(), Vec::<NodeId>::new());
    let (mut highest, mut hedge_after) = (Epoch(0), Duration::ZERO);
    let mut source_of = BTreeMap::new();
    for group in cx.placement.groups(keyspace).ok_or_else(unknown)? {
        let all = &group.partitions;
        let wanted = all.partition_point(|it| *it < first)..all.partition_point(|it| *it <= last);
        let partitions = all[wanted].to_vec();
        let Some(any) = partitions.first() else {
            continue;
        };
        let list = cx.placement.preference_list(keyspace, *any);
        let list = list.ok_or_else(unknown)?;
        let selection = Selection::of(keyspace, Access::Read, &scan.options, list, cx)?;
        let target = selection.target(list, scan.deadline, cx);
        let (order, speculate_after) = plan_read(&target, list, cx);
        (highest, hedge_after) = (highest.max(group.number), hedge_after.max(speculate_after));
        let source = |node: &NodeId| {
            *source_of.entry(*node).or_insert_with(|| {
                nodes.push(*node);
                nodes.len() - 1
            })
        };
        groups.push(PartitionGroup {
            partitions,
            target,
            order,
            sources: list.nodes.iter().map(source).collect(),
        });
    }
    hedge_after += PARTITION_ALLOWANCE * (u32::from(last.0 - first.0) + 1);
    if goal == Goal::Counts {
        hedge_after += TALLY_ALLOWANCE;
    }
    let hedge_after = hedge_after.min(scan.deadline.since(cx.now.tick) / 4);
    let mut machine = Gathering::new(goal, groups, hedge_after);
    machine.start(cx.now.tick);
    Ok(Round {
        number: highest,
        first,
        last,
        nodes,
        machine,
        sent: BTreeMap::new(),
    })
}
