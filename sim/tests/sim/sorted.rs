//! Scans in rounds, and counts: under faults, in regions, and what they cost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_client::Consistency::{EachQuorum, LocalOne, LocalQuorum};
use dunlin_client::{Client, Error, KeyspaceSettings, Level, RegionSettings, Scan, Serial};
use dunlin_sim::trial::packets_sent;
use dunlin_sim::{Cluster, Faults, Net, Result};

const PAUSE: Duration = Duration::from_millis(100);

/// Returns all keys of a scan with their values. After an error, it resumes at the cursor.
async fn list(net: &Net, scan: Scan) -> Vec<(String, String)> {
    let (mut pages, mut all) = (scan.pages(), Vec::new());
    loop {
        match pages.next().await {
            Ok(Some(entries)) => all.extend(entries.iter().map(|entry| {
                let value = entry.text().expect("it is text");
                (entry.key.to_string(), value.to_owned())
            })),
            Ok(None) => return all,
            Err(_) => net.sleep(PAUSE).await,
        }
    }
}

async fn fill(client: &Client, count: usize, level: Level) -> Result<Vec<(String, String)>, Error> {
    let all = Vec::from_iter((0..count).map(|n| (format!("{n:03}"), n.to_string())));
    for (key, value) in &all {
        client
            .put(key.as_str(), value.as_str())
            .consistency(level)
            .await?;
    }
    Ok(all)
}

#[test]
#[ignore = "long"]
fn sorted_scans_and_counts_see_every_acknowledged_write_under_faults() {
    let cluster = Cluster::new(5).seeds(0..2).faults(Faults::random());
    cluster.run(async |net| {
        let client = loop {
            match net.client().await {
                Ok(client) => break client,
                Err(_) => net.sleep(PAUSE).await,
            }
        };
        let (mut model, mut doubtful) = (BTreeMap::new(), BTreeSet::new());
        for round in 0..12 {
            for _ in 0..8 {
                let (number, value) = (net.random() % 60, round.to_string());
                let (key, deletes) = (number.to_string(), net.random() % 3 == 0);
                let write = || {
                    if deletes {
                        client.delete(key.as_str())
                    } else {
                        client.put(key.as_str(), value.as_str())
                    }
                };
                let level = [Level::Quorum, Level::Serial][number as usize % 2];
                while let Err(error) = write().consistency(level).await {
                    // Such an attempt may take effect at any later time.
                    doubtful.extend(error.is_indefinite().then(|| key.clone()));
                    net.sleep(PAUSE).await;
                }
                if deletes {
                    model.remove(&key)
                } else {
                    model.insert(key, value)
                };
            }
            let scan = || client.scan().consistency(Level::Quorum).page_size(7);
            let mut count = scan().count_keys();
            while !count.advance().await.unwrap_or(false) {
                net.sleep(PAUSE).await;
            }
            model.retain(|key, _| !doubtful.contains(key));
            let possible = model.len()..=model.len() + doubtful.len();
            assert!(possible.contains(&(count.keys() as usize)), "{count:?}");
            let mut expected = Vec::from_iter(model.clone());
            for scan in [scan().sorted(), scan().reverse()] {
                let mut found = list(&net, scan).await;
                found.retain(|(key, _)| !doubtful.contains(key));
                assert_eq!(found, expected);
                expected.reverse();
            }
            let mut found = list(&net, scan()).await;
            found.retain(|(key, _)| !doubtful.contains(key));
            found.sort();
            assert_eq!(found, expected);
            net.sleep(PAUSE * 5).await;
        }
        assert!(model.len() > 10, "too many keys are in doubt: {doubtful:?}");
        Ok(())
    });
}

