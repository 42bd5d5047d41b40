//! A node reports its own health. A node that refuses writes is not ready, and names the cause.

use dunlin_protocol::message::{ClientRequest, Health, ReplyBody};
use dunlin_protocol::{Level, Status};

use crate::server::{Cluster, ask, put};
use crate::transport::{Asker, run};

async fn health(asker: &mut Asker) -> (Health, String) {
    let ReplyBody::Status {
        health,
        reason,
        disk_bytes,
        ..
    } = asker.ask(1, &ClientRequest::Status).await
    else {
        panic!("a status")
    };
    assert!(
        disk_bytes > 0 && (health == Health::Ready) == reason.is_empty(),
        "{health:?} {reason}"
    );
    (health, reason)
}

#[test]
fn a_full_disk_shows_until_there_is_space() {
    run(async {
        let mut cluster = Cluster::new(1);
        let node = cluster.start(0).await;
        let mut asker = cluster.asker(0).await;
        assert_eq!(
            ask(&mut asker, &put("a", "1", Level::Quorum)).await.status,
            Status::Ok
        );
        assert_eq!(health(&mut asker).await.0, Health::Ready);
        cluster.disks[0].set_capacity(Some(cluster.disks[0].used()));
        let value = "v".repeat(10_000);
        let mut keys = (0..).map(|i: u32| i.to_string());
        // After a first refusal upkeep may still free some space.
        let reason = loop {
            let key = keys.next().expect("endless");
            let told = ask(&mut asker, &put(&key, &value, Level::Quorum)).await;
            if told.status != Status::DiskFull {
                continue;
            }
            match health(&mut asker).await {
                (Health::Ready, _) => {}
                (Health::Full, reason) => break reason,
                other => panic!("{other:?}"),
            }
        };
        assert!(reason.contains("until there is free space"), "{reason}");
        cluster.disks[0].set_capacity(None);
        while ask(&mut asker, &put("b", "1", Level::Quorum)).await.status != Status::Ok {}
        assert_eq!(health(&mut asker).await.0, Health::Ready);
        node.stop().await;
    });
}

#[test]
#[ignore = "long"]
fn the_first_cause_of_a_failed_storage_stays_visible() {
    run(async {
        let mut cluster = Cluster::new(1);
        let node = cluster.start(0).await;
        let mut asker = cluster.asker(0).await;
        assert_eq!(
            ask(&mut asker, &put("a", "1", Level::Quorum)).await.status,
            Status::Ok
        );
        cluster.disks[0].fail_sync(1);
        // The clock's file may fail first, which the log survives.
        while ask(&mut asker, &put("a", "2", Level::Quorum)).await.status == Status::Ok {
            cluster.disks[0].fail_sync(1);
        }
        for _ in 0..3 {
            assert_ne!(
                ask(&mut asker, &put("a", "3", Level::Quorum)).await.status,
                Status::Ok
            );
            let (is, reason) = health(&mut asker).await;
            assert!(
                is == Health::Failed && reason.contains("failed: cannot write segments/"),
                "{is:?} {reason}"
            );
        }
        node.stop().await;
    });
}
