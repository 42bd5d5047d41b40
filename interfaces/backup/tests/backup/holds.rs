//! Runs that hold transactions back.

use std::cell::Cell;
use std::collections::BTreeSet;

use dunlin_sim::Fault;

use super::{SECOND, Shelf, cluster};

/// Returns in how many seeds a restore shows half a transaction. Nodes crash during the runs.
fn torn(holds: bool) -> usize {
    let count = std::sync::atomic::AtomicUsize::new(0);
    cluster(3).seeds(0..3).run(async |net| {
        let (db, shelf, is_over) = (net.client().await?, Shelf::new(), Cell::new(false));
        let write = async {
            while !is_over.get() {
                db.transact((0..6).map(|it| db.increment(format!("k{it}"), 1)))
                    .timeout(20 * SECOND)
                    .await
                    .expect("it waits");
            }
        };
        let save = async {
            net.inject(Fault::crash_of_proposer().lasting(2 * SECOND));
            let run = shelf
                .backup(&db, |it| it.holds_transactions = holds)
                .once()
                .await;
            is_over.set(true);
            run
        };
        let run = tokio::join!(write, save).1?;
        assert_eq!(run.is_held, holds);
        let all = shelf.contents(&db, &run).await?;
        let is_torn = all.len() != 6 || BTreeSet::from_iter(all.values()).len() > 1;
        count.fetch_add(is_torn.into(), std::sync::atomic::Ordering::Relaxed);
        Ok(())
    });
    count.into_inner()
}

#[test]
#[ignore = "long"]
fn only_a_held_run_has_whole_transactions() {
    assert!(torn(false) > 0);
    assert_eq!(torn(true), 0);
}

#[test]
fn a_run_resolves_the_claims_of_a_dead_node() {
    cluster(3).steady().run(async |net| {
        let (db, shelf) = (net.client().await?, Shelf::new());
        let claims = async || {
            let (mut pass, mut count) = (db.changes().mark_claims(), 0);
            while let Some(page) = pass.next().await.expect("the nodes run") {
                count += page.changes.iter().filter(|it| it.is_claimed).count();
            }
            count
        };
        db.prefer_contacted_node();
        // The crash finds these in all of their phases.
        let mut running = tokio::task::JoinSet::new();
        for pair in 0..20 {
            running.spawn(
                db.transact(["a", "b"].map(|it| db.put(format!("{it}{pair}"), 1)))
                    .into_future(),
            );
            net.sleep(SECOND / 1000).await;
        }
        drop(running);
        net.inject(Fault::crash(db.contacted_node().0 as usize).lasting(SECOND));
        net.sleep(40 * SECOND).await;
        assert!(claims().await > 0);
        let all = shelf.contents(&db, &shelf.save(&db).await?).await?;
        assert_eq!(claims().await, 0);
        let has = |key: String| all.contains_key(key.as_bytes());
        assert!(
            !all.is_empty() && (0..20).all(|it| has(format!("a{it}")) == has(format!("b{it}")))
        );
        Ok(())
    });
}

#[test]
fn an_interrupted_hold_is_ended_and_its_restore_warns() {
    cluster(3).run(async |net| {
        let (db, shelf) = (net.client().await?, Shelf::new());
        let backup = shelf.backup(&db, |it| it.holds_transactions = true);
        let (progress, mut running) = (backup.progress(), Box::pin(backup.once()));
        while !db.is_held(dunlin_client::KeyspaceId::DEFAULT) {
            assert!(
                tokio::time::timeout(SECOND / 100, &mut running)
                    .await
                    .is_err()
            );
        }
        drop(running);
        progress.end_hold(&db).await;
        db.transact([db.put("a", 1), db.put("b", 1)]).await?;
        let plan = shelf.plan(&db, |it| super::default_as(it, "copy")).await?;
        assert!(
            plan.progress()
                .take_notes()
                .concat()
                .contains("is not held")
        );
        Ok(())
    });
}
