//! Damaged files are named, never restored, and replaced by a full run.

use dunlin_backup::{BackupOptions, Error, Progress, Retention, prune};
use dunlin_client::Stamp;
use object_store::ObjectStoreExt;
use object_store::path::Path;

use crate::interruptions::interrupt;
use crate::{SECOND, Shelf, cluster, connect, contents, fill, fixture, noise};

#[tokio::test]
async fn any_damage_of_any_file_is_named() -> dunlin_sim::Result {
    damage_each_file(&fixture::load(1).await?).await?;
    let identity = &fixture::identities()?[0];
    damage_each_file(&fixture::load(2).await?.encrypted(identity, 0).await?).await
}

async fn damage_each_file(shelf: &Shelf) -> dunlin_sim::Result {
    assert_eq!(shelf.verify().await?.damaged, []);
    let mut files = Vec::new();
    for folder in ["chunks", "data", "runs"] {
        files.extend(shelf.files(folder).await?);
    }
    for (at, file) in files.iter().enumerate() {
        let intact = shelf.read(file).await?;
        let flipped = |at: usize| {
            let mut bytes = intact.clone();
            bytes[at] ^= 4;
            Some(bytes)
        };
        let mut cases = [0, 8, intact.len() / 3, intact.len() - 1]
            .map(flipped)
            .to_vec();
        cases.extend([0, intact.len() - 1].map(|len| Some(intact[..len].to_vec())));
        cases.push(Some([&intact[..], b"more"].concat()));
        cases.push(Some(shelf.read(&files[(at + 1) % files.len()]).await?));
        // A run without its manifest does not exist.
        cases.extend((!file.as_ref().starts_with("runs")).then_some(None));
        for (case, bytes) in cases.into_iter().enumerate() {
            match bytes {
                Some(bytes) => shelf.write(file, &bytes).await?,
                None => shelf.objects.delete(file).await?,
            }
            let found = shelf.verify().await?;
            let named = Vec::from_iter(found.damaged.iter().map(|it| it.file.as_str()));
            assert_eq!(named, [file.as_ref()], "case {case}");
            assert!(!found.broken_runs.is_empty());
        }
        shelf.write(file, &intact).await?;
    }
    Ok(())
}

#[test]
fn damage_stops_a_restore_until_a_full_run() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        fill(&client, 0..9, "a").await?;
        client.put("large", noise(2_000, 0)).await?;
        shelf.save(&client).await?;
        let run = shelf.save(&client).await?;
        let chunk = shelf.files("chunks").await?.remove(0);
        shelf.objects.delete(&chunk).await?;
        let names_it = |error: Option<Error>| matches!(error, Some(Error::Damaged(it)) if it.file == chunk.as_ref());
        assert!(names_it(shelf.restore_as(&client, &run, "copy").await.err()));
        assert!(client.refresh_topology().await?.keyspace_named("copy").is_none());
        let (retention, progress) = (Retention::default(), Progress::default());

        let full = shelf.backup(&client, |it| it.is_full = true).once().await?;
        assert_eq!(shelf.verify().await?.newest_sound_run, Some(full.id));
        // A run also detects automatically that it has nothing to build on.
        let manifest = shelf.files("runs").await?.remove(2);
        // This one is also dated in the future, which raises later ids and no later time.
        let future = Stamp::new(full.ended + 86_400 * SECOND, 0, 0);
        let name = manifest.as_ref().replace(&full.id.to_string(), &future.to_string());
        let name = name.replace(&full.ended.0.to_string(), &future.wall().0.to_string());
        shelf.objects.delete(&manifest).await?;
        shelf.write(&name.into(), b"rot").await?;
        let healed = shelf.save(&client).await?;
        assert!(healed.is_full && healed.id > future);
        assert!(healed.ended < full.ended + 60 * SECOND, "{healed:?}");
        assert_eq!(prune(&shelf.store, &retention, &progress).await?.runs, 3);
        assert_eq!(shelf.files("").await?.len(), 4, "a manifest, a segment, two chunks");
        assert_eq!(shelf.contents(&client, &healed).await?, contents(&client, "default").await?);
        Ok(())
    });
}

