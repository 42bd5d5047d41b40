//! Tests of `PartitionCopy`: digests may save work, and must change nothing else.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_protocol::message::{PageEntry, ReplicaPage};
use dunlin_protocol::register::{PendingView, RegisterRequest, View};
use dunlin_protocol::{Content, Key, Millis, PartitionId, Quorums, Record, Stamp};
use dunlin_quorum::{BlocksOutcome, CopyEffect, CopyState, PAGES_IN_DIGEST, PartitionCopy};
use proptest::collection::vec;
use proptest::prelude::*;

const KEYS: usize = 100;
const PAGE: usize = 2;

type Held = BTreeMap<Key, View>;

fn key(number: usize) -> Key {
    Key::new(format!("k{number:03}")).expect("a key")
}

/// Returns one of the states in which a key can be. State 0 is the absent key.
fn view(state: u8) -> Option<View> {
    let stamp = |n| Stamp::new(Millis(n), 0, 1);
    let record = |n| Record::plain(stamp(n), Content::Tombstone, Millis::NONE).into();
    let with = |record, ballot: Option<u64>, promised: Option<u64>| View {
        record,
        ballot: ballot.map_or(Stamp::ZERO, stamp),
        promised: promised.map_or(Stamp::ZERO, stamp),
        pending: None,
    };
    let (ballot, proposed) = (stamp(9), record(8));
    Some(match state {
        0 => return None,
        1 => with(record(1), None, None),
        2 => with(record(2), None, None),
        3 => with(record(1), None, Some(5)),
        4 => with(record(3), Some(5), Some(6)),
        5 => with(record(3), Some(5), Some(9)),
        6 => with(record(3), Some(6), Some(6)),
        _ => View {
            pending: Some(Box::new(PendingView {
                ballot,
                record: proposed,
            })),
            ..with(record(3), Some(5), Some(9))
        },
    })
}

/// Answers a request for a page. Without `has_digests`, the replica sends none.
fn page(held: &Held, after: Option<Key>, digest_only: bool, has_digests: bool) -> ReplicaPage {
    let mut rest = held.iter().filter(|(key, _)| Some(*key) > after.as_ref());
    let pages = if digest_only {
        PAGES_IN_DIGEST as usize
    } else {
        1
    };
    let entries = rest
        .by_ref()
        .take(PAGE * pages)
        .map(|(key, view)| PageEntry {
            partition: PartitionId(0),
            key: key.clone(),
            view: view.clone(),
        });
    let page = ReplicaPage {
        entries: entries.collect(),
        done: rest.next().is_none(),
        digest: None,
    };
    if digest_only && has_digests {
        page.into_digest()
    } else {
        page
    }
}

