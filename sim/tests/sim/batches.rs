//! Explicit and automatic batches on real nodes.

use std::time::Duration;

use dunlin_client::{Client, Consistency, Level, Started, Status, boxed, join_all};
use dunlin_protocol::Mark;
use dunlin_sim::{Cluster, Fault};

#[test]
fn results_keep_their_order_across_slices_and_exceptions() {
    Cluster::new(5).seeds(0..1).run(async |net| {
        let client = net.client().await?;
        client.increment("k7", 1).await?;
        let key = |n: usize| {
            if n == 200 {
                String::new()
            } else {
                format!("k{n}")
            }
        };
        let value = |n: usize| n.to_string().repeat(if n == 130 { 5_000 } else { 1 });
        let put = |n| {
            let write = client.put(key(n), value(n)).attribute("n", key(n));
            if n % 100 == 1 {
                write.if_absent()
            } else {
                write
            }
        };
        let written = client.write_many((0..600).map(put)).await;
        let mut gets = client
            .get_many((0..=600).map(key))
            .consistency(Consistency::Session);
        for (n, written) in written.into_iter().enumerate() {
            let found = gets.next().await.ok_or("a result is missing")?;
            if n == 200 {
                let statuses = [written.err(), found.err()].map(|it| Some(it?.status()));
                assert_eq!(statuses, [Some(Status::InvalidKey); 2]);
                continue;
            }
            let found = found?.ok_or("a value is missing")?;
            assert_eq!(
                (found.text()?, found.version),
                (&*value(n), written?.version)
            );
            assert_eq!(found.attributes.0[0].1, key(n));
        }
        assert_eq!(
            (gets.next().await, gets.next().await),
            (Some(Ok(None)), None)
        );
        let mut endless = 0..;
        client.get_many(&mut endless).next().await;
        assert!(endless.start <= 512, "memory stays bounded");
        Ok(())
    });
}

#[test]
fn a_write_in_doubt_keeps_its_id_and_its_expiry() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let client = net.client().await?;
        client.put("warm", "up").consistency(Level::All).await?;
        let began = client.cluster_time().ok_or("no time")?;
        let expiry = began + Duration::from_secs(60);
        net.inject(Fault::pause(2).lasting(Duration::from_secs(1)));
        net.sleep(Duration::from_millis(10)).await;
        let put = |key| {
            client
                .put(key, "v")
                .consistency(Level::All)
                .expires_at(expiry)
        };
        for written in client.write_many(["a", "b"].map(put)).await {
            assert!(written?.version.wall() < began + Duration::from_millis(200));
        }
        for found in client.get_many(["a", "b"]).await? {
            assert_eq!(found.map(|it| it.expires_at), Some(expiry));
        }
        assert!(Mark::take_met().any(|it| it == Mark::BatchWriteResumed));
        Ok(())
    });
}

/// Begins the requests at the same moment. Also returns whether they formed a batch.
async fn at_once<R>(requests: impl IntoIterator<Item = R>) -> (Vec<R::Output>, bool)
where
    R: IntoFuture<IntoFuture: Send>,
{
    Mark::take_met().for_each(drop);
    let requests = requests.into_iter().map(|it| boxed(it.into_future()));
    let results = join_all(requests.collect()).await;
    (results, Mark::take_met().any(|it| it == Mark::AutoBatch))
}

async fn batching(client: Client) -> Result<Client, dunlin_client::Error> {
    // This connects it to all nodes.
    for key in 0..12 {
        client.get(key).await?;
    }
    client.enable_auto_batching();
    Ok(client)
}

#[test]
fn only_gets_of_a_busy_client_are_batched_by_default() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let client = net.client().await?;
        let (_, is_batched) = at_once((0..64).map(|n| client.put(n, n.to_string()))).await;
        assert!(!is_batched);
        net.sleep(Duration::from_secs(1)).await;
        assert!(!at_once((0..31).map(|n| client.get(n))).await.1);
        let (found, is_batched) = at_once((0..64).map(|n| client.get(n))).await;
        assert!(is_batched);
        for (n, found) in found.into_iter().enumerate() {
            assert_eq!(found?.ok_or("a value is missing")?.text()?, n.to_string());
        }
        // Gets that are dropped no longer count as in flight.
        let dropped = at_once((0..64).map(|n| client.get(n)));
        assert!(tokio::time::timeout(Duration::ZERO, dropped).await.is_err());
        net.sleep(Duration::from_secs(1)).await;
        assert!(!at_once((0..31).map(|n| client.get(n))).await.1);
        client.disable_auto_batching();
        assert!(!at_once((0..64).map(|n| client.get(n))).await.1);
        Ok(())
    });
}

