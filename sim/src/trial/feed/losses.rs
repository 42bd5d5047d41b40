//! Readers notice when the cluster has lost or undone writes, and only then.

use std::time::Duration;

use dunlin_client::{ChangeToken, Client, Level, Status, Watch};
use dunlin_storage::Sync;

use super::cases::put_some;
use super::{Mirror, SECOND, cluster, insist, stored};
use crate::Fault;
use crate::cluster::{Net, Result};
use crate::machine::settings::Settings;

/// The files of some nodes.
struct Snapshot(Vec<(usize, Files)>);

type Files = Vec<(String, Vec<u8>)>;

impl Snapshot {
    fn take(net: &Net, nodes: impl IntoIterator<Item = usize>) -> Self {
        let files = |node| (node, net.files(node));
        Self(nodes.into_iter().map(files).collect())
    }

    /// Stops the nodes, and puts their files back.
    async fn put_back(&self, net: &Net) {
        self.0.iter().for_each(|(node, _)| net.crash(*node));
        net.sleep(SECOND / 10).await;
        for (node, files) in &self.0 {
            net.replace_files(*node, files);
        }
    }

    async fn restore(&self, net: &Net) {
        self.put_back(net).await;
        self.0.iter().for_each(|(node, _)| net.restart(*node));
    }
}

/// A running watch, a watch that is resumed each time, and incremental passes.
struct Readers {
    client: Client,
    running: Watch,
    tokens: [Option<ChangeToken>; 2],
    mirrors: [Mirror; 3],
}

impl Readers {
    async fn begin(client: &Client) -> Result<Self> {
        let mut readers = Self {
            client: client.clone(),
            running: client.watch_prefix("").initial().await?,
            tokens: Default::default(),
            mirrors: Default::default(),
        };
        readers.read(4 * SECOND).await?;
        readers.mirrors.iter_mut().for_each(|it| it.resets = 0);
        Ok(readers)
    }

    async fn read(&mut self, time: Duration) -> Result {
        let ([running, resumed, passes], [watched, passed]) = (&mut self.mirrors, &mut self.tokens);
        running.follow(&mut self.running, time).await?;
        let request = self.client.watch_prefix("").initial();
        let mut watch = request.resume(watched.take()).await?;
        resumed.follow(&mut watch, time.min(2 * SECOND)).await?;
        *watched = Some(watch.token().to_string().parse()?);
        // Unlike a backup, this pass also reads a replica that is cut off.
        *passed = Some(
            passes
                .take(&self.client, self.client.changes().since(passed.take()))
                .await,
        );
        Ok(())
    }

    /// Fails unless all readers reach the state of the cluster. Returns their numbers of resets.
    async fn check(&mut self, net: &Net) -> Result<[usize; 3]> {
        self.read(25 * SECOND).await?;
        let values = insist(net, async || stored(&self.client, "").await).await;
        let names = ["the running watch", "the resumed watch", "the pass"];
        for (mirror, name) in self.mirrors.iter().zip(names) {
            mirror.check(name, &values)?;
        }
        Ok(self.mirrors.each_ref().map(|it| it.resets))
    }

    /// Lets the readers see a write that only the node which they follow has.
    async fn see_lone_write(&mut self, net: &Net, nodes: usize) -> Result<usize> {
        let followed = self.client.contacted_node().0 as usize;
        let others = || (1..=nodes).filter(|it| *it != followed);
        others().for_each(|it| net.crash(it));
        insist(net, async || {
            self.client.put("lone", 1).consistency(Level::One).await
        })
        .await;
        self.read(SECOND).await?;
        let has_it = |it: &Mirror| it.values.keys().any(|key| key.as_bytes() == b"lone");
        assert!(self.mirrors.iter().all(has_it));
        net.crash(followed);
        others().for_each(|it| net.restart(it));
        Ok(followed)
    }
}

async fn restart(net: &Net, nodes: usize) {
    for node in 1..=nodes {
        net.crash(node);
        net.restart(node);
    }
    net.sleep(SECOND).await;
    net.world().whole().await;
}

#[test]
#[ignore = "long"]
fn readers_notice_a_rollback_of_all_nodes() {
    cluster(3, 3).seeds(0..4).run(async |net| {
        let client = net.client().await?;
        put_some(&net, &client, 0..5, "old").await;
        let mut readers = Readers::begin(&client).await?;
        let snapshot = Snapshot::take(&net, 1..=3);
        for _ in 0..net.random() % 2 {
            restart(&net, 3).await;
        }
        put_some(&net, &client, 3..10, "undone").await;
        readers
            .read(Duration::from_millis(20 << (net.random() % 9)))
            .await?;
        snapshot.restore(&net).await;
        for _ in 0..net.random() % 3 {
            restart(&net, 3).await;
        }
        put_some(&net, &client, 8..40, "new").await;
        let resets = readers.check(&net).await?;
        assert_eq!(readers.check(&net).await?, resets);
        Ok(())
    });
}

