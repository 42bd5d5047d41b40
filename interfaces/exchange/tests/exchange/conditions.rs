//! Rows with conditions, as `dunlin region restore` exports them.

use std::io::Cursor;

use dunlin_client::Stamp;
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