#[test]
fn a_full_run_beside_a_follower_stays_until_a_run_builds_on_it() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        client.put("k", "v").await?;
        let mut follower = shelf.backup(&client, |it| it.period = SECOND);
        follower.next().await?;
        let old = shelf.files("data").await?.remove(0);
        let full = shelf.backup(&client, |it| it.is_full = true).once().await?;
        assert!(follower.next().await?.id > full.id);
        let (retention, progress) = (Retention::default(), Progress::default());
        assert_eq!(
            prune(&shelf.store, &retention, &progress).await?.kept_runs,
            2
        );
        shelf.save(&client).await?;
        assert_eq!(
            prune(&shelf.store, &retention, &progress).await?.kept_runs,
            1
        );
        assert!(!shelf.files("data").await?.contains(&old));
        Ok(())
    });
}

/// Runs the fuzz target on the data inside the checksums, with one byte changed at a time.
#[tokio::test]
async fn no_mutation_makes_a_decoder_panic() -> dunlin_sim::Result {
    let shelf = fixture::load(1).await?;
    let mut decoded = 0;
    for file in [shelf.files("runs").await?, shelf.files("data").await?].concat() {
        dunlin_backup::fuzzing::decode(file.filename().unwrap_or_default().as_bytes());
        let bytes = shelf.read(&file).await?;
        let frames = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"\x28\xb5\x2f\xfd"));
        for start in frames {
            let len = zstd::zstd_safe::find_frame_compressed_size(&bytes[start..]);
            let frame = &bytes[start..start + len.map_err(|_| "it is no frame")?];
            let content = zstd::decode_all(frame)?;
            for at in (0..content.len()).step_by(7) {
                let mut mutated = content.clone();
                mutated[at] = [0, 0x7f, 0xdd, 0xff][at % 4];
                dunlin_backup::fuzzing::decode(&mutated);
                decoded += 1;
            }
        }
    }
    assert!(decoded > 200, "{decoded}");
    Ok(())
}

/// Flips a bit in the first block of a segment, or in a chunk.
async fn rot(shelf: &Shelf, file: &Path) -> dunlin_sim::Result {
    let mut bytes = shelf.read(file).await?;
    bytes[12] ^= 4;
    shelf.write(file, &bytes).await
}

#[test]
fn a_run_builds_on_no_corrupt_or_missing_file() {
    cluster(1).run(async |net| {
        let client = connect(&net).await?;
        fill(&client, 0..9, "a").await?;
        client.put("large", noise(2_000, 0)).await?;
        client.create_keyspace("other", &[]).await?;
        fill(&client.in_keyspace("other"), 0..50, "a").await?;
        net.sleep(5 * SECOND).await;
        for (folder, is_deleted) in [
            ("data", false),
            ("data", true),
            ("chunks", false),
            ("chunks", true),
        ] {
            let shelf = Shelf::new();
            let only = |it: &mut BackupOptions| it.keyspaces = vec!["default".to_owned()];
            shelf.backup(&client, only).once().await?;
            let file = shelf.files(folder).await?.remove(0);
            shelf.save(&client).await?;
            if is_deleted {
                shelf.objects.delete(&file).await?;
            } else {
                rot(&shelf, &file).await?;
            }
            shelf
                .backup(&client, |it| it.verifies = false)
                .once()
                .await?;
            assert_eq!(shelf.verify().await?.newest_sound_run, None);
            let backup = shelf.backup(&client, |_| ());
            let (progress, run) = (backup.progress(), backup.once().await?);
            assert!(progress.take_notes().concat().contains(file.as_ref()));
            assert_eq!(run.changes, 10, "the other keyspace is not read again");
            assert_eq!(shelf.verify().await?.newest_sound_run, Some(run.id));
        }
        Ok(())
    });
}