#[test]
fn a_pass_notices_a_rollback_although_its_only_source_has_left() {
    for (is_rolled_back, is_oldest_down) in
        [(true, false), (true, true), (false, false), (false, true)]
    {
        cluster(3, 3).run(async |net| {
            let (client, mut mirror) = (net.client().await?, Mirror::default());
            net.sleep(4 * SECOND).await;
            let snapshot = Snapshot::take(&net, 1..=3);
            put_some(&net, &client, 0..3, "undone").await;
            let token = mirror.take(&client, client.changes()).await;
            let source = client.contacted_node();
            if is_rolled_back {
                snapshot.restore(&net).await;
            } else {
                net.crash(source.0 as usize);
                net.restart(source.0 as usize);
            }
            net.world().join(None).await;
            net.world().leave(source.0 as usize).await;
            while net.world().last_topology().member(source).is_some() {
                net.sleep(SECOND).await;
            }
            let client = net.client().await?;
            if is_oldest_down {
                net.crash(if source.0 == 1 { 2 } else { 1 });
            }
            mirror.resets = 0;
            mirror.take(&client, client.changes().since(token)).await;
            assert!(is_rolled_back || is_oldest_down || mirror.resets == 0);
            mirror.check("the pass", &stored(&client, "").await?)
        });
    }
}

#[test]
fn readers_notice_a_rollback_that_sets_the_clock_back() {
    cluster(1, 1).run(async |net| {
        let client = net.client().await?;
        let mut readers = Readers::begin(&client).await?;
        let snapshot = Snapshot::take(&net, [1]);
        net.sleep(8 * SECOND).await;
        put_some(&net, &client, 0..3, "undone").await;
        readers.read(SECOND).await?;
        net.inject(Fault::clock(1, -9_000).lasting(60 * SECOND));
        snapshot.restore(&net).await;
        net.sleep(15 * SECOND).await;
        put_some(&net, &client, 3..20, "new").await;
        readers.check(&net).await.map(drop)
    });
}

#[test]
fn readers_notice_a_second_bootstrap() {
    cluster(1, 1).run(async |net| {
        let (client, admin) = (net.client().await?, net.client().await?);
        admin.create_keyspace("first", &[]).await?;
        let mut watch = admin.in_keyspace("first").watch_prefix("").await?;
        put_some(&net, &client, 0..3, "undone").await;
        let mut readers = Readers::begin(&client).await?;
        Snapshot(vec![(1, Vec::new())]).restore(&net).await;
        let other = insist(&net, async || net.client().await).await;
        put_some(&net, &other, 3..40, "new").await;
        // It gets the id that `first` had.
        other.create_keyspace("second", &[]).await?;
        other.in_keyspace("second").put("k", 1).await?;
        // Running clients stay with their bootstrap.
        for watch in [&mut watch, &mut readers.running] {
            let mut mirror = Mirror::default();
            let ended = mirror.follow(watch, 25 * SECOND).await.err();
            assert_eq!(
                (ended.map(|it| it.status()), mirror.changes),
                (Some(Status::ClusterMismatch), 0)
            );
        }
        // Their tokens reset the readers of a new client.
        let token = Some(readers.running.token());
        readers.running = other.watch_prefix("").initial().resume(token).await?;
        readers.client = other;
        readers.check(&net).await.map(drop)
    });
}

#[test]
fn readers_forget_what_only_a_replaced_node_had() {
    cluster(3, 3).run(async |net| {
        let mut readers = Readers::begin(&net.client().await?).await?;
        let followed = readers.see_lone_write(&net, 3).await?;
        readers.read(20 * SECOND).await?;
        net.world().join(Some(followed)).await;
        assert_eq!(readers.check(&net).await?[..2], [1, 1]);
        Ok(())
    });
}

#[test]
fn readers_forget_what_only_a_lost_region_had() {
    let regions = ["eu-west-1", "us-west-1"];
    cluster(2, 2).regions(regions).run(async |net| {
        let mut readers = Readers::begin(&net.client().await?).await?;
        let followed = readers.see_lone_write(&net, 2).await?;
        net.lose_region(regions[followed - 1]).await;
        readers.check(&net).await.map(drop)
    });
}

