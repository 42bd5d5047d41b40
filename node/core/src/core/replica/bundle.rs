//! The replica's part of a bundle: its plain writes pass through the engine together.

use dunlin_membership::Placement;
use dunlin_protocol::message::{Bundled, PeerReplyBody, RegisterCall};
use dunlin_protocol::register::{RegisterReply, RegisterRequest};
use dunlin_protocol::{HybridClock, Key, Millis};

use super::carry_out::unit_of;
use super::{Answered, Asker, Replica, takes_batches};

impl Replica {
    /// Stores the plain writes that need nothing but memory, and removes them from `calls`. The
    /// others need a [`call`](Self::call) each. Returns the replies that can be sent now.
    pub(crate) fn write_together(
        &mut self,
        wall: Millis,
        placement: &Placement,
        clock: &mut HybridClock,
        calls: &mut Vec<Bundled<RegisterCall>>,
        asker_of: impl Fn(u64) -> Asker,
    ) -> Vec<Answered> {
        let (mut places, mut keys, mut records) = (Vec::new(), Vec::new(), Vec::new());
        for (at, it) in calls.iter().enumerate() {
            let (call, asker) = (&it.message, asker_of(it.request_id));
            if let RegisterRequest::Write { record } = &call.request
                && takes_batches(call.keyspace)
                && !Key::is_bookkeeping(call.key.as_bytes())
                && !self.needs_preparing(call)
                && !self.replies.is_full(Some(call), 0)
                && matches!(self.check(wall, placement, call), Ok(true))
                && (self.observe(clock, wall, call.keyspace, record.stamp)).is_ok()
            {
                if let Asker::Peer(_) = asker {
                    self.called_at = Some(self.tick);
                }
                if places.is_empty() {
                    keys.reserve(calls.len());
                    records.reserve(calls.len());
                    places.reserve(calls.len());
                }
                keys.push((unit_of(call), &call.key));
                records.push(record);
                places.push((at, None));
            }
        }
        if places.len() < 2 {
            return Vec::new();
        }
        let (times, stored_at) = (self.times, self.cuts.stored_at(wall, clock.is_confirmed()));
        let results = self.apply_many(&keys, &records, stored_at, |index, register| {
            let (at, written) = &mut places[index];
            let decision = register.decide(&calls[*at].message.request, wall, &times);
            if let RegisterReply::Written { stamp } = decision.reply {
                *written = Some(stamp);
            }
            decision.change
        });
        let mut stored = places.into_iter().zip(results).peekable();
        let (mut answered, mut next) = (Vec::new(), 0..);
        calls.retain(|it| {
            let at = next.next();
            let result = stored.next_if(|((place, _), _)| Some(*place) == at);
            let Some(((_, Some(stamp)), Some(Ok(position)))) = result else {
                return true;
            };
            let body = PeerReplyBody::Register(RegisterReply::Written { stamp });
            let (asker, call) = (asker_of(it.request_id), Some(&it.message));
            answered.extend(self.answer(asker, call, Ok((body, position))));
            false
        });
        answered
    }
}
