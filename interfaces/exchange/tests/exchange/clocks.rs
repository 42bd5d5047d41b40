//! Imports beside a node whose clock is wrong.

use std::time::Duration;

use dunlin_client::Key;
use dunlin_exchange::{Expiry, ImportOptions, Item, Row, import};
use dunlin_sim::{Cluster, Fault};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);

#[test]
fn rows_do_not_expire_by_an_unconfirmed_clock() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let reader = net.client().await?;
        let now = reader.cluster_time().ok_or("no time")?;
        net.crash(1);
        net.inject(Fault::clock(1, 86_400_000).lasting(HOUR));
        net.sleep(SECOND).await;
        net.restart(1);
        net.sleep(5 * SECOND).await;
        let client = net.client_with(|it| it.contact_points.truncate(1)).await?;
        let mut rows = Vec::new();
        for (key, expiry) in [("live", now + 12 * HOUR), ("expired", now)] {
            let mut row = Row::new(Key::new(key)?, "1");
            row.expiry = Expiry::At(expiry);
            rows.push(Ok(Item::Row(1, row)));
        }
        let imported = import(&client, &ImportOptions::default(), rows.into_iter(), drop).await?;
        assert_eq!((imported.rows, imported.expired), (1, 1));
        assert!(reader.get("live").await?.is_some());
        Ok(())
    });
}
