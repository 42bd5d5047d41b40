//! Single histories of the change feed. Those with a canary must fail when it is planted.

use std::time::Duration;

use dunlin_client::{ChangeToken, Client, KeyspaceSettings, Millis, Setting, Status, WatchEvent};
use dunlin_protocol::{Canary, Partitioning};
use tokio::time::timeout;

use super::{Mirror, SECOND, SHORTEST_GRACE, cluster, insist, stored};
use crate::cluster::{Cluster, Net, Result};
use crate::world::Shape;

/// Plays a history, and then again with each canary.
fn with_canaries(cluster: &Cluster, canaries: &[Canary], play: impl AsyncFn(Net) -> Result + Sync) {
    cluster.clone().run(&play);
    for canary in canaries.iter().filter(|_| Canary::ARE_BUILT) {
        cluster.clone().run(async |net| {
            Canary::plant(Some(*canary));
            let played = play(net).await;
            Canary::plant(None);
            let why = played.err().ok_or("the canary is not caught")?.to_string();
            assert!(why.contains("lacks the last state"), "{canary:?}: {why}");
            Ok(())
        });
    }
}

pub(super) async fn put_some(net: &Net, client: &Client, keys: std::ops::Range<u32>, value: &str) {
    for key in keys {
        insist(net, async || client.put(format!("k{key}"), value).await).await;
    }
}

#[test]
fn a_change_arrives_at_once_and_only_once() {
    for nodes in [1, 3] {
        cluster(nodes, nodes as u8).steady().run(async |net| {
            let client = net.client().await?;
            client.put("k", "before").await?;
            let mut key = client.watch("k").await?;
            let mut keys = client.watch_prefix("k").keys_only().await?;
            client.put("other", 1).await?;
            client.put("k2", "two").await?;
            let mut mirror = Mirror::default();
            mirror.follow(&mut key, SECOND).await?;
            assert_eq!(mirror.changes, 0);
            for value in ["a", "b", "c"] {
                client.put("k", value).await?;
                mirror.follow(&mut key, Duration::from_millis(5)).await?;
                assert_eq!(Vec::from_iter(mirror.values.values()), [value]);
            }
            client.delete("k").await?;
            mirror.follow(&mut key, 30 * SECOND).await?;
            assert_eq!((mirror.changes, mirror.values.len()), (4, 0));

            let entry = loop {
                if let WatchEvent::Put(entry) = keys.next().await.ok_or("it has ended")?? {
                    break entry;
                }
            };
            assert_eq!((entry.value_len, entry.has_value()), (3, false));
            let other = client.watch_prefix("k").resume(key.token()).await;
            assert_eq!(
                other.err().map(|it| it.status()),
                Some(Status::InvalidArgument)
            );
            let mut all = Mirror::default();
            all.pass(&client, None).await;
            all.check("a pass", &stored(&client, "").await?)
        });
    }
}

#[test]
fn another_replica_takes_over_without_a_gap() {
    let canaries = [Canary::ReaderTakesOverLate, Canary::FeedSkipsTombstones];
    with_canaries(&cluster(3, 3), &canaries, async |net| {
        let (client, mut mirror) = (net.client().await?, Mirror::default());
        put_some(&net, &client, 0..10, "old").await;
        let mut watch = client.watch_prefix("").initial().await?;
        mirror.follow(&mut watch, 5 * SECOND).await?;
        net.crash(client.contacted_node().0 as usize);
        put_some(&net, &client, 5..15, "new").await;
        client.delete("k0").await?;
        mirror.follow(&mut watch, 10 * SECOND).await?;
        assert_eq!(mirror.resets, 1, "only the first listing");
        mirror.check("the watch", &stored(&client, "").await?)
    });
}

#[test]
fn a_watch_leaves_a_replica_that_is_cut_off_from_the_others() {
    cluster(3, 3).run(async |net| {
        let (client, mut mirror) = (net.client().await?, Mirror::default());
        let mut watch = client.watch_prefix("").await?;
        mirror.follow(&mut watch, 5 * SECOND).await?;
        let node = client.contacted_node().0 as usize;
        let others = (1..=3).filter(|it| *it != node).map(crate::Site::Node);
        let (others, loss, by) = (others.collect(), 1.0, Duration::ZERO);
        let kind = crate::Kind::BadLinks {
            node,
            others,
            loss,
            by,
        };
        let mut fault = crate::Fault::crash(node).lasting(600 * SECOND);
        fault.kind = kind;
        net.inject(fault);
        put_some(&net, &client, 0..5, "new").await;
        mirror.follow(&mut watch, 40 * SECOND).await?;
        assert_eq!((mirror.values.len(), mirror.resets), (5, 0));
        Ok(())
    });
}

