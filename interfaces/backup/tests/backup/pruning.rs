//! A prune leaves nothing of a backup behind for ever, and touches nothing else.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use dunlin_backup::{Error, Progress, Retention, Target, prune, verify};
use dunlin_client::{Millis, Stamp};
use dunlin_sim::Result;

use crate::interruptions::interrupt;
use crate::{SECOND, Shelf, cluster, connect, fill, fixture};

const DAY: Duration = Duration::from_secs(86_400);

#[expect(clippy::disallowed_methods, reason = "real files have real times")]
fn write(path: &Path, bytes: &[u8], age: Duration) -> Result {
    fs::create_dir_all(path.parent().ok_or("it has no folder")?)?;
    fs::write(path, bytes)?;
    Ok(File::open(path)?.set_modified(SystemTime::now() - age)?)
}

/// Copies the files into a folder, as if they were written three days ago.
async fn copy(shelf: &Shelf, root: &Path) -> Result {
    for file in shelf.files("").await? {
        write(
            &root.join(file.as_ref()),
            &shelf.read(&file).await?,
            3 * DAY,
        )?;
    }
    Ok(())
}

/// Keeps all runs, on a machine whose clock is a month ahead.
fn keep_all() -> Result<Retention> {
    let (mut retention, now) = (
        Retention::default(),
        SystemTime::UNIX_EPOCH.elapsed()? + 30 * DAY,
    );
    (retention.last, retention.now) = (99, Some(Millis(now.as_millis() as u64)));
    Ok(retention)
}

#[test]
fn runs_of_an_earlier_choice_of_keyspaces_age_out_unless_they_are_the_last_copy() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        client.create_keyspace("archived", &[]).await?;
        for name in ["default", "archived", "archived"] {
            shelf
                .backup(&client, |it| it.keyspaces = vec![name.to_owned()])
                .once()
                .await?;
        }
        client.drop_keyspace("archived").await?;
        let last = shelf.save(&client).await?;
        net.sleep(30 * SECOND).await;
        shelf.save(&client).await?;
        let (mut retention, progress) = (Retention::default(), Progress::default());
        (retention.last, retention.within) = (0, 20 * SECOND);
        assert_eq!(prune(&shelf.store, &retention, &progress).await?.runs, 2);
        let notes = progress.take_notes();
        assert!(
            notes[0].contains(&last.id.to_string()) && notes[0].contains("--keep"),
            "{notes:?}"
        );
        assert!(
            notes[1].contains("last good run of `archived`"),
            "{notes:?}"
        );
        Ok(())
    });
}

#[tokio::test]
async fn leftovers_go_from_a_folder_and_strangers_stay() -> Result {
    let folder = tempfile::tempdir()?;
    let (root, owner) = (folder.path(), Stamp::new(Millis(7), 0, 0));
    copy(&fixture::load(1).await?, root).await?;
    let leftovers = [
        format!("leases/{owner}.lease"),
        format!("leases/{owner}.lease#1"),
        format!("data/{owner}-0.segment"),
        format!("data/{owner}-1.segment#1"),
        format!("chunks/{owner}/{}#2", "0".repeat(64)),
    ]
    .map(|it| root.join(it));
    let strangers: [&[u8]; 5] = [
        b"notes",
        b"data/x#1",
        b"runs/a\nb",
        b"leases/\xff",
        b"chunks/x/y",
    ];
    let strangers = strangers.map(|it| root.join(OsStr::from_bytes(it)));
    for file in leftovers.iter().chain(&strangers) {
        write(file, b"x", 2 * DAY)?;
    }
    std::os::unix::fs::symlink(".", root.join("data/loop"))?;
    let in_flight = root.join(format!("leases/{owner}.lease#2"));
    write(&in_flight, b"x", SECOND)?;

    let (store, progress) = (
        Target::parse(root.as_ref(), false)?.open()?,
        Progress::default(),
    );
    assert_eq!(prune(&store, &keep_all()?, &progress).await?.files, 4);
    assert!(
        !leftovers.iter().any(|it| it.exists()) && !root.join(format!("chunks/{owner}")).exists()
    );
    assert!(strangers.iter().all(|it| it.exists()) && in_flight.exists());
    assert_eq!(verify(&store, 99, &progress).await?.damaged, []);
    Ok(())
}

#[test]
fn a_first_backup_that_never_ended_is_removed() -> Result {
    let folder = tempfile::tempdir()?;
    let root = folder.path();
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        fill(&client, 0..60, "old").await?;
        let slow = shelf.backup(&client, |it| {
            (it.bytes_per_second, it.segment_bytes) = (100, 50)
        });
        interrupt(&net, slow.progress(), 40, slow.once()).await;
        let refused = prune(&shelf.store, &keep_all()?, &Progress::default()).await;
        assert!(matches!(refused, Err(Error::NoRun(_))), "{refused:?}");
        copy(&shelf, root).await
    });
    let store = Target::parse(root.as_ref(), false)?.open()?;
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    assert!(
        runtime
            .block_on(prune(&store, &keep_all()?, &Progress::default()))?
            .files
            > 0
    );
    assert_eq!(fs::read_dir(root)?.count(), 0);
    Ok(())
}
