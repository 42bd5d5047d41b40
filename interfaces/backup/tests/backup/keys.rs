//! A target gets one data key, and always keeps a recipient.

use std::sync::Arc;
use std::time::Duration;

use dunlin_backup::{Error, Identity, Store, add_recipient, recipients, remove_recipients};
use dunlin_protocol::SplitMix;
use dunlin_sim::Result;
use futures_util::future::try_join_all;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use object_store::{ObjectStore, ObjectStoreExt};
use tokio::time::timeout;

use crate::{SECOND, Shelf, assert_refused, cluster};

/// Returns the shelf as a client sees it whose writes and lists take so long.
fn slow(shelf: &Shelf, put: Duration, list: Duration) -> Shelf {
    let config = ThrottleConfig {
        wait_put_per_call: put,
        wait_list_per_call: list,
        ..ThrottleConfig::default()
    };
    let objects: Arc<dyn ObjectStore> = shelf.objects.clone();
    Shelf {
        store: Store::new(Arc::new(ThrottledStore::new(objects, config))),
        ..shelf.clone()
    }
}

#[tokio::test(start_paused = true)]
async fn racing_first_runs_agree_on_a_key() -> Result {
    let identity = Identity::generate();
    for seed in 0..12 {
        let (shelf, mut random) = (Shelf::new(), SplitMix::new(seed));
        // With the first seed, all move in lockstep.
        let mut time = |most| Duration::from_millis(10 + random.draw() % (most * seed + 1));
        let racers = [1, 2, 3].map(|secret| (slow(&shelf, time(20), time(2)), secret));
        try_join_all(
            racers
                .iter()
                .map(|(it, secret)| it.encrypted(&identity, *secret)),
        )
        .await?;
        assert_eq!(shelf.files("").await?.len(), 2, "a key file and a marker");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_crashed_setup_only_delays_the_next_and_a_paused_one_replaces_no_key() -> Result {
    let (shelf, identity) = (Shelf::new(), Identity::generate());
    let paused = slow(&shelf, 100 * SECOND, Duration::ZERO);
    let mut paused = Box::pin(paused.encrypted(&identity, 1));
    assert!(timeout(101 * SECOND, &mut paused).await.is_err());
    assert_eq!(shelf.files("").await?.len(), 1, "a marker");
    timeout(35 * SECOND, shelf.encrypted(&identity, 2)).await??;
    assert_refused(paused.await, "several data keys");
    assert_eq!(shelf.files("keys").await?.len(), 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn recipients_repair_and_remove_each_other_but_never_all() -> Result {
    let (shelf, ann, bob) = (Shelf::new(), Identity::generate(), Identity::generate());
    let (only_ann, only_bob) = ([ann.recipient()], [bob.recipient()]);
    let anns = shelf.encrypted(&ann, 1).await?.store;
    let file = shelf.files("keys").await?.remove(0);
    let unknown = remove_recipients(&anns, &only_bob).await;
    let own = remove_recipients(&anns, &only_ann).await;
    assert!(matches!(
        (unknown, own),
        (Err(Error::NoRun(_)), Err(Error::Invalid(_)))
    ));
    add_recipient(&anns, &only_bob[0]).await?;

    shelf.write(&file, &shelf.read(&file).await?[..99]).await?;
    assert_refused(shelf.encrypted(&ann, 2).await, file.as_ref());
    let bobs = shelf.encrypted(&bob, 2).await?.store;
    let found = recipients(&bobs).await?;
    assert_eq!(found.intact, [only_bob[0].to_string()]);
    assert_eq!(found.damaged[0].file, file.as_ref());
    add_recipient(&bobs, &only_ann[0]).await?;
    shelf.encrypted(&ann, 2).await?;

    shelf
        .objects
        .config_mut(|it| (it.wait_get_per_call, it.wait_put_per_call) = (SECOND, SECOND));
    let (first, second) = tokio::join!(
        remove_recipients(&anns, &only_bob),
        remove_recipients(&bobs, &only_ann)
    );
    assert!(first.is_err() && second.is_err());
    remove_recipients(&bobs, &only_ann).await?;
    assert_refused(shelf.encrypted(&ann, 2).await, "not a recipient");
    assert_refused(add_recipient(&anns, &only_ann[0]).await, "no longer");
    Ok(())
}

#[test]
fn a_full_run_uploads_the_key_files_again() {
    cluster(1).run(async |net| {
        let (client, identities) = (net.client().await?, [(); 2].map(|()| Identity::generate()));
        let shelf = Shelf::new().encrypted(&identities[0], 1).await?;
        add_recipient(&shelf.store, &identities[1].recipient()).await?;
        let uploads = async || -> Result<Vec<_>> {
            let mut tags = Vec::new();
            for file in shelf.files("keys").await? {
                tags.push(shelf.objects.head(&file).await?.e_tag);
            }
            Ok(tags)
        };
        let before = uploads().await?;
        shelf.save(&client).await?;
        assert_eq!(uploads().await?, before);
        shelf.backup(&client, |it| it.is_full = true).once().await?;
        let after = uploads().await?;
        assert!(after.len() == 2 && after.iter().all(|it| !before.contains(it)));
        shelf.encrypted(&identities[1], 2).await?.verify().await?;
        Ok(())
    });
}
