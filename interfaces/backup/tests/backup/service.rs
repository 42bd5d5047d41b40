//! A cluster that is lost comes back as a service, and is never mistaken for its successor.

use std::sync::{Arc, Mutex};

use dunlin_backup::{Error, Identity};
use dunlin_client::Millis;
use dunlin_protocol::message::SettingChange;
use dunlin_protocol::system::{CORS, S3_SEED};
use dunlin_protocol::{ClusterSetting, Rights, Tokens};
use dunlin_sim::Cluster;

use crate::{SECOND, Shelf, cluster, connect, contents, fill};

#[test]
fn a_second_bootstrap_is_another_cluster_and_gets_the_service() {
    for is_encrypted in [false, true] {
        let (kept, setting) = (Arc::new(Mutex::new(None)), ClusterSetting::RedisDatabases);
        cluster(1).run(async |net| {
            let (client, mut shelf) = (connect(&net).await?, Shelf::new());
            if is_encrypted {
                shelf = shelf.encrypted(&Identity::generate(), 1).await?;
            }
            let (system, mut tokens) = (client.in_keyspace("system"), Tokens::default());
            tokens.create("app", [9; 32], Rights::default(), Millis(1), Millis::NONE)?;
            system.put(Tokens::KEY, tokens.to_bytes()?).await?;
            system.put(S3_SEED, "seed").await?;
            let change = SettingChange::new(setting, Some("default,lake".to_owned()));
            client.change_setting(&change, 10 * SECOND).await?;
            client.put(CORS, "rules").await?;
            fill(&client, 0..3, "old").await?;
            shelf.save(&client).await?;
            *kept.lock().unwrap() = Some((shelf, client.topology().cluster));
            Ok(())
        });
        Cluster::new(1).seeds(1..2).run(async |net| {
            let client = connect(&net).await?;
            let (shelf, id) = kept.lock().unwrap().clone().expect("it was saved");
            assert_eq!(client.topology().cluster, id);
            let refused = shelf.save(&client).await;
            assert!(
                matches!(refused, Err(Error::OtherCluster(_))),
                "{refused:?}"
            );

            let plan = shelf.plan(&client, |_| ()).await?;
            let notes = plan.progress().take_notes().concat();
            assert_eq!(notes.contains("S3 keys are not restored"), !is_encrypted);
            assert!(plan.tokens().eq(["app"]));
            plan.run().await?;
            assert_eq!(contents(&client, "default").await?.len(), 3);
            assert_eq!(client.get(CORS).text().await?.as_deref(), Some("rules"));
            assert_eq!(client.cluster_settings().get(setting), Some("default,lake"));
            let seed = client.in_keyspace("system").get(S3_SEED).text().await?;
            assert_eq!(seed.as_deref(), is_encrypted.then_some("seed"));
            Ok(())
        });
    }
}
