//! The backups in `checks/compat/fixtures/backup-*/`, which every later release must restore.
//!
//! A new format gets a folder of its own: raise `NEWEST`, and run
//! `cargo test --workspace --test backup -- --ignored write_fixture`.

use std::path::PathBuf;
use std::time::Duration;

use dunlin_backup::{Error, Identity, Store, Target, add_recipient, unlock};
use dunlin_client::{Client, KeyPrefix, Keyspace, KeyspaceSettings, Level, Millis, Setting};
use dunlin_protocol::{Right, Rights, Tokens};
use dunlin_sim::Result;
use futures_util::TryStreamExt;
use object_store::local::LocalFileSystem;
use object_store::{ObjectStore, ObjectStoreExt};

use crate::{Contents, SECOND, Shelf, cluster, connect, contents, noise};

const NEWEST: u8 = 2;
const DAY: Duration = Duration::from_secs(86_400);
/// A time long after that of any simulation.
const EXPIRY: Millis = Millis(4_102_444_800_000);

fn folder(format: u8) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join(format!("../../checks/compat/fixtures/backup-{format}"))
}

/// Returns the X25519 and the post-quantum identity of the encrypted fixture.
pub(crate) fn identities() -> Result<Vec<Identity>> {
    let text = std::fs::read_to_string(folder(2).with_extension("identities"))?;
    Ok(Identity::parse_all(&text)?)
}

/// Copies the fixture into memory.
pub(crate) async fn load(format: u8) -> Result<Shelf> {
    let (files, shelf) = (
        LocalFileSystem::new_with_prefix(folder(format))?,
        Shelf::new(),
    );
    for file in files.list(None).try_collect::<Vec<_>>().await? {
        let bytes = files.get(&file.location).await?.bytes().await?;
        shelf.write(&file.location, &bytes).await?;
    }
    Ok(shelf)
}

fn settings() -> Result<Vec<Setting>> {
    Ok(vec![
        Setting::PartitionBy(KeyPrefix::new('/', 1)?),
        Setting::WriteLevel(Level::One),
        Setting::Ttl(3_600_000),
        Setting::MaxValueLen(5_000),
        Setting::MaxRequests(1_000),
        Setting::MaxKeys(100),
        Setting::MaxBytes(1 << 20),
    ])
}

fn tokens() -> Result<(Tokens, String)> {
    let (mut tokens, rights) = (
        Tokens::default(),
        Rights::default().with("chat", Right::Read),
    );
    let text = tokens.create("app", [7; 32], rights, Millis(1), Millis::NONE)?;
    Ok((tokens, text))
}

/// Makes two runs of a cluster with three nodes.
async fn make(client: &Client, shelf: &Shelf) -> Result {
    client.create_keyspace("chat", &settings()?).await?;
    client
        .alter_keyspace("chat", &[Setting::ReadLevel(Level::Three)])
        .await?;
    client
        .alter_keyspace_with("chat", &KeyspaceSettings::default().keep_deleted(2 * DAY))
        .await?;
    client
        .in_keyspace("system")
        .put(Tokens::KEY, tokens()?.0.to_bytes()?)
        .await?;
    let chat = client.in_keyspace("chat");
    chat.put("room/1", "for ever")
        .ttl(Duration::ZERO)
        .consistency(Level::All)
        .await?;
    for (key, value) in [("changed", "old"), ("deleted", "old"), ("empty", "")] {
        client.put(key, value).await?;
    }
    client.put(&b"\xff\0"[..], &b"\0\xfe"[..]).await?;
    let ttl = || EXPIRY.since(client.cluster_time().unwrap_or_default());
    client
        .put("large", noise(1_500, 1))
        .attribute("type", "noise")
        .ttl(ttl())
        .await?;
    client
        .put("small", "é")
        .attribute("type", "text")
        .ttl(ttl())
        .await?;
    shelf.save(client).await?;
    client.put("changed", "new").await?;
    client.delete("deleted").await?;
    client.put("expired", "soon").ttl(5 * SECOND).await?;
    shelf.save(client).await?;
    Ok(())
}

