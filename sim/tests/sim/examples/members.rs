use dunlin_client::WatchEvent;
use dunlin_sim::Cluster;

#[test]
fn a_lock_and_a_watch_outlast_a_change_of_members() {
    let cluster = Cluster::new(3).regions(["eu-west-1", "eu-central-1"]);
    cluster.spares(1).seeds(0..1).run(async |net| {
        let writer = net.client_in("eu-west-1").await?;
        let reader = net.client_in("eu-central-1").await?;
        let mut watch = reader.watch_prefix("reports/").await?;
        let lock = writer.lock("reporter").await?;

        net.add_node().await?;
        net.remove_node(2).await?;
        assert_eq!(net.members(), [1, 3, 4]);

        assert!(!lock.is_lost());
        writer.put("reports/may", "done").await?;
        while !matches!(watch.next().await.ok_or("it ended")??, WatchEvent::Put(_)) {}
        Ok(())
    });
}