#[test]
fn sorted_page_costs_a_message_for_each_node() {
    const NODES: u64 = 7;
    let cluster = Cluster::new(NODES as usize).steady().seeds(0..1);
    cluster.run(async |net| {
        let client = net.client().await?;
        let all = fill(&client, 12, Level::All).await?;
        let scan = || client.scan().consistency(Level::Quorum);
        // Packets also carry gossip and acknowledgements, so the quietest of some tries counts.
        let mut least = [u64::MAX; 3];
        for turn in 0..15 {
            net.sleep(PAUSE).await;
            let before = packets_sent(&net);
            match turn % 3 {
                0 => assert_eq!(list(&net, scan().sorted()).await, all),
                1 => assert_eq!(scan().count_keys().await?, 12),
                _ => assert_eq!(list(&net, scan()).await.len(), 12),
            }
            least[turn % 3] = least[turn % 3].min(packets_sent(&net) - before);
        }
        let [sorted, counted, unsorted] = least;
        // A request and a reply for each node, and an acknowledgement.
        assert!(sorted.max(counted) <= 3 * NODES, "{least:?}");
        // It reads one of the 64 partitions first.
        assert!(unsorted <= 3 * (NODES + 2), "{least:?}");
        Ok(())
    });
}

#[test]
fn sorted_scan_at_a_local_level_stays_in_its_region() {
    let [eu, us] = ["eu-west-1", "us-west-1"];
    let cluster = Cluster::new(6).regions([eu, us]).steady().seeds(0..1);
    cluster.run(async |net| {
        let client = net.client_in(eu).await?;
        let regions = RegionSettings::default().serial(Serial::Off);
        let regions = regions.replicas_in(eu, 2).replicas_in(us, 2);
        client
            .create_keyspace_with("near", &KeyspaceSettings::default().regions(regions))
            .await?;
        let client = client.in_keyspace("near");
        let all = fill(&client, 20, Level::All).await?;
        for (level, is_local) in [(LocalOne, true), (LocalQuorum, true), (EachQuorum, false)] {
            let (began, scan) = (net.elapsed(), || client.scan().consistency(level));
            assert_eq!(list(&net, scan().sorted()).await, all);
            assert_eq!(scan().count_keys().await?, 20);
            let took = net.elapsed() - began;
            assert_eq!(took < PAUSE / 2, is_local, "{level:?} took {took:?}");
        }
        Ok(())
    });
}

#[test]
fn unsorted_pages_are_the_same_with_and_without_rounds() {
    for nodes in [3, 7] {
        let cluster = Cluster::new(nodes).version(4).steady().seeds(0..1);
        cluster.run(async |net| {
            let client = net.client().await?;
            let key = |n: usize| format!("{n:03}");
            // Some values fill a node's share by their bytes.
            let value = |n: usize| "v".repeat(if n % 50 == 1 { 60_000 } else { n });
            let puts = (0..600).map(|n| client.put(key(n), value(n)));
            assert!(client.write_many(puts).await.iter().all(Result::is_ok));
            // One replica misses the deletes.
            net.crash(2);
            let deletes = (100..400).filter(|n| n % 20 > 0);
            let deletes = deletes.map(|n| client.delete(key(n)));
            assert!(client.write_many(deletes).await.iter().all(Result::is_ok));
            net.restart(2);
            let lists = async || {
                let mut lists = Vec::new();
                for prefix in ["", "0", "2", "59", "none"] {
                    for size in [1, 7, 40, 1000] {
                        let scan = client.scan().prefix(prefix).page_size(size);
                        lists.push(list(&net, scan.consistency(Level::Quorum)).await);
                    }
                }
                lists
            };
            let in_runs = lists().await;
            let lengths = Vec::from_iter(in_runs.iter().step_by(4).map(Vec::len));
            assert_eq!(lengths, [315, 100, 5, 10, 0]);
            net.upgrade().await;
            assert!(lists().await == in_runs);
            Ok(())
        });
    }
}

#[test]
fn unsorted_scan_reaches_the_first_partition_that_has_no_quorum() {
    let cluster = Cluster::new(7).steady().seeds(0..1);
    cluster.run(async |net| {
        let client = net.client().await?;
        fill(&client, 200, Level::All).await?;
        let scan = || client.scan().consistency(Level::Quorum);
        let all = list(&net, scan()).await;
        net.crash(6);
        net.crash(7);
        net.sleep(Duration::from_secs(20)).await;
        let mut readable = 0;
        while client.get(all[readable].0.as_str()).await.is_ok() {
            readable += 1;
        }
        let (mut pages, mut found) = (scan().page_size(1).pages(), 0);
        while let Ok(entries) = pages.next().await {
            found += entries.expect("it cannot end").len();
        }
        assert!(found > 0);
        assert_eq!(found, readable);
        Ok(())
    });
}
