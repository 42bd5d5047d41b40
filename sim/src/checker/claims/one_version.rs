//! Claim: a version never names two different values.

use std::collections::BTreeSet;

use dunlin_protocol::Stamp;

use super::{Violation, broken};
use crate::checker::history::{Call, Event, Expiry};
use crate::checker::violation::Claim;

pub(super) fn check(key: u32, events: &[Event]) -> Result<(), Box<Violation>> {
    let mut named: Vec<(Stamp, Option<i64>, &Event)> = events
        .iter()
        .filter_map(|e| e.naming().map(|(version, value)| (version, value, e)))
        .collect();
    // An expired value reads as absent, with its own version. The client that stored it may not
    // know that version.
    let may_have_ended = |version: Stamp| {
        let shown = named
            .iter()
            .find(|(other, value, _)| *other == version && value.is_some());
        let stored = |e: &Event| match e.call {
            Call::Put(value)
            | Call::Cas {
                new: Some(value), ..
            } => shown.is_some_and(|(_, v, _)| *v == Some(value)),
            Call::Change(_) => true,
            _ => false,
        };
        // An edit keeps the expiry that the value has.
        let inherits = |e: &Event| {
            let is_edit = matches!(e.call, Call::Increment(_) | Call::Change(_)) && !e.is_failed();
            is_edit && (e.reply().is_none() || may_have_version(e, version))
        };
        let is_edited = events.iter().any(inherits)
            && !events
                .iter()
                .any(|e| !matches!(e.call, Call::Change(_)) && stored(e));
        events.iter().any(|e| {
            e.expiry != Expiry::NEVER && (may_have_version(e, version) || stored(e) || is_edited)
        })
    };
    let absent = named
        .iter()
        .filter(|(_, value, _)| value.is_none())
        .map(|(version, ..)| *version);
    let ended: BTreeSet<Stamp> = absent.filter(|version| may_have_ended(*version)).collect();
    named.retain(|(version, value, _)| value.is_some() || !ended.contains(version));
    named.sort_by_key(|(version, _, event)| (*version, event.invoked_at));
    let differs = named
        .windows(2)
        .find(|pair| pair[0].0 == pair[1].0 && pair[0].1 != pair[1].1);
    differs.map_or(Ok(()), |pair| {
        broken(Claim::OneVersionOneValue, key, &[pair[0].2, pair[1].2])
    })
}

fn may_have_version(event: &Event, version: Stamp) -> bool {
    event.op_id == version
        || event
            .reply()
            .is_some_and(|(_, reply)| reply.version() == version)
}