#[test]
fn a_run_reuses_no_corrupt_chunk_of_another_keyspace_or_an_unfinished_run() {
    cluster(1).run(async |net| {
        let client = connect(&net).await?;
        client.create_keyspace("other", &[]).await?;
        for client in [&client, &client.in_keyspace("other")] {
            fill(client, 0..200, "a").await?;
            for seed in 0..8 {
                client
                    .put(format!("large{seed}"), noise(2_000, seed))
                    .await?;
            }
        }
        net.sleep(5 * SECOND).await;
        for is_finished in [true, false] {
            let shelf = Shelf::new();
            if is_finished {
                shelf.save(&client).await?;
            } else {
                let slow = shelf.backup(&client, |it| it.bytes_per_second = 4_000);
                interrupt(&net, slow.progress(), 150, slow.once()).await;
            }
            rot(&shelf, &shelf.files("chunks").await?[0]).await?;
            let only = |it: &mut BackupOptions| it.keyspaces = vec!["default".to_owned()];
            let run = shelf.backup(&client, only).once().await?;
            assert_eq!(shelf.verify().await?.newest_sound_run, Some(run.id));
        }
        Ok(())
    });
}

#[test]
fn a_follower_replaces_a_corrupt_layer() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        fill(&client, 0..9, "a").await?;
        shelf.save(&client).await?;
        rot(&shelf, &shelf.files("data").await?[0]).await?;
        let mut follower = shelf.backup(&client, |_| ());
        follower.next().await?;
        let run = follower.next().await?;
        assert_eq!(shelf.verify().await?.newest_sound_run, Some(run.id));
        Ok(())
    });
}

#[test]
fn a_prune_passes_a_missing_file_and_keeps_the_last_run_that_has_all() {
    cluster(1).run(async |net| {
        let client = connect(&net).await?;
        for folder in ["chunks", "data"] {
            let (shelf, mut runs, mut old) = (Shelf::new(), Vec::new(), Vec::new());
            for seed in 0..3 {
                old = shelf.files(folder).await?;
                client.put("large", noise(2_000, seed)).await?;
                runs.push(
                    shelf
                        .backup(&client, |it| it.is_full = true)
                        .once()
                        .await?
                        .id,
                );
            }
            let mut files = shelf.files(folder).await?;
            files.retain(|it| !old.contains(it));
            let (file, bytes) = (&files[0], shelf.read(&files[0]).await?);
            let (retention, progress) = (Retention::default(), Progress::default());
            if folder == "data" {
                shelf.write(file, &bytes[..bytes.len() - 1]).await?;
                let stopped = prune(&shelf.store, &retention, &progress).await;
                assert!(matches!(stopped, Err(Error::Damaged(_))), "{stopped:?}");
            }
            shelf.objects.delete(file).await?;
            let pruned = prune(&shelf.store, &retention, &progress).await?;
            assert_eq!((pruned.runs, pruned.kept_runs), (1, 2));
            assert!(pruned.files > 0 && progress.take_notes().concat().contains(file.as_ref()));
            assert_eq!(shelf.verify().await?.newest_sound_run, Some(runs[1]));
            // The broken run's other files have stayed.
            shelf.write(file, &bytes).await?;
            assert_eq!(shelf.verify().await?.damaged, []);
        }
        Ok(())
    });
}

#[test]
fn only_a_weekly_run_reads_all_that_it_builds_on() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        fill(&client, 0..50, "a").await?;
        client.put("large", noise(200_000, 0)).await?;
        net.sleep(5 * SECOND).await;
        shelf.save(&client).await?;
        let mut read = Vec::new();
        for _ in 0..4 {
            net.sleep(20 * SECOND).await;
            // The 200 chunks are read eight at a time.
            shelf
                .objects
                .config_mut(|it| it.wait_get_per_call = SECOND / 5);
            let (began, backup) = (
                net.elapsed(),
                shelf.backup(&client, |it| it.verify_period = 55 * SECOND),
            );
            backup.once().await?;
            read.push(net.elapsed() - began > 5 * SECOND);
        }
        assert_eq!(read, [false, false, true, false]);
        Ok(())
    });
}