#[test]
fn a_reader_that_has_missed_a_collection_lists_anew() {
    with_canaries(&cluster(2, 2), &[Canary::FeedNeverResets], async |net| {
        let admin = net.client().await?;
        admin.create_keyspace("kept", &[]).await?;
        admin
            .alter_keyspace_with(
                "kept",
                &KeyspaceSettings::default().keep_deleted(4 * SHORTEST_GRACE),
            )
            .await?;
        let mut readers = Vec::new();
        for client in [admin.clone(), admin.in_keyspace("kept")] {
            put_some(&net, &client, 0..4, "value").await;
            let (mut watched, mut passed) = (Mirror::default(), Mirror::default());
            let mut watch = client.watch_prefix("").initial().await?;
            watched.follow(&mut watch, 3 * SECOND).await?;
            let tokens = (watch.token(), passed.pass(&client, None).await);
            client.delete("k1").await?;
            readers.push((client, watched, passed, tokens));
        }
        net.sleep(2 * SHORTEST_GRACE).await;
        for node in [1, 2] {
            net.crash(node);
            net.restart(node);
        }
        net.healed().await;
        for (client, mut watched, mut passed, tokens) in readers {
            (watched.resets, passed.resets) = (0, 0);
            let resume = async || client.watch_prefix("").resume(tokens.0.clone()).await;
            watched
                .follow(&mut insist(&net, resume).await, 5 * SECOND)
                .await?;
            passed.pass(&client, Some(tokens.1)).await;
            for mirror in [watched, passed] {
                mirror.check("a reader", &stored(&client, "").await?)?;
                assert_eq!(mirror.resets == 0, client.keyspace() == "kept");
            }
        }
        Ok(())
    });
}

#[test]
fn a_listing_that_has_missed_a_collection_begins_anew() {
    // Only one of the nodes has answered when the token is taken.
    for deleted in 0..4 {
        cluster(2, 1).run(async |net| {
            let (client, mut mirror) = (net.client().await?, Mirror::default());
            put_some(&net, &client, 0..4, "value").await;
            let mut watch = client.watch_prefix("").initial().await?;
            assert_eq!(watch.next().await, Some(Ok(WatchEvent::Reset)));
            // The reader takes all keys, but saves no later token.
            let saved: ChangeToken = watch.token().to_string().parse()?;
            mirror.follow(&mut watch, SECOND).await?;
            drop(watch);
            client.delete(format!("k{deleted}")).await?;
            net.sleep(2 * SHORTEST_GRACE).await;
            let mut watch = client.watch_prefix("").resume(saved).await?;
            mirror.follow(&mut watch, SECOND).await?;
            mirror.check("the watch", &stored(&client, "").await?)
        });
    }
}

#[test]
fn a_watch_outlasts_its_only_replica() {
    cluster(2, 1).run(async |net| {
        let (client, mut mirror) = (net.client().await?, Mirror::default());
        put_some(&net, &client, 0..20, "old").await;
        let mut watch = client.watch_prefix("").initial().await?;
        mirror.follow(&mut watch, 3 * SECOND).await?;
        net.world().join(None).await;
        net.world().leave(1).await;
        for key in 0..10 {
            insist(&net, async || client.delete(format!("k{key}")).await).await;
            net.sleep(SECOND).await;
        }
        mirror.follow(&mut watch, 20 * SECOND).await?;
        assert!(client.topology().member(dunlin_client::NodeId(1)).is_none());
        mirror.check("the watch", &stored(&client, "").await?)
    });
}

