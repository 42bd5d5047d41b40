//! [`Leftovers`]: what interrupted work has left in a store.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use dunlin_protocol::Stamp;

use super::{Pruned, Retention};
use crate::error::Error;
use crate::folder;
use crate::format::{ChunkName, Claim, KeyName, LeaseName, MarkerName, Name, RunName, SegmentName};
use crate::progress::Progress;
use crate::store::Store;

/// Abandoned leases, and what only a folder can have. Find them before reading the leases.
pub(super) struct Leftovers {
    pub(super) abandoned: Vec<LeaseName>,
    temporaries: Vec<Temporary>,
    /// The owners that have a folder for their chunks, which may be empty.
    folders: Vec<Stamp>,
}

/// The file of a write that has not ended.
struct Temporary {
    path: PathBuf,
    len: u64,
    /// The owner of a segment or a chunk.
    owner: Option<Stamp>,
    is_abandoned: bool,
}

impl Leftovers {
    pub(super) async fn find(
        store: &Store,
        newest: Option<RunName>,
        retention: &Retention,
    ) -> Result<Self, Error> {
        let is_name = |it: &str| {
            owner_of(it).is_some()
                || RunName::of_text(it).is_some()
                || LeaseName::of_text(it).is_some()
                || MarkerName::of_text(it).is_some()
                || KeyName::of_text(it).is_some()
        };
        let mut files = Vec::new();
        for folder in [
            RunName::FOLDER,
            LeaseName::FOLDER,
            KeyName::FOLDER,
            SegmentName::FOLDER,
            ChunkName::FOLDER,
        ] {
            let entries = store.entries(folder, None, is_name).await?;
            files.extend(entries.into_iter().filter(|it| it.temporary.is_some()));
        }
        let folders = store.in_folder("list the backup's chunks", |root| {
            folder::owners_in(&root.join(ChunkName::FOLDER))
        });
        let (folders, leases) = (folders.await?, store.list::<LeaseName>().await?);

        // Ages go by the store's clock, so a client with a wrong one removes no live work.
        let is_old = |written, now: SystemTime| {
            now.duration_since(written)
                .is_ok_and(|it| it >= retention.abandoned_after)
        };
        let mut now = SystemTime::UNIX_EPOCH;
        if let Some(run) = newest
            && let Some(meta) = store.meta(&run.path()).await?
        {
            now = meta.last_modified.into();
        }
        if let Some(millis) = retention.now {
            let own = SystemTime::UNIX_EPOCH + Duration::from_millis(millis.0);
            let mut times = Vec::from_iter(leases.iter().map(|it| it.written));
            times.extend(files.iter().map(|it| it.written));
            if times.iter().any(|it| is_old(*it, own) && !is_old(*it, now)) {
                now = if retention.is_dry_run {
                    own
                } else {
                    // A full target refuses the probe, and needs the prune most.
                    probe_clock(store, LeaseName(Stamp::new(millis, 0, 0)))
                        .await
                        .unwrap_or(now)
                };
            }
        }
        let temporary = |it: folder::Entry| {
            Some(Temporary {
                path: it.temporary?,
                len: it.len,
                owner: owner_of(&it.name),
                is_abandoned: is_old(it.written, now),
            })
        };
        let abandoned = leases.iter().filter(|it| is_old(it.written, now));
        Ok(Self {
            abandoned: abandoned.map(|it| it.name).collect(),
            temporaries: files.into_iter().filter_map(temporary).collect(),
            folders,
        })
    }

    /// Counts and removes the temporary files and empty folders, unless their owner is `live`.
    pub(super) async fn sweep(
        mut self,
        store: &Store,
        live: &BTreeSet<Stamp>,
        is_dry_run: bool,
        pruned: &mut Pruned,
        progress: &Progress,
    ) -> Result<(), Error> {
        self.folders.retain(|it| !live.contains(it));
        self.temporaries.retain(|it| {
            let goes = it.is_abandoned || it.owner.is_some_and(|it| !live.contains(&it));
            if !goes {
                progress.note(format!(
                    "keeps {} for a day: its write may still be in flight",
                    it.path.display()
                ));
            }
            goes
        });
        pruned.files += self.temporaries.len() as u64;
        pruned.bytes += self.temporaries.iter().map(|it| it.len).sum::<u64>();
        if is_dry_run {
            return Ok(());
        }
        store
            .in_folder("delete the backup's temporary files", move |root| {
                for temporary in self.temporaries {
                    folder::optional(fs::remove_file(temporary.path))?;
                }
                for owner in self.folders {
                    // This fails unless it is empty.
                    let _ = fs::remove_dir(root.join(ChunkName::FOLDER).join(owner.to_string()));
                }
                Ok(())
            })
            .await
    }
}

fn owner_of(path: &str) -> Option<Stamp> {
    let segment = SegmentName::of_text(path).map(|it| it.owner);
    segment.or_else(|| Some(ChunkName::of_text(path)?.owner))
}

/// Reads the store's clock from an empty lease.
async fn probe_clock(store: &Store, name: LeaseName) -> Option<SystemTime> {
    store.write(name, &Claim::default()).await.ok()?;
    let meta = store.meta(&name.path()).await;
    store.delete(&[name]).await.ok()?;
    Some(meta.ok()??.last_modified.into())
}