/// Restores what [`make`] has saved into a new cluster with one node, and checks all of it.
fn check(shelf: &Shelf) {
    cluster(1).run(async |net| {
        // Simulations begin at the same time.
        net.sleep(30 * SECOND).await;
        let client = net.client().await?;
        let foreign = shelf.save(&client).await;
        assert!(
            matches!(foreign, Err(Error::OtherCluster(_))),
            "{foreign:?}"
        );
        let plan = shelf.plan(&client, |_| ()).await?;
        let changed = plan.keyspaces()[0].changed_settings.concat();
        assert!(
            changed.contains("--replicas is 1 instead of 3"),
            "{changed}"
        );
        plan.run().await?;

        let expected = Contents::from([
            ("changed".into(), "new".into()),
            ("empty".into(), "".into()),
            (b"\xff\0"[..].into(), b"\0\xfe"[..].into()),
            ("large".into(), noise(1_500, 1)),
            ("small".into(), "é".into()),
        ]);
        assert_eq!(contents(&client, "default").await?, expected);
        for (key, kind) in [("large", "noise"), ("small", "text")] {
            let found = client.get(key).await?.ok_or(key)?;
            assert_eq!(found.attributes.0, [("type".to_owned(), kind.to_owned())]);
            assert!(found.expires_at.0.abs_diff(EXPIRY.0) < 100, "{found:?}");
        }
        let message = client
            .in_keyspace("chat")
            .get("room/1")
            .await?
            .ok_or("it is gone")?;
        assert_eq!(
            (message.text()?, message.expires_at),
            ("for ever", Millis::NONE)
        );

        let chat = client.keyspaces().await?.remove(2);
        let mut wanted = Keyspace::new(chat.keyspace.id, "chat", chat.keyspace.assignment);
        settings()?.iter().for_each(|setting| wanted.set(setting));
        wanted.read_level = Level::All;
        assert_eq!((chat.keyspace, chat.replicas), (wanted, 3));
        assert_eq!(chat.keep_deleted, Some(2 * DAY));
        let record = client.in_keyspace("system").get(Tokens::KEY).await?;
        let restored = Tokens::from_bytes(&record.ok_or("there are no tokens")?.value)?;
        assert!(restored.rights_of(&tokens()?.1, Millis(2)).is_some());
        Ok(())
    });
}

fn made(shelf: Shelf) -> Shelf {
    cluster(3).run(async |net| make(&connect(&net).await?, &shelf).await);
    shelf
}

#[test]
fn a_lost_cluster_comes_back_whole_on_fewer_nodes() {
    check(&made(Shelf::new()));
}

#[tokio::test]
async fn a_backup_of_format_1_comes_back_whole() -> Result {
    check(&load(1).await?);
    let store: Store = Target::parse(folder(1).as_os_str(), false)?.open()?;
    assert_eq!(dunlin_backup::list(&store, 9).await?.runs.len(), 2);
    Ok(())
}

#[tokio::test]
async fn an_encrypted_backup_of_format_2_comes_back_whole() -> Result {
    let identities = identities()?;
    check(&load(2).await?.encrypted(&identities[0], 0).await?);
    let store = Target::parse(folder(2).as_os_str(), false)?.open()?;
    let store = unlock(&store, &identities[1..]).await?;
    assert_eq!(dunlin_backup::list(&store, 9).await?.runs.len(), 2);
    Ok(())
}

#[tokio::test]
#[ignore = "it writes the fixture"]
async fn write_fixture() -> Result {
    let identities = identities()?;
    let shelf = made(Shelf::new().encrypted(&identities[0], 7).await?);
    add_recipient(&shelf.store, &identities[1].recipient()).await?;
    // This fails for a fixture that exists, which must never change.
    std::fs::create_dir(folder(NEWEST))?;
    let files = LocalFileSystem::new_with_prefix(folder(NEWEST))?;
    for file in shelf.files("").await? {
        files.put(&file, shelf.read(&file).await?.into()).await?;
    }
    Ok(())
}
