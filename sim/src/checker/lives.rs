//! The lives of a key. A collected key is plain again (docs/protocol.md 1.10), so what made it
//! serial counts only within one life.

use std::collections::BTreeMap;

use super::history::Event;

/// Sets [`Event::life`] for the events of one key, which replicas were seen to collect at these
/// times.
pub(crate) fn number_lives(events: &mut [Event], collections: &[u64]) {
    for event in events {
        let ended_at = event.reply().map_or(event.invoked_at, |(at, _)| at);
        event.life = collections.iter().filter(|at| **at <= ended_at).count() as u32;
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
