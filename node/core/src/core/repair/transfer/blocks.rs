//! The bulk steps of one copy: a page of blocks comes from an old replica, and is ingested.

use dunlin_protocol::message::{
    AskBlocks, AskChanges, Blocks, PeerRequest, RepairReply, RepairRequest, Unit,
};
use dunlin_protocol::{Answer, Key, Mark, Millis, Status};
use dunlin_quorum::{BlocksOutcome, CopyEffect};

use super::{InFlight, Transfer, Transfers};
use crate::core::dispatch::Reply;
use crate::core::job::JobContext;
use crate::core::replica::IngestCall;

impl Transfer {
    fn unit(&self) -> Unit {
        Unit {
            keyspace: self.keyspace(),
            partition: self.moving.partition,
        }
    }

    fn ingest(
        &mut self,
        number: u64,
        effect: CopyEffect,
        page: Blocks,
        cx: &mut JobContext<'_, '_>,
    ) {
        let call = IngestCall {
            unit: self.unit(),
            number: self.moving.number,
            // Nothing is collected under this number, so the page cannot be too old.
            deadline: cx.now.wall + cx.times.op_lifetime,
            with_promises: true,
            // The bulk phase ends where this node has most records.
            recent_from: Millis(u64::MAX),
        };
        if let CopyEffect::Blocks { after, .. } = &effect {
            self.page = Some((after.clone(), page.clone()));
        }
        let id = self.ask(number, cx.me, cx.now.tick, effect);
        cx.ingest(id, call, page);
    }
}

impl Transfers {
    pub(super) fn ask_blocks(
        &mut self,
        number: u64,
        replica: usize,
        after: Option<Key>,
        cx: &mut JobContext<'_, '_>,
    ) {
        let Some(flight) = self.running.get_mut(&number) else {
            return;
        };
        if let Some((_, page)) = flight.page.take().filter(|(it, _)| *it == after) {
            return flight.ingest(number, CopyEffect::Blocks { replica, after }, page, cx);
        }
        let node = flight.list.nodes[replica];
        let changes = AskChanges {
            unit: flight.unit(),
            number: flight.moving.number,
            since: None,
            after: after.clone(),
        };
        let asked = AskBlocks::new(changes, cx.throttle.page_bytes(cx.distance([node])));
        let id = flight.ask(
            number,
            node,
            cx.now.tick,
            CopyEffect::Blocks { replica, after },
        );
        cx.send(node, id, &PeerRequest::Repair(RepairRequest::Blocks(asked)));
        self.await_more(number, cx);
    }

    /// Takes the source's page, or the own replica's report on it.
    pub(super) fn blocks_reply(
        &mut self,
        number: u64,
        asked: InFlight,
        reply: Reply,
        cx: &mut JobContext<'_, '_>,
    ) {
        let Some(flight) = self.running.get_mut(&number) else {
            return;
        };
        let is_own = asked.node == cx.me;
        let outcome = match reply {
            Reply::Repair(RepairReply::Blocks(mut pages)) if pages.len() == 1 => {
                self.silent.remove(&asked.node);
                return flight.ingest(number, asked.effect, pages.remove(0), cx);
            }
            _ if !is_own => BlocksOutcome::Failed,
            Reply::Repair(RepairReply::Ingested(report)) => {
                if report.stored > 0 {
                    Mark::KeyCopied.meet();
                    Mark::BlockCopied.meet();
                }
                cx.counters.copied_bytes += report.stored_bytes;
                // An earlier attempt may have stored most of the page.
                let is_repeated = flight.busy_since.take().is_some();
                BlocksOutcome::Stored {
                    next: report.rest.next,
                    lacked_most: is_repeated || report.stored > report.known,
                }
            }
            // A healing replica stores nothing until the engine has discarded its damaged data.
            Reply::Answer(Answer::Refused {
                status: Status::Suspect,
                ..
            }) => {
                return self.pause_copy(number, asked.effect, cx);
            }
            _ => BlocksOutcome::Refused,
        };
        flight.page = None;
        flight.copy.take_blocks(outcome);
    }
}
