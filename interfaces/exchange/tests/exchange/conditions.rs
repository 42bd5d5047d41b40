//! Rows with conditions, as `dunlin region restore` exports them.

use std::io::Cursor;

use dunlin_client::{KeyspaceSettings, RegionSettings, Serial, Stamp};
use dunlin_exchange::{ImportOptions, ReadOptions, Reader, import};
use dunlin_sim::Cluster;

#[test]
fn a_row_spares_a_key_that_has_changed_unless_its_conditions_are_ignored() {
    Cluster::new(1).steady().seeds(0..1).run(async |net| {
        let (client, never) = (net.client().await?, Stamp::ZERO);
        let same = client.put("same", "old").await?.version;
        let changed = client.put("changed", "old").await?.version;
        client.put("changed", "later").await?;
        client.delete("deleted").await?;
        let file = format!(
            r#"{{"key":"same","value":"lost","if_version":"{same}"}}
{{"key":"changed","value":"lost","if_version":"{changed}"}}
{{"key":"new","value":"lost","if_absent":true,"if_version":"{never}"}}
{{"key":"deleted","value":"lost","if_absent":"TRUE","if_version":"{never}"}}
"#
        );
        let mut options = ImportOptions::default();
        for (counts, value) in [((2, 2), "later"), ((4, 0), "lost")] {
            let rows = Vec::from_iter(Reader::new(
                Cursor::new(file.clone()),
                &ReadOptions::default(),
            )?);
            let imported = import(&client, &options, rows.into_iter(), drop).await?;
            assert_eq!((imported.rows, imported.bad), counts);
            assert_eq!(client.get("new").text().await?.as_deref(), Some("lost"));
            assert_eq!(client.get("changed").text().await?.as_deref(), Some(value));
            options.ignores_conditions = true;
        }
        Ok(())
    });
}

#[test]
fn an_import_can_keep_present_keys_even_without_conditional_writes() {
    let cluster = Cluster::new(1).regions(["eu-west-1"]);
    cluster.steady().seeds(0..1).run(async |net| {
        let client = net.client().await?;
        let rule = RegionSettings::default().replicas_in("eu-west-1", 1);
        let settings = KeyspaceSettings::default().regions(rule.serial(Serial::Off));
        client.create_keyspace_with("off", &settings).await?;
        let mut options = ImportOptions::default();
        options.keeps_present = true;
        for client in [client.in_keyspace("default"), client.in_keyspace("off")] {
            client.put("kept", "new").await?;
            let file = "key,value\nkept,old\nlost,1\nlost,2\nlost,3\nlost,4\n";
            let rows = Vec::from_iter(Reader::new(Cursor::new(file), &ReadOptions::default())?);
            let imported = import(&client, &options, rows.into_iter(), drop).await?;
            assert_eq!((imported.rows, imported.present, imported.bad), (1, 4, 0));
            assert_eq!(client.get("kept").text().await?.as_deref(), Some("new"));
            assert_eq!(client.get("lost").text().await?.as_deref(), Some("1"));
        }
        Ok(())
    });
}
