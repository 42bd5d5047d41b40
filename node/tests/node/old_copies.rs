//! Old copies of a data directory lack what the node acknowledged since. Peers that have seen a
//! later life of the node refuse them.

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use dunlin_node::ServeError;
use dunlin_protocol::{Level, NodeId, Status};
use dunlin_storage::MemoryDisk;

use crate::server::{Cluster, ask, put, value};
use crate::transport::run;

fn copy(disk: &MemoryDisk) -> Arc<MemoryDisk> {
    let copy = MemoryDisk::new();
    for name in disk.names() {
        copy.insert(&name, &disk.contents(&name).expect("there"));
    }
    Arc::new(copy)
}

#[test]
#[ignore = "long"]
fn a_copy_of_an_earlier_life_is_refused_for_good() {
    run(async {
        let mut cluster = Cluster::new(3);
        let mut nodes = vec![
            cluster.start(0).await,
            cluster.start(1).await,
            cluster.start(2).await,
        ];
        let mut asker = cluster.asker(0).await;
        while ask(&mut asker, &put("a", "1", Level::All)).await.status != Status::Ok {}
        nodes.pop().expect("the third").stop().await;
        let old = copy(&cluster.disks[2]);
        // The next life is short. What it acknowledges is in no copy of an earlier time.
        let third = cluster.start(2).await;
        while ask(&mut asker, &put("a", "2", Level::All)).await.status != Status::Ok {}
        third.stop().await;
        // The peers that saw this life restart, and must not forget it.
        for (i, node) in nodes.into_iter().enumerate() {
            node.stop().await;
            cluster.start(i).await.stop().await;
        }
        let nodes = [cluster.start(0).await, cluster.start(1).await];

        let config = cluster.config(2);
        let newest = std::mem::replace(&mut cluster.disks[2], old);
        cluster.bind_anywhere(2);
        let ended = cluster.start_bound(2, &config).ended().await;
        let Err(ServeError::Disowned {
            node: NodeId(3),
            why,
        }) = &ended
        else {
            panic!("{ended:?}")
        };
        assert!(
            why.contains("refuses it") && why.contains("start 2"),
            "{why}"
        );
        // It is refused every time.
        cluster.bind_anywhere(2);
        assert!(matches!(
            cluster.open(2, &config).err(),
            Some(ServeError::Disowned { .. })
        ));

        cluster.disks[2] = newest;
        cluster.bind_anywhere(2);
        let third = cluster.start_bound(2, &config);
        let mut asker = cluster.asker(0).await;
        assert_eq!(
            value(&mut asker, "a", Level::All).await.as_deref(),
            Some("2"),
            "the right directory is welcome"
        );
        for node in nodes.into_iter().chain([third]) {
            node.stop().await;
        }
    });
}

#[test]
fn a_copy_does_not_run_beside_the_node() {
    run(async {
        let mut cluster = Cluster::new(3);
        let nodes = [
            cluster.start(0).await,
            cluster.start(1).await,
            cluster.start(2).await,
        ];
        let mut asker = cluster.asker(0).await;
        while ask(&mut asker, &put("a", "1", Level::All)).await.status != Status::Ok {}
        let config = cluster.config(2);
        let copied = copy(&cluster.disks[2]);
        let original = std::mem::replace(&mut cluster.disks[2], copied);
        cluster.bind_anywhere(2);
        let ended = cluster.start_bound(2, &config).ended().await;
        let Err(ServeError::AlreadyRunning {
            node: NodeId(3),
            why,
        }) = &ended
        else {
            panic!("{ended:?}")
        };
        assert!(why.contains("start 1 of it answers"), "{why}");
        assert_eq!(
            ask(&mut asker, &put("a", "2", Level::All)).await.status,
            Status::Ok,
            "nobody else left"
        );
        for node in nodes {
            node.stop().await;
        }
        drop(original);
    });
}

/// Nodes 2 and 3 do not reach each other for a while. A copy of node 3's directory is started by
/// mistake. Node 1 refuses it, and it stops. Then the network heals.
#[test]
#[ignore = "long"]
fn a_copy_that_was_refused_does_not_end_the_running_node() {
    run(async {
        let mut cluster = Cluster::new(3);
        let (first, second, third) = (
            cluster.start(0).await,
            cluster.start(1).await,
            cluster.start(2).await,
        );
        let mut asker = cluster.asker(0).await;
        while ask(&mut asker, &put("a", "1", Level::All)).await.status != Status::Ok {}

        second.stop().await;
        let home = cluster.addresses.clone();
        let nowhere = UdpSocket::bind(("127.0.0.1", 0)).expect("bound");
        let away = UdpSocket::bind(("127.0.0.1", 0))
            .expect("bound")
            .local_addr();
        cluster.addresses[1] = away.expect("bound");
        cluster.addresses[2] = nowhere.local_addr().expect("bound");
        let second = cluster.start(1).await;
        let mut other = cluster.asker(1).await;
        while ask(&mut other, &put("a", "2", Level::Quorum)).await.status != Status::Ok {}

        let copy = MemoryDisk::new();
        for name in cluster.disks[2].names() {
            copy.insert(&name, &cluster.disks[2].contents(&name).expect("there"));
        }
        let original = std::mem::replace(&mut cluster.disks[2], Arc::new(copy));
        let config = cluster.config(2);
        cluster.bind_anywhere(2);
        let ended = cluster.start_bound(2, &config).ended().await;
        assert!(
            matches!(ended, Err(ServeError::AlreadyRunning { .. })),
            "{ended:?}"
        );

        second.stop().await;
        cluster.addresses = home;
        let second = cluster.start(1).await;
        let ended = tokio::time::timeout(Duration::from_secs(8), third.ended()).await;
        assert!(
            ended.is_err(),
            "the only good copy of node 3 has ended: {ended:?}"
        );
        first.stop().await;
        second.stop().await;
        drop(original);
    });
}
