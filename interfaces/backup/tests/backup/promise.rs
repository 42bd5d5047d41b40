//! The promise of a run, under faults: its restore holds all that a quorum acknowledged before it
//! began, and nothing that was deleted before then. `DUNLIN_SEED=0..200` tries more seeds.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dunlin_backup::{Error, Run};
use dunlin_client::{Client, Level};
use dunlin_protocol::Canary;
use dunlin_sim::{Cluster, Fault, Faults, Kind, Net, Result, Site};
use tokio::time::{Instant, timeout};

use crate::{Contents, SECOND, Shelf, connect, contents, noise};

const KEYS: u64 = 24;

/// A write that has succeeded, or may have.
struct Write {
    /// `None` for a delete.
    value: Option<Bytes>,
    sent: Instant,
    acknowledged: Option<Instant>,
    is_serial: bool,
}

/// The writes of each key, which one client makes one after the other.
#[derive(Default)]
struct Ledger(RefCell<BTreeMap<Bytes, Vec<Write>>>);

impl Ledger {
    async fn write(&self, client: &Client, key: u64, value: Option<Bytes>) {
        let (is_serial, key) = (key % 4 == 3, Bytes::from(format!("k{key}")));
        let write = match value.clone() {
            Some(value) => client.put(key.clone(), value),
            None => client.delete(key.clone()),
        };
        let sent = Instant::now();
        let level = if is_serial {
            Level::Serial
        } else {
            Level::Quorum
        };
        let ended = write.consistency(level).await;
        if ended
            .as_ref()
            .err()
            .is_none_or(|error| error.is_indefinite())
        {
            self.0.borrow_mut().entry(key).or_default().push(Write {
                value,
                sent,
                acknowledged: ended.is_ok().then(Instant::now),
                is_serial,
            });
        }
    }

    /// Names a key whose state in the restore of a run breaks the promise.
    fn broken(&self, run: &Range<Instant>, mut found: Contents) -> Option<String> {
        for (key, writes) in self.0.borrow().iter() {
            let found = found.remove(key);
            let is_before = |it: &Write| it.acknowledged.is_some_and(|at| at < run.start);
            let last = writes.iter().rposition(is_before);
            // A serial write in doubt may take effect after later ones.
            let may_count = |(at, write): &(usize, &Write)| {
                write.sent <= run.end
                    && (Some(*at) >= last || write.is_serial && write.acknowledged.is_none())
            };
            let mut allowed = writes.iter().enumerate().filter(may_count);
            if !(allowed.any(|(_, it)| it.value == found) || last.is_none() && found.is_none()) {
                let what = match last.and_then(|at| writes[at].value.as_ref()) {
                    Some(_) => "lacks an acknowledged write",
                    None => "was deleted, and is back",
                };
                return Some(format!("{key:?} {what}"));
            }
        }
        found
            .keys()
            .next()
            .map(|key| format!("{key:?} was never written"))
    }
}

/// Tries until it succeeds. Faults may make it fail, but never by damage.
async fn persist<T>(net: &Net, mut attempt: impl AsyncFnMut() -> Result<T, Error>) -> Result<T> {
    loop {
        match attempt().await {
            Err(Error::Cluster(_) | Error::LargeValue { .. } | Error::Overtaken(_)) => {
                net.sleep(SECOND).await
            }
            ended => return Ok(ended?),
        }
    }
}

/// Makes a run, and returns it with the time from the beginning of its last attempt to its end.
/// Some attempts are interrupted.
async fn save(net: &Net, client: &Client, shelf: &Shelf) -> Result<(Run, Range<Instant>)> {
    let backup = || {
        shelf.backup(client, |it| {
            (it.checkpoint_period, it.segment_bytes) = (SECOND / 4, 200);
            (it.bytes_per_second, it.merged_layers) = (4_000, 3);
        })
    };
    if net.random().is_multiple_of(3) {
        let _ = timeout(
            SECOND / 10 * (10 + net.random() as u32 % 20),
            backup().once(),
        )
        .await;
    }
    persist(net, async || {
        let began = Instant::now();
        Ok((backup().once().await?, began..Instant::now()))
    })
    .await
}

