//! A watch advances although its reader resumes it after every few events.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use dunlin_client::{ChangeToken, Client, KeyPrefix, Setting, WatchEvent};
use dunlin_sim::{Cluster, Faults, Net, Result};
use tokio::time::timeout;

const SECOND: Duration = Duration::from_secs(1);
const KEYS: u64 = 24;

/// A writer, and a reader that has only its token between two visits.
struct Pair {
    client: Client,
    written: BTreeMap<Vec<u8>, Vec<u8>>,
    seen: BTreeMap<Vec<u8>, Vec<u8>>,
    token: Option<ChangeToken>,
    resets: usize,
}

/// Half of the keys share two partitions.
fn key(number: u64) -> String {
    match number % 4 {
        tag @ 0..2 => format!("{tag}/{number}"),
        _ => format!("k{number}/"),
    }
}

async fn connect(net: &Net) -> Result<Client> {
    Ok(net.client().await?.in_keyspace("watched"))
}

impl Pair {
    async fn new(net: &Net) -> Result<Self> {
        let by = Setting::PartitionBy(KeyPrefix::new('/', 1)?);
        net.client()
            .await?
            .create_keyspace("watched", &[by])
            .await?;
        let mut pair = Self {
            client: connect(net).await?,
            written: BTreeMap::new(),
            seen: BTreeMap::new(),
            token: None,
            resets: 0,
        };
        pair.put(0..KEYS, "first").await?;
        net.sleep(10 * SECOND).await;
        Ok(pair)
    }

    async fn put(&mut self, numbers: Range<u64>, value: &str) -> Result {
        for key in numbers.map(key) {
            self.client.put(key.clone(), value).await?;
            self.written.insert(key.into(), value.into());
        }
        Ok(())
    }

    async fn delete(&mut self, key: Vec<u8>) -> Result {
        self.written.remove(&key);
        self.client.delete(key).await?;
        Ok(())
    }

    async fn visit(&mut self, events: u64) -> Result {
        let request = self.client.watch_prefix("").initial();
        let mut watch = request.resume(self.token.take()).await?;
        for _ in 0..events {
            let Ok(event) = timeout(5 * SECOND, watch.next()).await else {
                break;
            };
            match event.ok_or("the watch has ended")?? {
                WatchEvent::Put(it) => {
                    self.seen
                        .insert(it.key.as_bytes().into(), it.value.to_vec());
                }
                WatchEvent::Delete { key, .. } => drop(self.seen.remove(key.as_bytes())),
                WatchEvent::Reset => (self.seen, self.resets) = (BTreeMap::new(), self.resets + 1),
                _ => {}
            }
        }
        let token = watch.token().to_string();
        assert!(token.len() < 2_000, "{token}");
        self.token = Some(token.parse()?);
        Ok(())
    }

    /// Takes one event in each visit, until the reader has the last state of all keys.
    async fn catch_up(&mut self, most_visits: u64) -> Result {
        for _ in 0..most_visits {
            if self.seen != self.written {
                self.visit(1).await?;
            }
        }
        assert_eq!(self.seen, self.written);
        Ok(())
    }
}

fn cluster(nodes: usize) -> Cluster {
    Cluster::new(nodes)
        .faults(Faults::none())
        .steady()
        .seeds(0..1)
}

#[test]
fn each_visit_brings_a_new_key() {
    for nodes in [1, 5] {
        cluster(nodes).run(async |net| {
            let mut pair = Pair::new(&net).await?;
            // A reset that was not taken comes again.
            pair.visit(0).await?;
            pair.catch_up(1 + KEYS).await?;
            pair.put(0..KEYS, "second").await?;
            pair.catch_up(2 * KEYS).await?;
            assert_eq!(pair.resets, 1);
            Ok(())
        });
    }
}

#[test]
fn a_listing_survives_a_reader_that_failed_to_save_its_token() {
    for (nodes, taken) in [(3, 2), (3, 1), (6, 2)] {
        cluster(nodes).run(async |net| {
            let mut pair = Pair::new(&net).await?;
            pair.visit(taken).await?;
            let saved = pair.token.clone();
            pair.visit(KEYS - 4).await?;
            for shown in pair.seen.clone().into_keys() {
                pair.delete(shown).await?;
            }
            pair.token = saved;
            pair.catch_up(2 * KEYS).await
        });
    }
}

#[test]
fn busy_keys_starve_no_others() {
    cluster(5).run(async |net| {
        let mut pair = Pair::new(&net).await?;
        pair.visit(1 + KEYS).await?;
        pair.put(0..KEYS, "second").await?;
        for _ in 0..2 * KEYS {
            pair.put(0..4, "second").await?;
            pair.visit(1).await?;
        }
        pair.catch_up(0).await
    });
}

#[test]
#[ignore = "long"]
fn other_replicas_take_over_without_a_gap() {
    for nodes in [3, 5] {
        cluster(nodes).seeds(0..2).run(async |net| {
            let mut pair = Pair::new(&net).await?;
            pair.visit(4).await?;
            for node in 1..=nodes {
                net.crash(node);
                net.sleep(5 * SECOND).await;
                for step in 0..4 {
                    let at = net.random() as usize % (2 * pair.seen.len() + 1);
                    if let Some(shown) = pair.seen.keys().nth(at) {
                        pair.delete(shown.clone()).await?;
                    }
                    let number = net.random() % KEYS;
                    pair.put(number..number + 1, &format!("{node}.{step}"))
                        .await?;
                    pair.visit(1 + net.random() % 3).await?;
                }
                net.restart(node);
                net.sleep(10 * SECOND).await;
            }
            pair.catch_up(3 * KEYS).await?;
            assert_eq!(pair.resets, 1);
            Ok(())
        });
    }
}

#[test]
fn a_rollback_resets_a_listing_once() {
    cluster(1).run(async |net| {
        let mut pair = Pair::new(&net).await?;
        net.crash(1);
        let (files, written) = (net.files(1), pair.written.clone());
        net.restart(1);
        net.sleep(10 * SECOND).await;
        pair.client = connect(&net).await?;
        pair.put(0..KEYS, "undone").await?;
        pair.visit(KEYS / 2).await?;
        net.crash(1);
        net.replace_files(1, &files);
        net.restart(1);
        net.sleep(10 * SECOND).await;
        (pair.client, pair.written) = (connect(&net).await?, written);
        pair.catch_up(1 + KEYS).await?;
        assert_eq!(pair.resets, 2);
        Ok(())
    });
}