/// What a copy did.
#[derive(PartialEq, Debug, Default)]
struct Work {
    /// Keys that it installed, promised or settled, with that word.
    changed: BTreeSet<(Key, &'static str)>,
    /// Number of entries that it got in whole pages.
    listed: usize,
}

/// Lets replica 0 copy from itself and replica 1. Without `has_digests`, they send none.
fn copy(replicas: &[Held; 2], has_digests: bool) -> Work {
    interrupted_copy(replicas, has_digests, usize::MAX)
}

/// Like [`copy`], and interrupts it in place of the effect with the number `interrupt`. If that
/// is even, the copy also gets blocks, which bring nothing.
fn interrupted_copy(replicas: &[Held; 2], has_digests: bool, interrupt: usize) -> Work {
    let mut copy = PartitionCopy::new(Quorums::majority(3), Some(0));
    if interrupt.is_multiple_of(2) {
        copy = copy.in_bulk();
    }
    let mut work = Work::default();
    copy.resume(vec![0, 1, 2]);
    let mut numbers = 0..;
    while let Some(effect) = copy.poll() {
        match effect {
            _ if numbers.next() == Some(interrupt) => {
                copy.interrupt();
                copy.resume(vec![0, 1, 2]);
            }
            CopyEffect::Page {
                replica,
                after,
                digest_only,
                ..
            } => {
                let page = page(&replicas[replica], after, digest_only, has_digests);
                work.listed += if page.digest.is_none() {
                    page.entries.len()
                } else {
                    0
                };
                copy.take_page(replica, Some(page));
            }
            CopyEffect::Install { key, request } => {
                copy.take_stored(&key, true);
                let is_promise = matches!(request, RegisterRequest::Prepare { .. });
                work.changed
                    .insert((key, if is_promise { "promised" } else { "installed" }));
            }
            CopyEffect::Settle { key, .. } => {
                copy.take_settled(&key);
                work.changed.insert((key, "settled"));
            }
            CopyEffect::Blocks { after, .. } => {
                let mut rest = (0..KEYS).map(key).filter(|it| Some(it) > after.as_ref());
                copy.take_blocks(match interrupt % 3 {
                    0 => BlocksOutcome::Refused,
                    kind => BlocksOutcome::Stored {
                        next: rest.nth(7),
                        lacked_most: kind == 1,
                    },
                });
            }
            CopyEffect::Fetch { .. } => unreachable!("the pages have whole records"),
        }
    }
    assert_eq!(copy.state(), CopyState::Done);
    work
}

fn held(states: &[u8]) -> Held {
    let views = states.iter().enumerate();
    views
        .filter_map(|(number, state)| Some((key(number), view(*state)?)))
        .collect()
}

#[test]
fn only_keys_near_a_difference_are_listed() {
    let mut states = [1; KEYS];
    let own = held(&states);
    assert_eq!(copy(&[own.clone(), own.clone()], true), Work::default());
    states[40] = 2;
    let expected = Work {
        changed: [(key(40), "installed")].into(),
        listed: 2 * PAGE * PAGES_IN_DIGEST as usize,
    };
    assert_eq!(copy(&[own, held(&states)], true), expected);
}

proptest! {
    #[test]
    fn digests_and_interruptions_hide_no_difference(
        interrupt in 0..60usize,
        common in vec(prop::sample::select(vec![0, 1, 4]), KEYS),
        others in vec((0..KEYS, 0..8u8, 0..8u8), 0..5),
        lacking in 0..KEYS,
    ) {
        let (mut own, mut other) = (common.clone(), common);
        for (number, one, two) in others {
            (own[number], other[number]) = (one, two);
        }
        own[..lacking.saturating_sub(KEYS / 2)].fill(0);
        let replicas = [held(&own), held(&other)];
        let work = interrupted_copy(&replicas, true, interrupt);
        prop_assert_eq!(work.changed, copy(&replicas, false).changed);
    }
}

#[test]
fn stale_source_of_blocks_is_followed_by_another() {
    let mut copy = PartitionCopy::new(Quorums::majority(3), Some(3)).in_bulk();
    copy.resume(vec![0, 1, 2]);
    loop {
        match copy.poll().expect("it is not done") {
            CopyEffect::Blocks { replica: 0, .. } => copy.take_blocks(BlocksOutcome::Stored {
                next: None,
                lacked_most: false,
            }),
            CopyEffect::Blocks { replica, after } => {
                return assert_eq!((replica, after), (1, Some(key(0))));
            }
            CopyEffect::Page {
                replica,
                after: None,
                ..
            } => {
                let view = view(1).filter(|_| replica == 1);
                let entry = view.map(|view| PageEntry {
                    partition: PartitionId(0),
                    key: key(0),
                    view,
                });
                let page = ReplicaPage {
                    done: entry.is_none(),
                    entries: Vec::from_iter(entry),
                    digest: None,
                };
                copy.take_page(replica, Some(page));
            }
            CopyEffect::Install { key, .. } => copy.take_stored(&key, true),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_copy_ends_although_keys_are_inserted_as_fast_as_it_installs_them() {
    let new = || PartitionCopy::new(Quorums::majority(2), Some(2));
    for (case, mut copy, mut own_failures, later_keys) in [
        ("its own last page", new(), 0, 0),
        ("a key after the inserts", new(), 0, 1),
        ("pages after the inserts", new(), 0, 3 * PAGE),
        ("a failure of its own page", new(), 1, 0),
        ("an empty replica", new().into_empty(), 0, 0),
        ("blocks that bring nothing", new().in_bulk(), 1, 0),
    ] {
        let mut states = [0; KEYS];
        states[KEYS - later_keys..].fill(1);
        let own = held(&states);
        states[..10].fill(1);
        let mut replicas = [held(&states), held(&states), own];
        copy.resume(vec![0, 1]);
        let mut installed = 0;
        while let Some(effect) = copy.poll() {
            match effect {
                CopyEffect::Page { replica: 2, .. } if own_failures > 0 => {
                    own_failures -= 1;
                    copy.take_page(2, None);
                }
                CopyEffect::Page {
                    replica,
                    after,
                    digest_only,
                    ..
                } => {
                    let page = page(&replicas[replica], after, digest_only, true);
                    copy.take_page(replica, Some(page));
                }
                CopyEffect::Blocks { .. } => copy.take_blocks(BlocksOutcome::Refused),
                CopyEffect::Install { key: copied, .. } => {
                    assert!(copied < key(10), "{case}: it has {copied:?} already");
                    let plain = view(1).expect("it is present");
                    for held in &mut replicas {
                        held.insert(key(10 + installed), plain.clone());
                    }
                    replicas[2].insert(copied.clone(), plain);
                    installed += 1;
                    copy.take_stored(&copied, true);
                }
                other => panic!("{case}: {other:?}"),
            }
        }
        assert_eq!((copy.state(), installed), (CopyState::Done, 10), "{case}");
        assert_eq!(replicas[2], replicas[0], "{case}");
    }
}

#[test]
fn a_copy_ends_although_each_round_trip_brings_more_keys_than_a_page() {
    let (mut replicas, mut count) = ([Held::new(), Held::new()], 0);
    let mut copy = PartitionCopy::new(Quorums::majority(3), Some(0));
    copy.resume(vec![0, 1, 2]);
    while let Some(effect) = copy.poll() {
        // The own replica lags, so digests never agree at the end.
        for number in count..count + 2 * PAGE {
            replicas[1].insert(key(number), view(1).expect("present"));
            replicas[0].extend(number.checked_sub(1).map(key).zip(view(1)));
        }
        count += 2 * PAGE;
        assert!(count < 999, "it chases the inserts");
        match effect {
            CopyEffect::Page {
                replica,
                after,
                digest_only,
                ..
            } => copy.take_page(
                replica,
                Some(page(&replicas[replica], after, digest_only, true)),
            ),
            CopyEffect::Install { key, .. } => copy.take_stored(&key, true),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(copy.state(), CopyState::Done);
}
