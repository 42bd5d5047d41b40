//! How long transactions block others. All times are simulated.

use std::time::Duration;

use dunlin_client::{KeyspaceId, Level};
use dunlin_sim::{Cluster, Fault};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_dead_coordinator_blocks_its_keys_for_about_a_second() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let (reader, mut longest) = (net.client().await?, Duration::ZERO);
        for millis in (2..20).step_by(2) {
            let db = net.client().await?;
            db.prefer_contacted_node();
            let both = db.transact([db.increment("a", 1), db.increment("b", 1)]);
            _ = tokio::time::timeout(Duration::from_millis(millis), both).await;
            net.inject(Fault::crash(db.contacted_node().0 as usize).lasting(3 * SECOND));
            let (began, read) = (net.elapsed(), |key| {
                reader.get(key).consistency(Level::Quorum).number()
            });
            let (a, b) = tokio::join!(read("a"), read("b"));
            assert_eq!(a?, b?);
            longest = longest.max(net.elapsed() - began);
            net.sleep(8 * SECOND).await;
        }
        println!("the longest wait is {longest:?}");
        assert!((SECOND * 9 / 10..2 * SECOND).contains(&longest));
        Ok(())
    });
}

#[test]
fn a_hold_delays_only_transactions_and_expires_without_its_owner() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let db = net.client().await?;
        let both = || db.transact([db.increment("a", 1), db.increment("b", 1)]);
        let (began, held) = (net.elapsed(), [KeyspaceId::DEFAULT]);
        db.hold_transactions(db.draw_op_id(), &held).await?;
        let rival = db.draw_op_id();
        assert!(db.hold_transactions(rival, &held).await.is_err());
        db.hold_transactions(rival, &[]).await?;
        let refused = both().await.expect_err("it is held").error;
        assert!(
            !refused.is_indefinite() && refused.to_string().contains("backup"),
            "{refused}"
        );
        db.increment("a", 5).await?;
        db.transact([db.get("a"), db.get("b")]).await?;
        assert_eq!(both().timeout(40 * SECOND).await?[0].number, Some(6));
        assert_eq!((net.elapsed() - began).as_secs(), 30);
        Ok(())
    });
}
