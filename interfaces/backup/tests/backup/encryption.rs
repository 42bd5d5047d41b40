//! An encrypted target reveals nothing, works like a plain one, and never mixes with one.

use std::time::Duration;

use dunlin_backup::{Identity, Progress, Retention, list, prune, unlock};
use dunlin_client::Millis;
use dunlin_protocol::{Rights, Tokens};
use dunlin_sim::Result;
use object_store::ObjectStoreExt;
use tokio::time::{sleep, timeout};

use crate::{SECOND, Shelf, assert_refused, cluster, connect, contents, fill, fixture, noise};

/// Returns all names and bytes, and the content of every zstd frame in them.
async fn visible(shelf: &Shelf) -> Result<Vec<u8>> {
    let mut all = Vec::new();
    for (file, bytes) in shelf.snapshot().await? {
        for rest in (0..bytes.len()).map(|at| &bytes[at..]) {
            if let Ok(len) = zstd::zstd_safe::find_frame_compressed_size(rest) {
                all.extend(zstd::decode_all(&rest[..len]).unwrap_or_default());
            }
        }
        all.extend(file.as_ref().bytes().chain(bytes));
    }
    Ok(all)
}

#[test]
fn the_bucket_shows_no_key_value_token_or_plain_hash() {
    cluster(1).run(async |net| {
        let (client, identity) = (connect(&net).await?, Identity::generate());
        let (large, mut tokens) = (noise(2_000, 1), Tokens::default());
        tokens.create(
            "the-token",
            [9; 32],
            Rights::default(),
            Millis(1),
            Millis::NONE,
        )?;
        let tokens = tokens.to_bytes()?;
        client
            .in_keyspace("system")
            .put(Tokens::KEY, tokens.clone())
            .await?;
        client.create_keyspace("the-keyspace", &[]).await?;
        let client = client.in_keyspace("the-keyspace");
        client
            .put("the-key", "the-value")
            .attribute("the-name", "the-text")
            .await?;
        client.put("large", large.clone()).await?;

        let hash = blake3::hash(&large[..1 << 10]);
        let [a, b, c, d, ..] = *blake3::hash(b"the-keyspace").as_bytes();
        let words = "the-token the-keyspace the-key the-value the-name the-text is_full";
        let mut secrets = Vec::from_iter(words.split(' ').map(Vec::from));
        secrets.extend([&tokens[..], &large[..16], hash.as_bytes()].map(Vec::from));
        secrets.push(hash.to_hex()[..16].into());
        secrets.push(format!("{:08x}", u32::from_le_bytes([a, b, c, d])).into());

        let encrypted = Shelf::new().encrypted(&identity, 1).await?;
        // The plain target proves that the scan would find each secret.
        for (shelf, is_plain) in [(Shelf::new(), true), (encrypted, false)] {
            shelf.save(&client).await?;
            let named = || shelf.backup(&client, |it| it.keyspaces = vec!["the-keyspace".into()]);
            named().once().await?;
            shelf
                .objects
                .config_mut(|it| it.wait_put_per_call = 10 * SECOND);
            assert!(
                timeout(15 * SECOND, Box::pin(named().once()))
                    .await
                    .is_err()
            );
            assert_eq!(
                shelf.files("leases").await?.len(),
                2 - usize::from(is_plain)
            );
            let all = visible(&shelf).await?;
            let shows = |secret: &[u8]| all.windows(secret.len()).any(|it| it == secret);
            for secret in &secrets {
                assert_eq!(shows(secret), is_plain, "{}", secret.escape_ascii());
            }
            assert!(!shows(&[1; 32]) && !shows(identity.recipient().to_string().as_bytes()));
        }
        Ok(())
    });
}

#[test]
fn a_follower_merges_and_shares_chunks_until_its_key_file_is_lost() {
    cluster(1).run(async |net| {
        let client = connect(&net).await?;
        let shelf = Shelf::new().encrypted(&Identity::generate(), 1).await?;
        let marker = shelf.files("leases").await?;
        let mut follower = shelf.backup(&client, |it| (it.period, it.merged_layers) = (SECOND, 2));
        for round in 0..6 {
            fill(&client, round..round + 3, "a").await?;
            client.put(format!("large{round}"), noise(2_000, 0)).await?;
            assert_eq!(follower.next().await?.is_full, round == 0);
        }
        let (run, mut retention) = (follower.next().await?, Retention::default());
        retention.abandoned_after = Duration::ZERO;
        assert!(
            prune(&shelf.store, &retention, &Progress::default())
                .await?
                .files
                > 0
        );
        assert_eq!(shelf.files("chunks").await?.len(), 2);
        assert!(shelf.files("leases").await?.contains(&marker[0]));
        assert_eq!(shelf.verify().await?.damaged, []);
        assert_eq!(
            shelf.contents(&client, &run).await?,
            contents(&client, "default").await?
        );

        let file = shelf.files("keys").await?.remove(0);
        let intact = shelf.read(&file).await?;
        shelf.write(&file, &intact[..99]).await?;
        assert_refused(follower.next().await, "no longer opens");
        shelf.write(&file, &intact).await?;
        follower.next().await?;

        shelf.objects.delete(&file).await?;
        assert_refused(follower.next().await, "no longer a recipient");
        Ok(())
    });
}

