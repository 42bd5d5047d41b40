//! `Flights`: waits for the attempts of one operation.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::Poll;

use dunlin_protocol::message::{ClientReply, ReplyBody};
use dunlin_protocol::{RegionalReceipt, Tick};

use super::avoiding::Timing;
use crate::attempts::Event;
use crate::net::connection::PendingReply;
use crate::net::dialing::Dialed;

/// The attempts of one operation that wait for a reply or for a connection.
#[derive(Default)]
pub(super) struct Flights {
    pub(super) sent: Vec<(u32, PendingReply, Option<Timing>)>,
    pub(super) connecting: Option<(u32, Dialing)>,
    /// When to stop waiting for that connection, if before the attempt's timeout.
    pub(super) connects_by: Option<Tick>,
    /// The receipt of the last reply that had one with regions.
    pub(super) receipt: Option<Box<RegionalReceipt>>,
}

type Dialing = Pin<Box<dyn Future<Output = Dialed> + Send>>;

impl Flights {
    /// Gives up all `queued` attempts if they still wait for a busy link. Returns whether it is
    /// certain that none is ever sent.
    pub(super) fn withdraw(&mut self, queued: usize) -> bool {
        self.sent.len() == queued
            && self.sent.iter().all(|it| it.1.is_unsent())
            && self.sent.drain(..).all(|it| it.1.withdraw())
    }

    /// Returns when to stop waiting, if the attempt times out at `until`.
    pub(super) fn deadline(&self, until: Tick) -> Tick {
        let connects_by = self.connects_by.filter(|_| self.connecting.is_some());
        connects_by.map_or(until, |it| it.min(until))
    }

    /// Waits for the next event of any attempt. Returns `None` at `until`.
    pub(super) async fn next(&mut self, until: tokio::time::Instant) -> Option<(u32, Event)> {
        let happens = poll_fn(|context| {
            for at in 0..self.sent.len() {
                if let Poll::Ready(reply) = Pin::new(&mut self.sent[at].1).poll(context) {
                    let (attempt, _, timing) = self.sent.swap_remove(at);
                    let reply = reply.map(|reply| match reply.body {
                        ReplyBody::Receipted(outcome, receipt) => {
                            self.receipt = Some(receipt);
                            ClientReply {
                                body: ReplyBody::Outcome(outcome),
                                ..reply
                            }
                        }
                        _ => reply,
                    });
                    if let Some(timing) = timing {
                        timing.end(reply.as_ref().ok());
                    }
                    return Poll::Ready((attempt, reply.map_or(Event::Lost, Event::Reply)));
                }
            }
            if let Some((attempt, dialing)) = &mut self.connecting
                && let Poll::Ready(connection) = dialing.as_mut().poll(context)
            {
                let attempt = *attempt;
                self.connecting = None;
                return Poll::Ready((
                    attempt,
                    connection.map_or(Event::NotSent, |_| Event::Connected),
                ));
            }
            Poll::Pending
        });
        tokio::time::timeout_at(until, happens).await.ok()
    }
}
