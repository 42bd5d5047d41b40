//! What the client says about its writes must be true, whatever fails meanwhile.

use std::cell::RefCell;
use std::future::IntoFuture;
use std::rc::Rc;
use std::time::Duration;

use dunlin_client::{Client, Error, Level, Options, Settled, Status, Write};
use dunlin_sim::history::Session;
use dunlin_sim::invariants::Linearizable;
use dunlin_sim::{Cluster, Faults, History, Net, Result};
use tokio::time::timeout;

/// The longest time that settling may take, with a little more for the last step.
const SETTLING: Duration = Duration::from_secs(16);

/// Picks a time from 1 ms up to `most`, short ones as often as long ones.
fn brief(net: &Net, most: u64) -> Duration {
    let most = most >> (net.random() % 8);
    Duration::from_millis(1 + net.random() % most.max(1))
}

/// Connects a client, however long it takes.
async fn connect(net: &Net) -> Client {
    loop {
        if let Ok(client) = net.client().await {
            return client;
        }
    }
}

/// Lets 8 tasks add names to a list. Each name is there once, or never, as its task was told.
async fn each_update_takes_effect_once(net: Net) -> Result {
    let known = Rc::new(RefCell::new(String::new()));
    let tasks = net.spawn_each(8, |task| {
        let (net, known) = (net.clone(), known.clone());
        async move {
            let client = connect(&net).await;
            let mut told = Vec::new();
            for round in 0..12 {
                let name = format!("{task}.{round} ");
                let (limit, start) = (brief(&net, 4_000), net.elapsed());
                let before = known.borrow().clone();
                let update = client
                    .update("list", |list: Option<String>| {
                        let list = list.unwrap_or_default();
                        assert!(list.starts_with(&before), "{list} is older than {before}");
                        Some(list + &name)
                    })
                    .timeout(limit)
                    .into_future();
                let ended = match net.random() % 6 {
                    0 => timeout(brief(&net, 2_000), update).await.ok(),
                    _ => Some(update.await),
                };
                let took = net.elapsed() - start;
                assert!(took <= limit + SETTLING, "{took:?} instead of {limit:?}");
                let is_there = match ended {
                    Some(Ok(updated)) => {
                        let list = updated.value.ok_or("it has a value")?;
                        assert!(list.ends_with(&name));
                        if list.len() > known.borrow().len() {
                            *known.borrow_mut() = list;
                        }
                        Some(true)
                    }
                    None | Some(Err(Error::Indefinite(_))) => None,
                    Some(Err(_)) => Some(false),
                };
                told.push((name, is_there));
                net.sleep(brief(&net, 1_000)).await;
            }
            Ok::<_, dunlin_sim::Error>(told)
        }
    });
    let told = tasks.join().await?.concat();
    net.healed().await;
    let client = net.client().await?;
    let list = client.get("list").text().await?.unwrap_or_default();
    for (name, is_there) in told {
        let count = list
            .split_inclusive(' ')
            .filter(|other| *other == name)
            .count();
        let expected = is_there.map_or(0..=1, |is_there| {
            usize::from(is_there)..=usize::from(is_there)
        });
        assert!(
            expected.contains(&count),
            "{name} is there {count} times, not {expected:?}"
        );
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn updates_take_effect_once() {
    let cluster = Cluster::new(5).seeds(0..2).faults(Faults::random());
    cluster.run(each_update_takes_effect_once);
}

/// Makes one call of a random kind, and notes what the client said about it.
async fn call(net: &Net, client: &Client, user: &Session<String>, value: String) -> Result {
    let key = format!("key {}", net.random() % 6);
    let limit = brief(net, 3_000);
    let settle = async |write: Write| match net.random() % 8 {
        0 => timeout(brief(net, 1_000), write.settle()).await.ok(),
        _ => Some(write.settle().await),
    };
    let start = net.elapsed();
    match net.random() % 6 {
        0 => {
            let pending = user.read(&key);
            if let Ok(text) = client
                .get(&key)
                .consistency(Level::Serial)
                .timeout(limit)
                .text()
                .await
            {
                pending.returned(text);
            }
        }
        kind @ 1..3 => {
            let (pending, write) = match kind {
                1 => (user.delete(&key), client.delete(&key)),
                _ => (user.write(&key, value.clone()), client.put(&key, &value)),
            };
            match settle(write.consistency(Level::Serial).timeout(limit)).await {
                Some(Settled::Applied(_)) => pending.done(),
                Some(Settled::NotApplied(_)) => pending.failed(),
                Some(Settled::Unknowable(_)) | None => pending.unknown(),
            }
        }
        kind => {
            let guess = match kind {
                3 => None,
                _ => client.get(&key).text().await.ok().flatten(),
            };
            let write = client.put(&key, &value).timeout(limit).return_current();
            let write = match &guess {
                Some(guess) => write.if_value(guess),
                None => write.if_absent(),
            };
            let seen = user.read(&key);
            let pending = user.compare_and_set(&key, guess, Some(value));
            match settle(write).await {
                Some(Settled::Applied(_)) => pending.done(),
                Some(Settled::NotApplied(Error::Precondition { found, .. })) => {
                    pending.refused();
                    let found = found.as_ref().map(|found| found.text()).transpose()?;
                    seen.returned(found.map(str::to_owned));
                }
                Some(Settled::NotApplied(_)) => pending.failed(),
                Some(Settled::Unknowable(_)) | None => pending.unknown(),
            }
        }
    }
    let took = net.elapsed() - start;
    assert!(
        took <= Duration::from_secs(5) + limit + SETTLING,
        "{took:?}"
    );
    Ok(())
}

#[test]
#[ignore = "long"]
fn settled_writes_are_as_they_were_told() {
    let cluster = Cluster::new(5).seeds(0..2).faults(Faults::random());
    cluster.run(async |net| {
        let history = History::new();
        let users = net.spawn_each(8, |task| {
            let (net, user) = (net.clone(), history.client(task));
            async move {
                let client = connect(&net).await;
                for round in 0..25 {
                    call(&net, &client, &user, format!("{task}.{round}")).await?;
                    net.sleep(brief(&net, 500)).await;
                }
                Ok::<_, dunlin_sim::Error>(())
            }
        });
        users.join().await?;
        net.healed().await;
        let (client, last) = (net.client().await?, history.client("last"));
        for key in (0..6).map(|key| format!("key {key}")) {
            let pending = last.read(&key);
            pending.returned(client.get(&key).consistency(Level::Serial).text().await?);
        }
        history.check(Linearizable)?;
        Ok(())
    });
}

/// Sends reads and writes to three nodes of which node 2 is gone, and counts those that take long.
async fn slow_requests(net: &Net, client: Client) -> Result<usize> {
    let tasks = net.spawn_each(20, |task| {
        let (net, client) = (net.clone(), client.clone());
        async move {
            let mut slow = 0;
            for round in 0..100 {
                let (key, start) = (format!("{task} {round}"), net.elapsed());
                match round % 5 {
                    0 => drop(client.put(&key, "1").consistency(Level::Quorum).await?),
                    1 => drop(client.get(&key).consistency(Level::Serial).text().await?),
                    2 => drop(client.scan().prefix(&key).next().await.transpose()?),
                    3 => drop(client.put(&key, vec![7; 3_000]).await?),
                    _ => drop(client.get(&key).text().await?),
                }
                // The chunks of a large value take some turns of the disks.
                let usual = Duration::from_millis(if round % 5 == 3 { 400 } else { 100 });
                slow += usize::from(net.elapsed() - start > usual);
                net.sleep(Duration::from_millis(50 + net.random() % 50))
                    .await;
            }
            Ok::<_, dunlin_sim::Error>(slow)
        }
    });
    Ok(tasks.join().await?.into_iter().sum())
}

#[test]
#[ignore = "long"]
fn few_requests_wait_for_a_node_that_is_gone() {
    for hangs in [false, true] {
        Cluster::new(3).seeds(0..2).run(async move |net| {
            let options = |options: &mut Options| options.chunk_len = 1 << 10;
            let old = net.client_with(options).await?;
            slow_requests(&net, old.clone()).await?;
            if hangs {
                net.pause(2)
            } else {
                net.crash(2)
            }
            // Until the other nodes know.
            net.sleep(Duration::from_secs(8)).await;
            for (name, client) in [("old", old), ("new", net.client_with(options).await?)] {
                let slow = slow_requests(&net, client).await?;
                assert!(
                    slow <= 8,
                    "{slow} of 2000 requests of the {name} client took long, hangs: {hangs}"
                );
            }
            Ok(())
        });
    }
}

#[test]
fn a_timeout_that_is_too_short_does_not_blame_the_network() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let client = net.client().await?;
        let mut scan = client.scan().timeout(Duration::ZERO);
        for error in [
            scan.next().await.and_then(|it| it.err()),
            client.get("k").timeout(Duration::ZERO).await.err(),
            client.put("k", "v").timeout(Duration::ZERO).await.err(),
        ] {
            assert_eq!(error.map(|it| it.status()), Some(Status::ReadTimeout));
        }
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn rare_requests_for_the_topology_get_past_lost_nodes() {
    let cluster = Cluster::new(6).regions(["eu-west-1", "us-east-1"]);
    cluster.seeds(0..2).run(async |net| {
        let options = |options: &mut Options| options.timeout = Duration::from_secs(2);
        let client = net.client_in_with("eu-west-1", options).await?;
        net.crash_region("eu-west-1");
        for _ in 0..5 {
            // Longer than any node is avoided.
            net.sleep(Duration::from_secs(10)).await;
            if client.refresh_topology().await.is_ok() {
                return Ok(());
            }
        }
        Err("the client asks only the lost nodes".into())
    });
}

#[test]
fn an_update_can_keep_the_expiry() {
    Cluster::new(1).seeds(0..1).run(async |net| {
        let (client, hour) = (net.client().await?, Duration::from_secs(3_600));
        let add = |old: Option<i64>| Some(old.unwrap_or(0) + 1);
        let expiry = async |key| client.get(key).await.map(|it| it.map(|it| it.expires_at));
        client.put("lasting", 1).await?;
        client.update("brief", add).keep_ttl().ttl(hour).await?;
        for key in ["lasting", "brief"] {
            let before = expiry(key).await?;
            assert_eq!(before.map(|it| it.is_some()), Some(key == "brief"));
            net.sleep(Duration::from_secs(5)).await;
            let updated = client.update(key, add).keep_ttl().ttl(hour).await?;
            assert_eq!((updated.value, expiry(key).await?), (Some(2), before));
        }
        client.update("brief", add).await?;
        assert_eq!(expiry("brief").await?, Some(dunlin_client::Millis::NONE));
        Ok(())
    });
}
