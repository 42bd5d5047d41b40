//! Shows a client what the node's own replica holds, so that it can compare replicas.

use dunlin_protocol::message::{PeerReplyBody, PeerRequest, ReplicaScan, ReplyBody};
use dunlin_protocol::register::Want;
use dunlin_protocol::{Millis, Now, Outcome, Status};

use super::Node;
use crate::core::outbox::Outbox;
use crate::core::replica::{Asker, refuse};
use crate::core::reply_to::ReplyTo;

impl Node {
    /// Hands a client's scan to the replica, whose reply waits until the page is durable.
    pub(super) fn show_replica(
        &mut self,
        now: Now,
        to: ReplyTo,
        scan: ReplicaScan,
        out: &mut dyn Outbox,
    ) {
        if scan.first > scan.last {
            let refusal = refuse(
                Status::InvalidArgument,
                "the last partition is before the first",
            );
            return self.reply_page(now, to, refusal, out);
        }
        let request = PeerRequest::Scan(ReplicaScan {
            // Nothing is written because of the page, so a late one does no harm.
            deadline: Millis(u64::MAX),
            want: Want::HEAD,
            ..scan
        });
        let (placement, asker) = (self.gossip.placement().clone(), Asker::Client(to));
        if let Some((_, body)) =
            self.replica
                .serve(now.wall, &placement, &mut self.clock, asker, &request)
        {
            self.reply_page(now, to, body, out);
        }
    }

    /// Shows a client what the node held before a failover.
    pub(super) fn show_abandoned(
        &mut self,
        now: Now,
        to: ReplyTo,
        scan: ReplicaScan,
        out: &mut dyn Outbox,
    ) {
        self.gossip.topologies.find_leftovers(self.replica.engine());
        let (topology, holdings) = (self.gossip.placement().topology(), self.gossip.holdings());
        if let Err(refusal) =
            self.replica
                .show_abandoned(topology, holdings, Asker::Client(to), scan)
        {
            self.reply_page(now, to, refusal, out);
        }
    }

    /// Gives the replica's reply to the client.
    pub(super) fn reply_page(
        &self,
        now: Now,
        to: ReplyTo,
        body: PeerReplyBody,
        out: &mut dyn Outbox,
    ) {
        let body = match body {
            PeerReplyBody::Page(page) => ReplyBody::ReplicaPage(page),
            PeerReplyBody::Refused {
                status, message, ..
            } => ReplyBody::Outcome(Outcome::because(status, message)),
            _ => unreachable!("a replica answers a scan with a page or a refusal"),
        };
        self.reply_client(now, to, body, out);
    }
}