#[test]
fn a_missing_or_wrong_key_changes_nothing() {
    cluster(1).run(async |net| {
        let (client, identity) = (connect(&net).await?, Identity::generate());
        client.put("k", "v").await?;
        let (retention, progress) = (Retention::default(), Progress::default());
        let refuses = async |shelf: &Shelf, said: &str| -> Result {
            let before = shelf.snapshot().await?;
            assert_refused(shelf.save(&client).await, said);
            assert_refused(
                shelf.backup(&client, |it| it.is_full = true).once().await,
                said,
            );
            assert_refused(shelf.plan(&client, |_| ()).await, said);
            assert_refused(list(&shelf.store, 9).await, said);
            assert_refused(shelf.verify().await, said);
            assert_refused(prune(&shelf.store, &retention, &progress).await, said);
            assert!(shelf.snapshot().await? == before);
            Ok(())
        };
        let (bare, plain) = (Shelf::new(), Shelf::new());
        let shelf = bare.encrypted(&identity, 1).await?;
        refuses(&bare, "--identity").await?;
        for shelf in [&shelf, &shelf, &plain] {
            shelf.save(&client).await?;
        }
        refuses(&bare, "--identity").await?;
        assert_refused(
            bare.encrypted(&Identity::generate(), 2).await,
            "not a recipient",
        );
        assert_refused(plain.encrypted(&identity, 2).await, "not encrypted");

        bare.objects.delete(&bare.files("keys").await?[0]).await?;
        refuses(&bare, "--identity").await?;
        assert_refused(bare.encrypted(&identity, 2).await, "lost its key files");

        // The key file of another target fits the identity, but not the runs.
        let other = Shelf::new().encrypted(&identity, 3).await?;
        let file = other.files("keys").await?.remove(0);
        for (shelf, said) in [(bare, "another target"), (plain, "is not encrypted, but")] {
            shelf.write(&file, &other.read(&file).await?).await?;
            refuses(&shelf.encrypted(&identity, 2).await?, said).await?;
        }
        Ok(())
    });
}

#[test]
fn a_plain_and_an_encrypted_first_run_never_both_begin() {
    cluster(1).run(async |net| {
        let (client, identity) = (connect(&net).await?, Identity::generate());
        let mut outcomes = Vec::new();
        for delay in 0..7 {
            let shelf = Shelf::new();
            shelf
                .objects
                .config_mut(|it| it.wait_put_per_call = 2 * SECOND);
            let (plain, encrypted) = tokio::join!(
                async {
                    sleep(delay * SECOND).await;
                    Box::pin(shelf.save(&client)).await.is_ok()
                },
                async {
                    sleep(3 * SECOND).await;
                    shelf.encrypted(&identity, 1).await.is_ok()
                }
            );
            assert!(!(plain && encrypted), "{delay}");
            assert_eq!(shelf.files("leases").await?.len(), usize::from(encrypted));
            outcomes.push((plain, encrypted));
        }
        assert!(outcomes.contains(&(true, false)) && outcomes.contains(&(false, true)));
        Ok(())
    });
}

#[tokio::test]
async fn a_valid_checksum_hides_no_change() -> Result {
    let mut shelf = fixture::load(2).await?;
    shelf.store = unlock(&shelf.store, &fixture::identities()?[..1]).await?;
    for folder in ["chunks", "keys", "runs"] {
        let file = shelf.files(folder).await?.remove(0);
        let intact = shelf.read(&file).await?;
        let body = &intact[..intact.len() - 32];
        let mut flipped = body.to_vec();
        flipped[60] ^= 1;
        for body in [&flipped, &body[..body.len() - 1], &body[..20]] {
            shelf
                .write(&file, &[body, blake3::hash(body).as_bytes()].concat())
                .await?;
            assert_eq!(shelf.verify().await?.damaged[0].file, file.as_ref());
        }
        shelf.write(&file, &intact).await?;
    }
    Ok(())
}