#[test]
fn idle_clients_go_by_the_names_that_keyspaces_have_now() {
    cluster(1, 1).steady().run(async |net| {
        let (admin, mut idle) = (net.client().await?, Vec::new());
        for name in ["new", "a"] {
            admin.create_keyspace(name, &[]).await?;
            admin.in_keyspace(name).put("k", name).await?;
        }
        for _ in 0..6 {
            idle.push(net.client().await?.in_keyspace("a"));
        }
        admin.rename_keyspace("a", "old").await?;
        admin.rename_keyspace("new", "a").await?;
        let values = stored(&admin.in_keyspace("a"), "").await?;
        assert_eq!(stored(&idle[0], "").await?, values);
        assert_eq!(idle[1].get("k").await?.ok_or("it is gone")?.value, "new");
        let (mut watched, mut passed) = (Mirror::default(), Mirror::default());
        watched
            .follow(&mut idle[2].watch("k").initial().await?, SECOND)
            .await?;
        watched.check("the watch", &values)?;
        passed.pass(&idle[3], None).await;
        passed.check("the pass", &values)?;
        let time = Millis(admin.draw_op_id().wall().0 + 60_000);
        for (client, key, len) in [(&idle[4], "small", 1), (&idle[5], "large", 1_100_000)] {
            client.put(key, vec![7; len]).expires_at(time).await?;
            let found = client.get(key).head_only().await?;
            assert_eq!(found.map(|it| it.expires_at), Some(time));
        }
        assert_eq!(stored(&admin.in_keyspace("a"), "").await?.len(), 3);
        Ok(())
    });
}

#[test]
fn a_watch_begins_while_its_first_replica_hangs() {
    cluster(3, 3).run(async |net| {
        let (client, mut mirror) = (net.client().await?, Mirror::default());
        let node = client.contacted_node().0 as usize;
        net.inject(crate::Fault::slow_disk(node, 60 * SECOND).lasting(60 * SECOND));
        put_some(&net, &client, 0..3, "old").await;
        let mut watch = client.watch_prefix("").await?;
        put_some(&net, &client, 3..5, "new").await;
        mirror.follow(&mut watch, SECOND).await?;
        assert_eq!(mirror.values.len(), 2);
        Ok(())
    });
}

#[test]
fn a_token_that_only_a_dead_replica_knows_is_resumed_with_a_reset() {
    cluster(3, 3).run(async |net| {
        let mut resets = 0;
        for node in 1..=3 {
            let (admin, name) = (net.client().await?, format!("new{node}"));
            let own_rule = [dunlin_protocol::Setting::Replicas(3 + node as u8)];
            admin.create_keyspace(&name, &own_rule).await?;
            let (client, mut mirror) = (admin.in_keyspace(&name), Mirror::default());
            // The replicas of a new assignment have no cursors for each other yet.
            let token = client.watch("k0").await?.token();
            net.crash(node);
            put_some(&net, &client, 0..1, "new").await;
            let mut watch = client.watch("k0").resume(token).await?;
            mirror.follow(&mut watch, SECOND).await?;
            mirror.check("the watch", &stored(&client, "").await?)?;
            resets += mirror.resets;
            net.restart(node);
            net.sleep(5 * SECOND).await;
        }
        assert!(resets > 0, "no token was known to one replica alone");
        Ok(())
    });
}

#[test]
fn a_token_outlasts_a_restart() {
    cluster(1, 1).run(async |net| {
        let (client, mut mirror) = (net.client().await?, Mirror::default());
        put_some(&net, &client, 0..3, "old").await;
        let token = Mirror::default().pass(&client, None).await;
        net.sleep(SECOND).await;
        net.crash(1);
        net.restart(1);
        put_some(&net, &client, 3..4, "new").await;
        mirror.pass(&client, Some(token)).await;
        assert_eq!((mirror.resets, mirror.changes), (0, 1));
        Ok(())
    });
}

#[test]
fn many_watches_keep_no_request_waiting() {
    cluster(1, 1).steady().run(async |net| {
        let (client, mut watches) = (net.client().await?, Vec::new());
        for number in 0..1_100 {
            let mut watch = client.watch(format!("k{number}")).await?;
            watches.push(tokio::task::spawn_local(async move {
                let mut mirror = Mirror::default();
                let followed = mirror.follow(&mut watch, 20 * SECOND).await;
                followed.map(|()| mirror)
            }));
        }
        let began = net.elapsed();
        assert!(began < 19 * SECOND, "all watches still wait");
        client.put("k7", "seven").await?;
        assert!(net.elapsed() - began < SECOND / 10);
        for (number, watch) in watches.into_iter().enumerate() {
            assert_eq!(watch.await??.changes, usize::from(number == 7));
        }
        Ok(())
    });
}

