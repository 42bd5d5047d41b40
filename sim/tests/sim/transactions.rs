//! Transactions beside other work. All times are simulated.

use std::time::Duration;

use dunlin_client::{Client, Error, KeyspaceId, Level, Setting};
use dunlin_sim::{Cluster, Fault, Result};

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

/// Returns how many internal keys any replica holds, with or without a value.
async fn decisions(db: &Client) -> Result<u64> {
    let all = db.compare_replicas(Some("default"), |_| {}).await?.keys;
    Ok(all - db.scan().count_keys().await?)
}

#[test]
#[ignore = "long"]
fn decisions_cost_a_tenant_nothing_and_leave_no_tombstones() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let db = net.client().await?;
        let quota = [Setting::MaxKeys(4), Setting::MaxBytes(1_000)];
        db.alter_keyspace("default", &quota).await?;
        let mut changes = db.changes();
        while changes.next().await?.is_some() {}
        let token = changes.token();
        for _ in 0..100 {
            db.transact([db.increment("a", 1), db.increment("b", 1)])
                .await?;
        }
        net.crash(1);
        net.restart(1);
        net.sleep(10 * SECOND).await;
        db.put("c", "fits").await?;
        let size = db
            .keyspaces()
            .await?
            .into_iter()
            .find(|it| it.keyspace.id == KeyspaceId::DEFAULT);
        let size = size.and_then(|it| it.size).expect("all answer");
        assert_eq!((size.keys, size.bytes), (3, 13));
        assert_eq!(decisions(&db).await?, 100);
        net.sleep(200 * SECOND).await;
        assert_eq!(decisions(&db).await?, 0);
        // No reader of the change feed has to start again.
        let mut changes = db.changes().since(token);
        while let Some(page) = changes.next().await? {
            assert!(!page.is_reset);
        }
        Ok(())
    });
}

#[test]
fn the_oldest_transaction_finishes_across_regions() {
    let regions = ["eu-west-1", "us-west-1", "ap-southeast-1"];
    Cluster::new(3)
        .regions(regions)
        .seeds(0..1)
        .run(async |net| {
            let mut movers = tokio::task::JoinSet::new();
            for worker in 0..4 {
                let db = net.client_in(regions[1 + worker % 2]).await?;
                movers.spawn_local(async move {
                    for turn in (7 * worker..).step_by(3) {
                        let pair =
                            [turn, turn + 11].map(|it| db.increment(format!("{}", it % 30), 1));
                        _ = db.transact(pair).await;
                    }
                });
            }
            let db = net.client_in(regions[0]).await?;
            for _ in 0..3 {
                net.sleep(2 * SECOND).await;
                let all = (0..30).map(|it| db.increment(format!("{it}"), 1));
                db.transact(all).timeout(15 * SECOND).await?;
            }
            Ok(())
        });
}

#[test]
fn an_outage_spares_transactions_on_keys_with_a_quorum() {
    Cluster::new(5).steady().seeds(0..1).run(async |net| {
        let db = net.client().await?;
        net.crash(4);
        net.crash(5);
        net.sleep(20 * SECOND).await;
        let mut healthy = Vec::new();
        for key in (0..30).map(|it| format!("{it}")) {
            healthy.extend(db.get(key.as_str()).await.is_ok().then_some(key));
        }
        assert!((10..30).contains(&healthy.len()));
        let mut refused = 0;
        for pair in healthy.windows(2) {
            let both = || db.transact(pair.iter().map(|it| db.increment(it.as_str(), 1)));
            both().await?;
            // A given id fixes the place of the outcome.
            let fixed = both().op_id(db.draw_op_id()).timeout(SECOND);
            refused += usize::from(fixed.await.is_err());
            db.get(pair[0].as_str()).timeout(SECOND / 2).await?;
        }
        assert!(refused > 0);
        Ok(())
    });
}

#[test]
fn a_key_never_denies_a_committed_transaction() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let db = net.client().await?;
        let pay = |id| {
            db.transact([db.increment("a", 1), db.increment("b", 1)])
                .op_id(id)
        };
        let [sent, late] = [db.draw_op_id(), db.draw_op_id()];
        pay(sent).await?;
        let refused = db
            .outcome("a", sent)
            .await
            .expect_err("it is no write of the key");
        assert!(refused.to_string().contains("committed"), "{refused}");
        assert_eq!(db.outcome("a", late).await?, None);
        assert!(pay(late).await.is_err());
        assert_eq!(db.get("a").number().await?, Some(1));
        Ok(())
    });
}