#[test]
#[ignore = "long"]
fn every_restore_keeps_the_promise_under_faults() {
    Cluster::new(4)
        .seeds(0..2)
        .faults(Faults::random())
        .run(async |net| {
            let (writers, saver) = (
                [connect(&net).await?, connect(&net).await?],
                connect(&net).await?,
            );
            let (shelf, ledger, is_over) = (Shelf::new(), Ledger::default(), Cell::new(false));
            let writing = async |writer: u64| {
                while !is_over.get() {
                    let value = match net.random() % 12 {
                        0..4 => None,
                        4 => Some(noise(1_500, net.random())),
                        _ => Some(noise(8, net.random())),
                    };
                    let key = net.random() % (KEYS / 2) * 2 + writer;
                    ledger.write(&writers[writer as usize], key, value).await;
                    net.sleep(SECOND / 4).await;
                }
            };
            let saving = async {
                let mut runs = Vec::new();
                for turn in 0..4 {
                    net.sleep(SECOND * (net.random() as u32 % 4)).await;
                    runs.push(save(&net, &saver, &shelf).await?);
                    if turn == 1 {
                        // This restore meets faults, too.
                        persist(&net, async || {
                            match shelf.restore_as(&saver, &runs[1].0, "r1").await {
                                Err(Error::Exists(_)) => Ok(()),
                                restored => restored.map(drop),
                            }
                        })
                        .await?;
                    }
                }
                is_over.set(true);
                Result::<_>::Ok(runs)
            };
            let both = async { Ok(tokio::join!(biased; writing(0), writing(1))) };
            let (runs, _) = tokio::try_join!(biased; Box::pin(saving), Box::pin(both))?;
            net.healed().await;
            for (turn, (run, time)) in runs.iter().enumerate() {
                let found = match turn {
                    1 => contents(&saver, "r1").await?,
                    _ => shelf.contents(&saver, run).await?,
                };
                assert_eq!(ledger.broken(time, found), None, "run {turn}");
            }
            Ok(())
        });
}

/// Node 3 is cut off from the others, misses deletes and writes, and is asked first by a run.
/// Returns how the restore of that run breaks the promise.
fn run_beside_a_stale_replica(canary: Option<Canary>) -> Option<String> {
    let broken = std::sync::Mutex::new(None);
    Cluster::new(3).seeds(0..1).run(async |net| {
        let (client, shelf, ledger) = (connect(&net).await?, Shelf::new(), Ledger::default());
        for key in 0..8 {
            ledger.write(&client, key, Some("old".into())).await;
        }
        // A client reads the changes of the node that it has contacted, for as long as it can.
        let saver = net
            .client_with(|it| drop(it.contact_points.drain(..2)))
            .await?;
        shelf.save(&saver).await?;
        Canary::plant(canary);
        let cut = Kind::BadLinks {
            node: 3,
            others: vec![Site::Node(1), Site::Node(2)],
            loss: 1.0,
            by: Duration::ZERO,
        };
        net.inject(Fault::new(cut).lasting(60 * SECOND));
        for key in 0..8 {
            ledger
                .write(&client, key, (key % 2 == 0).then(|| "new".into()))
                .await;
        }
        let began = Instant::now();
        let run = (shelf.save(&saver).await?, began..Instant::now());
        Canary::plant(None);
        net.healed().await;
        let found = ledger.broken(&run.1, shelf.contents(&client, &run.0).await?);
        *broken.lock().map_err(|_| "nobody panics with it")? = found;
        Ok(())
    });
    broken.into_inner().ok().flatten()
}

#[test]
fn a_run_has_a_keyspace_that_the_first_member_has_not_heard_of() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let (client, saver) = (connect(&net).await?, connect(&net).await?);
        let cut = Kind::BadLinks {
            node: 1,
            others: vec![Site::Node(2), Site::Node(3)],
            loss: 1.0,
            by: Duration::ZERO,
        };
        net.inject(Fault::new(cut).lasting(100 * SECOND));
        let one = vec![Site::Node(1)];
        net.inject(Fault::new(Kind::Partition { one }).lasting(15 * SECOND));
        let healing = net.sleep(16 * SECOND);
        let (created, ()) = tokio::join!(biased; client.create_keyspace("new", &[]), healing);
        created?;
        assert!(
            saver
                .refresh_topology()
                .await?
                .keyspace_named("new")
                .is_none()
        );
        assert_eq!(
            Shelf::new().save(&saver).await?.keyspaces,
            ["default", "new"]
        );
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn planted_faults_break_the_promise() {
    assert_eq!(run_beside_a_stale_replica(None), None);
    for (canary, expected) in [
        (Canary::FeedSkipsTombstones, "was deleted, and is back"),
        (Canary::FreshWithoutQuorum, "lacks an acknowledged write"),
    ] {
        let found = run_beside_a_stale_replica(Some(canary)).unwrap_or_default();
        assert_eq!(
            found.contains(expected),
            Canary::ARE_BUILT,
            "{canary:?}: {found}"
        );
    }
}
