//! `get_many` and `write_many` on real nodes.

use std::time::Duration;

use dunlin_client::{Consistency, Level, Status};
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