#[test]
fn a_lock_fences_transactions_through_its_renewals() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let db = net.client().await?;
        let lock = db.lock("job").ttl(3 * SECOND).await?;
        let (token, save) = (lock.token(), || db.transact([db.increment("saved", 1)]));
        for _ in 0..10 {
            save().and(lock.check()).await?;
            net.sleep(SECOND / 2).await;
        }
        lock.release().await?;
        let successor = db.lock("job").await?;
        let failed = save()
            .and(db.check_lock("job", token))
            .await
            .expect_err("it is lost");
        assert_eq!(failed.failed[0].index, 1);
        let guarded = db.put("saved", 0).if_absent().return_current();
        let failed = db
            .transact([guarded])
            .and(successor.check())
            .await
            .expect_err("it is there");
        let Error::Precondition {
            found: Some(found), ..
        } = failed.error
        else {
            panic!("{failed:?}");
        };
        assert_eq!(found.value, "10");
        Ok(())
    });
}

#[test]
fn an_append_with_contradictory_conditions_fails() {
    Cluster::new(1).steady().seeds(0..1).run(async |net| {
        let db = net.client().await?;
        let edit = b"\x81\xa4Hash\x81\xa3Set\x91\x92\xc4\x01f\xc4\x01v";
        let append = || db.append("k", &edit[..]).if_absent().if_present();
        assert!(matches!(append().await, Err(Error::Precondition { .. })));
        assert!(db.transact([append()]).await.is_err());
        assert_eq!(db.get("k").await?, None);
        Ok(())
    });
}

#[test]
fn full_disks_take_transactions_that_only_delete() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let db = net.client().await?;
        for key in ["a", "b", "c"] {
            db.put(key, key).await?;
        }
        for node in 1..=3 {
            net.inject(Fault::full_disk(node).lasting(60 * SECOND));
        }
        while db
            .put("filler", vec![0; 50_000])
            .timeout(SECOND)
            .await
            .is_ok()
        {}
        let refused = db
            .transact([db.delete("a"), db.put("b", "2")])
            .timeout(SECOND);
        assert!(
            !refused
                .await
                .expect_err("it stores a value")
                .error
                .is_indefinite()
        );
        let deletes = [db.delete("a").if_value("a"), db.delete("b")];
        let results = db.transact(deletes).and(db.get("c")).await?;
        assert_eq!(results[2].found.as_ref().expect("it is there").value, "c");
        assert_eq!(db.scan().prefix("a").count_keys().await?, 0);
        Ok(())
    });
}

#[test]
fn an_id_has_a_separate_outcome_in_each_keyspace() {
    let cluster = Cluster::new(3).regions(["eu-west-1", "eu-west-2", "us-east-1"]);
    cluster.steady().seeds(0..1).run(async |net| {
        net.client().await?.create_keyspace("ledger", &[]).await?;
        let customers = net.spawn_each(12, |number| {
            let net = net.clone();
            async move {
                let region = ["eu-west-1", "eu-west-2", "us-east-1"][number % 3];
                let stock = net.client_in(region).await?;
                let (ledger, mut paid) = (stock.in_keyspace("ledger"), Vec::new());
                for order in 0..6 {
                    let id = stock.draw_op_id();
                    let items = (0..6).map(|it| stock.increment(format!("item{it}"), 1));
                    stock.transact(items).op_id(id).timeout(60 * SECOND).await?;
                    let payment = ledger.increment(format!("{number}/{order}"), 1);
                    ledger.transact([payment]).op_id(id).await?;
                    paid.push(id);
                }
                net.sleep(3 * SECOND).await;
                for id in paid {
                    assert!(ledger.transaction_outcome(id).await?.is_some());
                }
                Ok::<_, Error>(())
            }
        });
        customers.join().await?;
        Ok(())
    });
}

#[test]
fn contention_beside_an_outage_blocks_no_healthy_key() {
    Cluster::new(5).steady().seeds(0..1).run(async |net| {
        let db = net.client().await?;
        net.crash(4);
        net.crash(5);
        net.sleep(20 * SECOND).await;
        let mut keys = Vec::new();
        for key in (0..12).map(|it| format!("k{it}")) {
            if db.put(&key, "0").timeout(SECOND).await.is_ok() {
                keys.push(key);
            }
        }
        let transfers = net.spawn_each(9, |_| {
            let (db, keys) = (db.clone(), keys.clone());
            async move {
                for _ in 0..10 {
                    _ = db.transact(keys.iter().map(|it| db.increment(it, 1))).await;
                }
                Ok::<_, Error>(())
            }
        });
        transfers.join().await?;
        net.sleep(10 * SECOND).await;
        for key in &keys {
            db.get(key).consistency(Level::Quorum).await?;
        }
        Ok(())
    });
}
