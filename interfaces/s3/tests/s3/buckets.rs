//! The deletion of buckets.

use std::time::Duration;

use dunlin_s3::Code;
use dunlin_s3::store::Bucket;
use dunlin_sim::Cluster;
use tokio::time::timeout;

#[test]
#[ignore = "long"]
fn a_deletion_destroys_no_acknowledged_write_even_if_it_is_cancelled() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let (admin, writer) = (net.client().await?, net.client().await?);
        let (mut kept, mut dropped) = (Vec::new(), 0);
        for turn in 0..60 {
            let name = format!("bucket-{turn}");
            admin.create_keyspace(&name, &[]).await?;
            let (bucket, writer) = (
                Bucket::new(&admin.in_keyspace(&name), None),
                writer.in_keyspace(&name),
            );
            writer.get("k").await?;
            let limit = Duration::from_millis(if turn % 2 == 0 { 60_000 } else { 3 * turn });
            let write = async {
                net.sleep(Duration::from_millis(turn * 3 / 2)).await;
                writer.put("k", "v").await
            };
            let (deleted, written) = tokio::join!(timeout(limit, bucket.delete_if_empty()), write);
            match deleted {
                Ok(Ok(())) => dropped += 1,
                Ok(Err(error)) => assert_eq!(error.code, Code::BucketNotEmpty),
                Err(_) => {}
            }
            kept.extend(written.ok().map(|_| name));
        }
        net.sleep(Duration::from_secs(31)).await;
        Bucket::resume_deletions(&writer).await;
        let topology = admin.refresh_topology().await?;
        assert!(
            topology
                .keyspaces
                .iter()
                .all(|it| !it.name.starts_with("deleting"))
        );
        assert!(dropped > 5 && kept.len() > 5, "{dropped} {kept:?}");
        for name in kept {
            assert!(admin.in_keyspace(&name).get("k").await?.is_some(), "{name}");
        }
        Ok(())
    });
}
