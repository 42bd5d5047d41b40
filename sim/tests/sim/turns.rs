//! Clients that compete for one key by compare-and-set. All times are simulated.

use std::time::Duration;

use dunlin_client::{Client, Error, Stamp};
use dunlin_sim::{Cluster, Net, Result};

const REGIONS: [&str; 3] = ["eu-west-1", "us-west-1", "ap-southeast-1"];
const KEY: &str = "hot";

/// Lets the clients retry for this long with the version that each answer brings. Returns how often
/// each has won, and the number of failures.
async fn compete(net: &Net, clients: &[Client], time: Duration) -> Result<(Vec<usize>, usize)> {
    let first: Stamp = clients[0].put(KEY, "first").if_absent().await?.version;
    let end = net.elapsed() + time;
    let contend = |number: usize| {
        let (net, client) = (net.clone(), clients[number].clone());
        async move {
            let (mut version, mut won, mut lost) = (first, 0, 0);
            while net.elapsed() < end {
                match client.put(KEY, "next").if_version(version).await {
                    Ok(written) => (version, won) = (written.version, won + 1),
                    Err(Error::Precondition { current, .. }) => {
                        (version, lost) = (current, lost + 1)
                    }
                    Err(error) => return Err(error),
                }
            }
            Ok((won, lost))
        }
    };
    let counts: Vec<(usize, usize)> = net.spawn_each(clients.len(), contend).join().await?;
    let lost = counts.iter().map(|(_, lost)| lost).sum();
    Ok((counts.iter().map(|(won, _)| *won).collect(), lost))
}

/// Checks that each client has won at least this part of an equal share.
#[track_caller]
fn check_shares(wins: &[usize], percent: usize) {
    let least = wins.iter().sum::<usize>() * percent / 100 / wins.len();
    assert!(
        least > 3 && wins.iter().all(|won| *won >= least),
        "{wins:?}"
    );
}

#[test]
fn sixteen_clients_take_turns_on_one_key() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let clients = vec![net.client().await?; 16];
        let (wins, lost) = compete(&net, &clients, Duration::from_millis(500)).await?;
        println!("{wins:?}, {lost} failures");
        check_shares(&wins, 85);
        assert!(lost < 2 * wins.iter().sum::<usize>(), "{lost} for {wins:?}");
        Ok(())
    });
}

#[test]
fn far_regions_get_their_turns() {
    let cluster = Cluster::new(3).regions(REGIONS).steady().seeds(0..1);
    cluster.run(async |net| {
        let mut clients = Vec::new();
        for region in REGIONS {
            clients.push(net.client_in(region).await?);
        }
        let (wins, lost) = compete(&net, &clients, Duration::from_secs(15)).await?;
        println!("{wins:?}, {lost} failures");
        check_shares(&wins, 75);
        Ok(())
    });
}

#[test]
fn updates_of_one_key_take_turns() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let client = net.client().await?;
        let end = net.elapsed() + Duration::from_millis(500);
        let count = |_| {
            let (net, client) = (net.clone(), client.clone());
            async move {
                let mut won = 0;
                while net.elapsed() < end {
                    let add = |sum: Option<i64>| Some(sum.unwrap_or(0) + 1);
                    client.update(KEY, add).await?;
                    won += 1;
                }
                Ok::<usize, Error>(won)
            }
        };
        let wins = net.spawn_each(8, count).join().await?;
        println!("{wins:?}");
        check_shares(&wins, 75);
        Ok(())
    });
}
