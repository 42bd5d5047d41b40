//! Maps and sets. All times are simulated.

use std::time::Duration;

use dunlin_client::{
    Client, Error, KeyspaceSettings, RegionSettings, Scan, Serial, Setting, WatchEvent,
};
use dunlin_sim::{Cluster, Fault, Result};

const REGIONS: [&str; 2] = ["eu-west-1", "us-west-1"];
const SECOND: Duration = Duration::from_secs(1);

async fn shop(client: &Client, settings: KeyspaceSettings) -> Result<Client, Error> {
    client
        .create_keyspace_with("shop", &settings.merging())
        .await?;
    Ok(client.in_keyspace("shop"))
}

async fn fields(mut scan: Scan) -> Result<String, Error> {
    let mut all = Vec::new();
    while let Some(entry) = scan.next().await {
        all.push(entry?.key.to_string());
    }
    Ok(all.join(" "))
}

#[track_caller]
fn assert_refused<T>(result: Result<T, Error>, said: &str) {
    let error = result.err().expect("it is refused");
    assert!(
        error.to_string().contains(said) && !error.is_indefinite(),
        "{error}"
    );
}

#[test]
fn isolated_regions_update_locally_and_merge() {
    Cluster::new(6)
        .regions(REGIONS)
        .steady()
        .seeds(0..1)
        .run(async |net| {
            let regions = RegionSettings::default()
                .replicas_in(REGIONS[0], 3)
                .replicas_in(REGIONS[1], 3);
            let eu = shop(
                &net.client_in(REGIONS[0]).await?,
                KeyspaceSettings::default().regions(regions),
            )
            .await?;
            let us = net.client_in(REGIONS[1]).await?.in_keyspace("shop");
            for item in ["ink", "pen"] {
                eu.map("cart").put(item, 1).await?;
                us.set("cart").add(item).await?;
            }
            net.sleep(SECOND).await;
            net.inject(Fault::cut_off(REGIONS[0]).lasting(10 * SECOND));
            net.sleep(SECOND / 100).await;
            // No node has noticed yet, and nothing waits for the other region.
            let began = net.elapsed();
            us.set("cart").add("new").await?;
            us.map("cart").put("hat", 2).await?;
            us.map("cart").remove("pen").await?;
            eu.map("cart").put("cup", 3).await?;
            eu.map("cart").put("coupon", 1).ttl(5 * SECOND).await?;
            assert_eq!(eu.set("cart").delete().await?, 2);
            assert_eq!(fields(eu.map("cart").items()).await?, "coupon cup ink pen");
            assert!(
                net.elapsed() - began < SECOND / 10,
                "{:?}",
                net.elapsed() - began
            );
            net.sleep(25 * SECOND).await;
            for side in [eu, us] {
                assert_eq!(fields(side.map("cart").items()).await?, "cup hat ink");
                assert_eq!(fields(side.set("cart").items()).await?, "new");
                assert!(
                    side.set("cart").contains("new").await?
                        && !side.set("cart").contains("ink").await?
                );
            }
            Ok(())
        });
}

#[test]
fn pages_bounds_and_watches_stay_within_their_collection() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let db = shop(&net.client().await?, KeyspaceSettings::default()).await?;
        let (map, other) = (db.map("a"), db.map("a/map"));
        let mut watch = map.watch().await?;
        other.put("x", 0).await?;
        map.put("map/x", 7).await?;
        assert!(matches!(watch.next().await, Some(Ok(WatchEvent::Put(it))) if it.key.as_bytes() == b"map/x" && it.value == "7"));
        for written in db.write_many((1000..2500).map(|it| map.put(it.to_string(), it))).await {
            written?;
        }
        assert_eq!(map.items().end("").count_keys().await?, 1501);
        assert_eq!(fields(map.items().start("1998").end("2001").reverse()).await?, "2000 1999 1998");
        let mut pages = map.items().prefix("123").page_size(8).pages();
        pages.next().await?;
        assert_eq!(fields(map.items().prefix("123").resume(pages.cursor().cloned())).await?, "1238 1239");
        assert_refused(fields(other.items().resume(pages.cursor().cloned())).await, "another map");
        assert_eq!(map.delete().await?, 1501);
        assert_eq!(fields(db.scan()).await?, "a%2Fmap/map/x");
        Ok(())
    });
}

#[test]
fn what_cannot_merge_is_refused_with_the_reason() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let (plain, none) = (net.client().await?, KeyspaceSettings::default);
        assert_refused(plain.map("a").put("b", 1).await, "--merging");
        assert_refused(fields(plain.set("a").items()).await, "--merging");
        assert_refused(
            plain
                .alter_keyspace_with("default", &none().merging())
                .await,
            "is created",
        );
        assert_refused(
            shop(
                &plain,
                none().regions(RegionSettings::default().serial(Serial::Global)),
            )
            .await,
            "implies",
        );
        let db = shop(&plain, none()).await?;
        shop(&plain, none()).await?;
        assert_refused(db.put("key", 1).await, "only maps and sets");
        assert_refused(db.get("key").await, "only maps and sets");
        assert_refused(db.map("").delete().await.map_err(|it| it.error), "empty");
        assert_refused(db.set("a").add("").await, "empty");
        assert_refused(db.map("a").put("b", 1).if_absent().await, "--merging");
        assert_refused(db.map("a").put("b", vec![0; 300 << 10]).await, "256 KiB");
        let batch = db
            .write_many(["a/map/b", "a/set/b", "a"].map(|key| db.put(key, 1)))
            .await;
        assert_eq!(
            Vec::from_iter(batch.iter().map(Result::is_ok)),
            [true, false, false]
        );
        db.alter_keyspace("shop", &[Setting::MaxKeys(1)]).await?;
        db.rename_keyspace("shop", "old").await?;
        db.create_keyspace("shop", &[]).await?;
        assert_refused(db.set("a").add("c").await, "--merging");
        net.sleep(3 * SECOND).await;
        let old = db.in_keyspace("old").map("a");
        assert_refused(old.put("c", 1).await, "quota");
        old.put("b", 2).await?;
        assert_eq!(old.delete().await?, 1);
        Ok(())
    });
}

#[test]
fn a_copy_of_a_put_under_another_default_ttl_never_shortens_its_life() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let admin = net.client().await?;
        let client = shop(&admin, KeyspaceSettings::default()).await?;
        let (cart, id) = (client.map("cart"), client.draw_op_id());
        let mut longest = 0;
        for ttl in [60_000, 9_000, 86_400_000, 86_399_000, 3_000, 0, 2_000] {
            admin.alter_keyspace("shop", &[Setting::Ttl(ttl)]).await?;
            cart.put("pen", "1").op_id(id).await?;
            longest = longest.max(if ttl == 0 { u64::MAX } else { ttl });
            let expiry = cart.get("pen").await?.ok_or("it has expired")?.expires_at;
            let kept = expiry.0.checked_sub(id.wall().0).unwrap_or(u64::MAX);
            assert_eq!(kept, longest);
        }
        Ok(())
    });
}
