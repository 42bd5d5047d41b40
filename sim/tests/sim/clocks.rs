//! A node has booted with its clock a day ahead.

use std::time::Duration;

use dunlin_client::{Client, Level, NodeId, WatchEvent};
use dunlin_sim::{Cluster, Fault, Net, Result};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);

async fn boot_first_node_ahead(net: &Net) {
    net.crash(1);
    net.inject(Fault::clock(1, 86_400_000).lasting(HOUR));
    net.sleep(SECOND).await;
    net.restart(1);
    net.sleep(5 * SECOND).await;
}

/// Returns a client that has heard only from that node.
async fn misled(net: &Net) -> Result<Client> {
    Ok(net.client_with(|it| it.contact_points.truncate(1)).await?)
}

#[test]
fn a_watch_does_not_expire_values_by_an_unconfirmed_clock() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        boot_first_node_ahead(&net).await;
        let (writer, reader) = (net.client().await?, misled(&net).await?);
        writer.put("key", 1).ttl(HOUR).await?;
        let mut watch = reader.watch("key").initial().await?;
        // This makes node 1 the node that was heard last.
        reader.status_of(NodeId(1), SECOND).await?;
        writer.put("key", 2).ttl(HOUR).await?;
        loop {
            match watch.next().await.ok_or("it has ended")?? {
                WatchEvent::Put(entry) if entry.value == "2" => return Ok(()),
                WatchEvent::Delete { .. } => return Err("the value is reported as expired".into()),
                _ => {}
            }
        }
    });
}

async fn request(kind: usize, db: &Client, key: String) -> Result {
    match kind {
        0 => drop(db.increment(key, 1).await?),
        1 => drop(db.put(key, 1).if_absent().await?),
        2 => drop(db.get(key).consistency(Level::Serial).await?),
        3 => drop(db.put(key, vec![7_u8; 600_000]).await?),
        4 => drop(db.transact([db.put(key + "a", 1), db.put("b", 1)]).await?),
        5 => drop(db.lock(key).try_acquire().await?.ok_or("it is held")?),
        6 => drop(db.scan().sorted().next().await.transpose()?),
        7 => drop(db.create_keyspace(&key, &[]).await?),
        8 => {
            let expiry = misled_expiry(db).await?;
            db.put(key.clone(), 1).expires_at(expiry).await?;
            let found = db.get(key).await?.ok_or("it has expired")?;
            assert_eq!(found.expires_at, expiry);
        }
        _ => {
            for written in db.write_many([db.put(key, 1), db.put("b", 1)]).await {
                written?;
            }
        }
    }
    Ok(())
}

/// Returns a time an hour ahead, and leaves node 1 as the node that was heard last.
async fn misled_expiry(db: &Client) -> Result<dunlin_client::Millis> {
    let expiry = db.confirm_time().await? + HOUR;
    db.status_of(NodeId(1), SECOND).await?;
    Ok(expiry)
}

#[test]
#[ignore = "long"]
fn every_kind_of_request_succeeds() {
    Cluster::new(3).steady().seeds(0..2).run(async |net| {
        boot_first_node_ahead(&net).await;
        let mut failed = Vec::new();
        for kind in 0..10 {
            // Node 1 is the first replica of some of these keys.
            for number in 0..6 {
                let db = misled(&net).await?;
                let ended = Box::pin(request(kind, &db, format!("k{kind}-{number}"))).await;
                failed.extend(ended.err().map(|it| format!("{kind}: {it}")));
            }
        }
        assert!(failed.is_empty(), "{failed:#?}");
        Ok(())
    });
}

#[test]
fn an_id_has_the_time_that_was_just_confirmed() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        boot_first_node_ahead(&net).await;
        let db = misled(&net).await?;
        assert!(misled_expiry(&db).await? > db.draw_op_id().wall());
        Ok(())
    });
}

#[test]
fn an_idle_client_confirms_the_time_that_the_cluster_has_adopted() {
    Cluster::new(1).steady().seeds(0..1).run(async |net| {
        let client = net.client().await?;
        let before = client.confirm_time().await?;
        boot_first_node_ahead(&net).await;
        net.sleep(10 * SECOND).await;
        assert!(client.confirm_time().await? > before + 23 * HOUR);
        Ok(())
    });
}

#[test]
fn all_follow_at_once_when_a_returning_node_moves_the_time_ahead() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        (1..=3).for_each(|node| net.crash(node));
        net.inject(Fault::clock(3, -4_500).lasting(HOUR));
        net.sleep(6 * SECOND).await;
        net.restart(1);
        net.restart(3);
        net.sleep(10 * SECOND).await;
        let client = net.client().await?;
        let (before, began) = (client.confirm_time().await?, net.elapsed());
        net.restart(2);
        let is_ready = |it: dunlin_client::ClusterStatus| it.health == dunlin_client::Health::Ready;
        let other = misled(&net).await?;
        while !other.status_of(NodeId(2), SECOND).await.is_ok_and(is_ready) {
            net.sleep(SECOND / 100).await;
        }
        client.refresh_time(SECOND).await;
        let expected = before + (net.elapsed() - began) + 4 * SECOND;
        assert!(client.confirm_time().await? > expected);
        Ok(())
    });
}