#[test]
fn a_watch_keeps_to_the_quota_and_goes_with_its_keyspace() {
    cluster(1, 1).steady().run(async |net| {
        let admin = net.client().await?;
        admin
            .create_keyspace("a", &[Setting::MaxRequests(2)])
            .await?;
        let client = admin.in_keyspace("a");
        let began = net.elapsed();
        for _ in 0..6 {
            client.watch("k").await?;
        }
        assert!(net.elapsed() - began >= 2 * SECOND);

        let (mut watch, mut mirror) = (client.watch("k").await?, Mirror::default());
        for (from, to, status) in [
            ("a", "default", Status::PreconditionFailed),
            ("default", "b", Status::InvalidArgument),
            ("a", "b c", Status::InvalidArgument),
        ] {
            let refused = admin.rename_keyspace(from, to).await;
            assert_eq!(refused.err().map(|it| it.status()), Some(status));
        }
        admin.rename_keyspace("a", "b").await?;
        admin
            .alter_keyspace_with("b", &KeyspaceSettings::default().keep_deleted(SECOND))
            .await?;
        let listed = admin.keyspaces().await?.pop().ok_or("no keyspace")?;
        assert_eq!(
            (&*listed.keyspace.name, listed.keep_deleted),
            ("b", Some(SECOND))
        );
        let gone = client.get("k").await.err().map(|it| it.status());
        assert_eq!(gone, Some(Status::UnknownKeyspace));
        admin.in_keyspace("b").put("k", 1).await?;
        mirror.follow(&mut watch, 3 * SECOND).await?;
        assert_eq!(mirror.changes, 1);

        admin.drop_keyspace("b").await?;
        let ended = mirror.follow(&mut watch, SECOND).await.err();
        assert_eq!(ended.map(|it| it.status()), Some(Status::UnknownKeyspace));
        assert!(watch.next().await.is_none());
        Ok(())
    });
}

fn wide_cluster() -> Cluster {
    let shape = Shape {
        partitioning: Partitioning::new(12).expect("that is the default of `init`"),
        ..Shape::default()
    };
    cluster(5, 3).shape(shape).steady()
}

#[test]
fn tokens_stay_short_with_many_partitions() {
    wide_cluster().run(async |net| {
        let client = net.client().await?;
        for n in 0..16 {
            insist(&net, async || client.put(format!("k{n}"), "1").await).await;
        }
        net.sleep(5 * SECOND).await;
        let (mut mirror, mut token) = (Mirror::default(), None::<ChangeToken>);
        // Each visit takes one event, and brings a new key until the nodes change.
        for visit in 0..60 {
            if visit == 11 {
                assert_eq!(mirror.values.len(), 10);
                let shown = mirror.values.keys().next().expect("there are ten");
                client.delete(shown.to_bytes()).await?;
                net.add_node().await?;
            }
            let request = client.watch_prefix("k").initial().resume(token.take());
            let mut watch = request.await?;
            if let Ok(Some(event)) = timeout(5 * SECOND, watch.next()).await {
                mirror.apply(event?);
            }
            let text = watch.token().to_string();
            assert!(text.len() < 1_000, "{text}");
            token = Some(text.parse()?);
        }
        assert_eq!(mirror.values, stored(&client, "k").await?);
        Ok(())
    });
}

#[test]
fn tokens_stay_short_if_their_reader_lags_across_rebalancing() {
    wide_cluster().run(async |net| {
        let client = net.client().await?;
        net.sleep(5 * SECOND).await;
        let (mut mirror, mut token) = (Mirror::default(), client.watch_prefix("k").await?.token());
        for n in 0..16 {
            insist(&net, async || client.put(format!("k{n}"), "1").await).await;
        }
        net.add_node().await?;
        let client = net.client().await?;
        for _ in 0..40 {
            let mut watch = client.watch_prefix("k").resume(token).await?;
            if let Ok(Some(event)) = timeout(5 * SECOND, watch.next()).await {
                mirror.apply(event?);
            }
            token = watch.token();
            assert!(token.to_string().len() < 1_000, "{token}");
        }
        assert_eq!(mirror.values, stored(&client, "k").await?);
        Ok(())
    });
}
