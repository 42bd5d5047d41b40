//! Has the checker judge the serial and the quorum operations (docs/protocol.md 1.11).

use dunlin_protocol::{Consistency, Level, Stamp};

use super::journal::{Deed, Journal};
use crate::checker;
use crate::checker::history::{Ending, Event, Expiry, History, Promise};
use crate::checker::lives::number_lives;
use crate::trial::verdict::Violation;
use crate::trial::verdict::history::{UNNAMED, least_age, sort_and_name};

/// Checks the history of each key. Returns for how many keys the search was given up.
pub(super) fn check(journal: &Journal) -> u64 {
    let (deeds, loss) = (journal.deeds.borrow(), journal.loss.borrow());
    let mut undecided = 0;
    for (number, key) in journal.keys.iter().enumerate() {
        let deeds = deeds.iter().filter(|deed| deed.key == number);
        let mut events: Vec<Event> = deeds.map(|deed| event_of(deed, key.is_off)).collect();
        // The history ends where the key has lost its quorum for good.
        if let Some(loss) = loss.as_ref().filter(|loss| loss.harmed.contains(&number)) {
            events.retain(|event| event.invoked_at < loss.at.0 + 1_000_000);
            for (at, ending) in events.iter_mut().flat_map(|event| &mut event.returned) {
                if *at >= loss.at.0 {
                    *ending = Ending::Unknown;
                }
            }
        }
        sort_and_name(&mut events);
        if let Some(grace) = journal.plan.grace {
            number_lives(&mut events, least_age(grace));
        }
        let history: History = events.into_iter().collect();
        let checked = match key.is_off {
            true => checker::check_stamps(&history).map(|()| 0),
            false => checker::check(&history).map(|checked| checked.undecided.len()),
        };
        match checked {
            Ok(keys) => undecided += keys as u64,
            Err(broken) => journal.violations.borrow_mut().push(Violation {
                what: format!("{key}: {} ({:?})", broken.claim.broken(), broken.claim),
                history: Some(broken.to_string()),
            }),
        }
    }
    undecided
}

fn event_of(deed: &Deed, is_off: bool) -> Event {
    // Only `off` takes a covered write below a quorum.
    let is_quorum = deed.is_at_quorum() || deed.call.is_write() && deed.is_covered() && !is_off;
    Event {
        client: deed.user as u32,
        key: deed.key as u32,
        promise: match deed.level {
            Consistency::Level(Level::Serial) => Promise::Serial,
            _ if is_quorum => Promise::Quorum,
            _ => Promise::Weak,
        },
        call: deed.call,
        op_id: match deed.op_id.is_zero() {
            true => deed.version.unwrap_or(Stamp::ZERO).max(UNNAMED),
            false => deed.op_id,
        },
        expiry: Expiry::NEVER,
        invoked_at: deed.invoked.0,
        returned: Some((deed.returned.0, deed.ending)),
        life: 0,
    }
}