#[test]
fn gets_of_a_hot_key_make_no_other_get_wait_for_a_batch() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let client = batching(net.client().await?).await?;
        let mut readers = tokio::task::JoinSet::new();
        let mut means = Vec::new();
        for _ in 0..2 {
            let began = net.elapsed();
            for _ in 0..20 {
                client.get("other").await?;
            }
            means.push((net.elapsed() - began) / 20);
            for _ in 0..64 {
                let client = client.clone();
                readers.spawn_local(async move { while client.get("hot").await.is_ok() {} });
            }
        }
        assert!(means[1] < means[0] + Duration::from_millis(1), "{means:?}");
        Ok(())
    });
}

#[test]
fn concurrent_requests_share_a_batch_and_keep_their_results() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let client = batching(net.client().await?).await?;
        client.increment(7, 1).await?;
        let value = |n: usize| n.to_string().repeat(if n == 13 { 5_000 } else { 1 });
        let ttl = |n: usize| Duration::from_secs(100 + n as u64);
        let put = |n| client.put(n, value(n)).ttl(ttl(n)).consistency(Level::All);
        let (written, is_batched) = at_once((0..200).map(put)).await;
        assert!(is_batched);
        let (mut found, is_batched) = at_once((0..=200).map(|n| client.get(n))).await;
        assert!(is_batched);
        assert_eq!(found.pop(), Some(Ok(None)));
        for (n, (written, found)) in written.into_iter().zip(found).enumerate() {
            let (written, found) = (written?, found?.ok_or("a value is missing")?);
            assert_eq!(
                (found.text()?, found.version),
                (&*value(n), written.version)
            );
            assert_eq!(found.expires_at, written.op_id.wall() + ttl(n));
        }
        let (found, is_batched) = at_once([1, 1].map(|n| client.get(n))).await;
        assert!(is_batched && matches!(found[0], Ok(Some(_))) && found[0] == found[1]);
        let (_, is_batched) = at_once([1, 1].map(|n| client.put(n, "v"))).await;
        assert!(!is_batched, "a hot key");
        assert!(
            !at_once([1, 2].map(|n| client.delete(n).if_absent()))
                .await
                .1
        );
        Ok(())
    });
}

#[test]
fn batching_pauses_while_it_does_not_pay() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let client = batching(net.client().await?).await?;
        at_once([1, 2].map(|n| client.put(n, vec![0_u8; 10_000]))).await;
        let is_batched = async || at_once([1, 2].map(|n| client.get(n))).await.1;
        assert_eq!([is_batched().await, is_batched().await], [true, false]);

        net.sleep(Duration::from_secs(1)).await;
        net.inject(Fault::pause(2).lasting(Duration::from_millis(800)));
        net.sleep(Duration::from_millis(10)).await;
        let began = client.cluster_time().ok_or("no time")?;
        let puts = at_once([1, 2].map(|n| client.put(n, "v").consistency(Level::All))).await;
        assert_eq!([puts.1, is_batched().await], [true, false]);
        for written in puts.0 {
            let age = written?.version.wall().since(began);
            assert!(age < Duration::from_millis(200), "it has kept its id");
        }
        Ok(())
    });
}

/// The items of an HTTP batch share one deadline.
#[test]
fn a_stuck_write_leaves_the_others_their_time() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let client = batching(net.client().await?).await?;
        net.inject(Fault::pause(2).lasting(Duration::from_secs(10)));
        net.sleep(Duration::from_millis(10)).await;
        let mut writes = Vec::from([1, 2].map(|n| client.put(n, "v").consistency(Level::All)));
        writes.push(client.increment(3, 1));
        let starting = tokio::time::timeout(Duration::from_secs(1), Client::start_batch(writes));
        let started = starting.await?;
        assert!(matches!(
            started[..],
            [Started::Resumed(_), _, Started::Settled(_)]
        ));
        Ok(())
    });
}