#[test]
fn readers_that_have_left_a_node_notice_the_loss_of_its_unsynced_writes() {
    let mut settings = Settings::usual(3);
    settings.storage.sync = Sync::Never;
    cluster(3, 3).settings(vec![settings; 3]).run(async |net| {
        let client = net.client().await?;
        let mut readers = Readers::begin(&client).await?;
        let mut synced = Snapshot::take(&net, [client.contacted_node().0 as usize]);
        let followed = readers.see_lone_write(&net, 3).await?;
        // The clock's mark is always synced, so the peers notice nothing.
        let (_, present) = Snapshot::take(&net, [followed]).0.remove(0);
        synced.0[0]
            .1
            .extend(present.into_iter().filter(|it| it.0 == "CLOCK"));
        synced.put_back(&net).await;
        readers.read(20 * SECOND).await?;
        net.restart(followed);
        readers.check(&net).await.map(drop)
    });
}

#[test]
fn a_watch_follows_a_rename_while_its_source_loses_unsynced_writes() {
    let mut settings = Settings::usual(1);
    settings.storage.sync = Sync::Never;
    cluster(1, 1).settings(vec![settings]).run(async |net| {
        let admin = net.client().await?;
        admin.create_keyspace("live", &[]).await?;
        let synced = Snapshot::take(&net, [1]);
        let client = admin.in_keyspace("live");
        client.put("lost", 1).await?;
        let mut watch = client.watch_prefix("").initial().await?;
        let mut mirror = Mirror::default();
        mirror.follow(&mut watch, SECOND).await?;
        assert_eq!(mirror.values.len(), 1);
        synced.restore(&net).await;
        insist(&net, async || admin.rename_keyspace("live", "old").await).await;
        mirror.follow(&mut watch, 25 * SECOND).await?;
        assert!(mirror.values.is_empty());
        assert_eq!(watch.client().keyspace(), "old");
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn restarts_and_rebalancing_reset_no_reader() {
    cluster(3, 3).seeds(0..2).run(async |net| {
        let client = net.client().await?;
        let mut readers = Readers::begin(&client).await?;
        for turn in 0..3 {
            put_some(&net, &client, turn..turn + 3, "old").await;
            readers.read(SECOND).await?;
            restart(&net, 3).await;
        }
        net.world().join(None).await;
        readers.check(&net).await?;
        let followed = client.contacted_node();
        net.world().leave(followed.0 as usize).await;
        put_some(&net, &client, 0..9, "new").await;
        assert_eq!(readers.check(&net).await?, [0; 3]);
        assert!(client.topology().member(followed).is_none());
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn catch_up_does_not_trust_a_cursor_of_a_replaced_history() {
    cluster(3, 3).run(async |net| {
        let client = net.client().await?;
        net.sleep(4 * SECOND).await;
        let mut early = Snapshot::take(&net, 1..=3);
        for _ in 0..2 {
            restart(&net, 3).await;
            put_some(&net, &client, 0..3, "old").await;
        }
        net.sleep(15 * SECOND).await;
        // Node 3 keeps its cursors, and is away until the others have passed all that it knows.
        early.0.pop();
        net.crash(3);
        early.restore(&net).await;
        put_some(&net, &client, 3..9, "new").await;
        for turn in 0..3 {
            put_some(&net, &client, 9 + turn..10 + turn, "new").await;
            for node in [1, 2] {
                net.crash(node);
                net.restart(node);
            }
            net.sleep(3 * SECOND).await;
        }
        net.restart(3);
        net.sleep(20 * SECOND).await;
        net.crash(1);
        net.crash(2);
        for key in 0..12 {
            let read = async || client.get(format!("k{key}")).consistency(Level::One).await;
            insist(&net, read).await.ok_or("node 3 lacks a key")?;
        }
        Ok(())
    });
}

#[test]
fn a_token_does_not_follow_its_name_to_another_keyspace() {
    cluster(1, 1).run(async |net| {
        let admin = net.client().await?;
        admin.create_keyspace("live", &[]).await?;
        let token = admin.in_keyspace("live").watch("k").await?.token();
        let pinned = admin.in_keyspace("live").pinned();
        let running = pinned.watch("k").await?;
        admin.rename_keyspace("live", "old").await?;
        admin.create_keyspace("live", &[]).await?;
        assert_eq!(running.client().keyspace(), "old");
        assert!(
            pinned
                .watch("k")
                .await
                .is_err_and(|it| it.is_keyspace_changed())
        );
        assert!(
            pinned
                .changes()
                .next()
                .await
                .is_err_and(|it| it.is_keyspace_changed())
        );
        let resume = |name| admin.in_keyspace(name).watch("k").resume(token.clone());
        let refused = resume("live").await.err().map(|it| it.status());
        assert_eq!(refused, Some(Status::UnknownKeyspace));
        let mut mirror = Mirror::default();
        mirror.follow(&mut resume("old").await?, SECOND).await?;
        admin.drop_keyspace("old").await?;
        assert_eq!(mirror.resets, 0);
        mirror.follow(&mut resume("live").await?, SECOND).await?;
        assert_eq!(mirror.resets, 1);
        Ok(())
    });
}
