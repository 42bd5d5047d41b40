//! An application that uses the names of this release which later ones have deprecated.

use bytes::BytesMut;
use dunlin_client::{CaError, Condition, KeyspaceId, Level, Route, Status};
use dunlin_sim::{Cluster, Faults};

const _: fn(CaError) -> String = |error| error.to_string();

#[test]
fn an_application_works() {
    let cluster = Cluster::new(3).seeds(0..1).faults(Faults::none());
    cluster.run(async |net| {
        let client = net.client().await?;
        let written = client.cas("lock", Condition::Absent, "mine").await?;
        let second = client.cas("lock", Condition::Absent, BytesMut::from("yours"));
        let refused = second.await.expect_err("it is taken");
        assert_eq!(refused.status(), Status::PreconditionFailed);
        let query = client.outcome("lock", written.op_id).after(7);
        assert_eq!(query.await?, Some(written.version));
        for (level, name) in [
            (Level::ONE, "one"),
            (Level::TWO, "two"),
            (Level::THREE, "three"),
        ] {
            assert_eq!(name.parse(), Ok(level));
        }
        let status = client.status().await?;
        assert!(status.ready && status.segment_bytes > 0);
        let topology = client.topology();
        let partition = topology
            .partitioning
            .partition(KeyspaceId::DEFAULT, b"lock");
        let route = Route::to_partition(&topology, KeyspaceId::DEFAULT, partition, 0);
        assert_eq!((route.epoch, route.nodes.len()), (topology.epoch, 3));
        Ok(())
    });
}
