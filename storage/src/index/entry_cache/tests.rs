use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::key::hash_key;

fn look(cache: &mut EntryCache, key: &[u8]) -> Option<Vec<u8>> {
    let Some(found) = cache.find(hash_key(key), key) else {
        cache.misses += 1;
        return None;
    };
    Some(cache.body(found).to_vec())
}

#[test]
fn entries_that_are_read_stay_cached() {
    let mut cache = EntryCache::new(64 << 10);
    let mut missed = 0;
    for n in 0..10_000u32 {
        // Two hundred keys are read again and again; what comes by once must not push them out.
        for n in [n, n % 200] {
            let (key, body) = (n.to_be_bytes(), [n as u8; 100]);
            match look(&mut cache, &key) {
                Some(found) => assert_eq!(found, body),
                None => {
                    missed += 1;
                    cache.insert(hash_key(&key), &key, &body);
                }
            }
        }
    }
    assert!(missed < 10_800, "{missed}");
    let left = (200..10_000u32)
        .filter(|n| look(&mut cache, &n.to_be_bytes()).is_some())
        .count();
    assert!((100..600).contains(&left), "{left}");
    assert!(
        cache.bytes() <= 64 << 10 && cache.bytes() > 52 << 10,
        "{}",
        cache.bytes()
    );
    assert_eq!(
        (cache.hits + cache.misses, cache.misses),
        (20_000 + 9_800, missed + 9_800 - left as u64)
    );
}

#[test]
fn without_space_nothing_is_cached() {
    for bytes in [0, 100, 1000] {
        let mut cache = EntryCache::new(bytes);
        cache.insert(1, b"a", b"b");
        assert!(
            look(&mut cache, b"a").is_none() && cache.bytes() == 0 && !cache.has_space(),
            "{bytes}"
        );
    }
    let mut cache = EntryCache::new(1 << 20);
    cache.insert(hash_key(b"a"), b"a", &[0; MAX_ENTRY_LEN]);
    assert!(look(&mut cache, b"a").is_none());
}

/// The index takes space from the chunks as it grows.
#[test]
fn the_memory_is_used_and_never_exceeded() {
    let mut cache = EntryCache::new(256 << 10);
    for key in (0..10_000u32).map(|n| n.to_be_bytes()) {
        cache.insert(hash_key(&key), &key, &[7; 100]);
        assert!(cache.bytes() <= 256 << 10, "{}", cache.bytes());
    }
    assert!(
        !cache.has_space() && cache.bytes() > 224 << 10,
        "{}",
        cache.bytes()
    );
}

#[test]
fn keys_that_change_do_not_make_it_grow_and_a_limit_makes_it_shrink() {
    let mut cache = EntryCache::new(1 << 30);
    let keys = || (0..10_000u32).map(u32::to_be_bytes);
    for round in 0..20 {
        for key in keys().filter(|key| round == 0 || hash_key(key) % 3 != round % 3) {
            cache.remove(hash_key(&key), &key);
            cache.insert(hash_key(&key), &key, &[7; 100]);
        }
    }
    assert!(cache.bytes() < 10_000 * 2 * 128, "{}", cache.bytes());
    let found = keys().filter(|key| look(&mut cache, key).is_some()).count();
    assert!(found > 9_900, "{found}");
    cache.limit(512 << 10);
    assert!(cache.bytes() <= 512 << 10, "{}", cache.bytes());
}

proptest! {
    /// A key that is found has the body that it was last cached with.
    #[test]
    fn a_found_entry_is_the_one_that_was_inserted_last(
        max_bytes in 1200u64..8000,
        steps in prop::collection::vec((0u8..3, 0u16..60, 0usize..240), 0..600),
    ) {
        let mut cache = EntryCache::new(max_bytes);
        let mut model = BTreeMap::new();
        let mut version = 0u8;
        for (step, number, len) in steps {
            let key = vec![number as u8; usize::from(number)];
            // Few buckets have keys of one tag: they collide.
            let hash = u64::from(number % 16) << 60 | u64::from(number % 5) << 30;
            match step {
                0 => {
                    version = version.wrapping_add(1);
                    let body = vec![version; len];
                    cache.remove(hash, &key);
                    cache.insert(hash, &key, &body);
                    model.insert(key, body);
                }
                1 => {
                    cache.remove(hash, &key);
                    model.remove(&key);
                }
                2 if len == 0 => {
                    let mut from = Some(0);
                    while let Some(tag) = from {
                        from = cache.remove_some(tag, |key| key.len() % 7 == 0);
                    }
                    model.retain(|key, _| key.len() % 7 != 0);
                }
                2 if len == 1 => cache.limit(max_bytes * u64::from(number) / 60),
                _ => {
                    if let Some(found) = cache.find(hash, &key) {
                        prop_assert_eq!(Some(cache.body(found)), model.get(&key).map(|body| &body[..]));
                    }
                }
            }
            prop_assert!(cache.bytes() as u64 <= max_bytes);
            let chunks: usize = cache.chunks.iter().map(Vec::capacity).sum();
            prop_assert_eq!(chunks, cache.held * cache.chunk_len());
            let slots = cache.buckets.iter().flat_map(|bucket| bucket.0);
            prop_assert_eq!(slots.filter(|slot| !slot.is_empty()).count(), cache.entries);
        }
    }
}
