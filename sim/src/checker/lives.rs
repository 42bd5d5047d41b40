//! The lives of a key. A collected key is plain again (docs/protocol.md 1.10), so what made it
//! serial counts only within one life.

use std::collections::BTreeMap;

use dunlin_protocol::Stamp;

use super::history::{Call, Event, Expiry, Promise, Reply};

/// What the events so far say about a key.
#[derive(Default)]
struct Past {
    life: u32,
    /// When the latest acknowledged write began.
    written_at: u64,
    /// When the latest write began that has left a lasting value on the serial path.
    filled_at: u64,
    /// The latest time at which a write may have ended the value.
    emptied_at: u64,
}

/// Sets [`Event::life`]. A key may have been collected if it may have no value, and no write was
/// acknowledged for `age`. The events are in order of invocation.
pub(crate) fn number_lives(events: &mut [Event], age: u64) {
    let mut keys: BTreeMap<u32, Past> = BTreeMap::new();
    for event in events.iter_mut() {
        let past = keys.entry(event.key).or_default();
        let ended_at = event.returned.map_or(event.invoked_at, |(at, _)| at);
        let has_value = past.filled_at > past.emptied_at;
        if !has_value && ended_at > past.written_at.saturating_add(age) {
            past.life += 1;
        }
        event.life = past.life;
        if matches!(event.call, Call::Read | Call::Outcome) || event.is_failed() {
            continue;
        }
        let stores = matches!(event.call, Call::Put(_) | Call::Cas { new: Some(_), .. });
        let lasts = stores && event.expiry == Expiry::NEVER;
        // An increment keeps the expiry that the value has.
        let may_empty = !lasts && !matches!(event.call, Call::Increment(_));
        match event.reply() {
            Some((_, Reply::ConditionFailed { .. })) => {}
            Some((at, reply)) if event.promise != Promise::Weak => {
                past.written_at = event.invoked_at;
                if may_empty {
                    past.emptied_at = past.emptied_at.max(at);
                } else if lasts && ![Stamp::ZERO, event.op_id].contains(&reply.version()) {
                    past.filled_at = event.invoked_at;
                }
            }
            _ if !may_empty => {}
            _ => past.emptied_at = u64::MAX,
        }
    }
}

/// Returns the time from which a key is known to be serial at a quorum, by key and life: that of
/// the first answer to an operation that makes it so.
pub(crate) fn serial_from(events: &[Event]) -> impl Fn(&Event) -> u64 + use<> {
    let mut times: BTreeMap<(u32, u32), u64> = BTreeMap::new();
    for event in events.iter().filter(|event| event.turns_serial()) {
        if let Some((at, _)) = event.reply() {
            let from = times.entry((event.key, event.life)).or_insert(at);
            *from = at.min(*from);
        }
    }
    move |event| *times.get(&(event.key, event.life)).unwrap_or(&u64::MAX)
}
