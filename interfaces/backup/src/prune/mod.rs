//! [`prune`]: removes old runs, and the files that nothing needs any more.
//!
//! The [history](history) says which runs stay. This part touches no file whose name a backup could
//! not have given it.

mod history;
mod leftovers;
mod needed;
mod retention;

use std::collections::BTreeMap;

use self::history::{History, Kept};
use self::leftovers::Leftovers;
use self::needed::{Needed, Present};
pub use self::retention::Retention;
use crate::catalog::Catalog;
use crate::error::Error;
use crate::format::{ChunkName, Claim, LeaseName, Name, RunName, SegmentName};
use crate::moment::utc;
use crate::progress::Progress;
use crate::store::{Listed, Store};

/// How often the leases are listed again if one of them has expired meanwhile.
const LOOKS: u32 = 20;

/// What [`prune`] has removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Pruned {
    /// The number of runs that stay.
    pub kept_runs: u64,
    /// The number of runs that were removed.
    pub runs: u64,
    /// The number of segments, chunks and temporary files that were removed.
    pub files: u64,
    /// Their length.
    pub bytes: u64,
}

/// Removes runs, and then the files that no run and no unfinished work needs. It may run beside
/// backups and restores, and may be interrupted. Its notes say what stays, and why.
///
/// # Errors
/// Fails if the store does, or if no rule keeps anything. Removes nothing if a run that stays has
/// a damaged manifest or index.
pub async fn prune(
    store: &Store,
    retention: &Retention,
    progress: &Progress,
) -> Result<Pruned, Error> {
    retention.check()?;
    let (runs, no_run) = match Catalog::of_one_cluster(store).await {
        // A first backup that never ended has left files, too.
        Err(error @ Error::NoRun(_)) => (Vec::new(), Some(error)),
        loaded => (loaded?.0, None),
    };
    // Only these may be removed. Each was written under a lease that was there before this list.
    let segments = store.list::<SegmentName>().await?;
    let chunks = store.list::<ChunkName>().await?;
    let history = History::load(store, &runs).await?;
    let leftovers = Leftovers::find(store, runs.first().copied(), retention).await?;
    let abandoned = leftovers.abandoned.clone();
    let mut reasons = history.kept(retention);
    for (_, claim) in claims(store, &abandoned).await? {
        for run in claim.runs.into_iter().filter(|run| runs.contains(run)) {
            reasons
                .entry(run)
                .or_insert_with(|| "a restore has not finished".to_owned());
        }
    }
    let mut needed = Needed::new(store);
    progress.begin(reasons.len() as u64);
    needed
        .add_runs(reasons.keys().copied().collect(), progress)
        .await?;
    let present = Present {
        segments: &segments,
        chunks: &chunks,
    };
    Box::pin(needed.keep_substitutes(&runs, &mut reasons, present, progress)).await?;
    let spans = runs.split(|run| reasons.contains_key(run));
    let spans = Vec::from_iter(spans.filter_map(describe));
    let doomed = Vec::from_iter(runs.iter().copied().filter(|it| !reasons.contains_key(it)));
    needed.runs.extend(&doomed);
    let mut pruned = Pruned {
        kept_runs: reasons.len() as u64,
        runs: doomed.len() as u64,
        ..Pruned::default()
    };
    note_kept(&reasons, progress);
    let verb = if retention.is_dry_run {
        "would remove"
    } else {
        "removes"
    };
    for (_, name) in history
        .names()
        .iter()
        .filter(|(id, _)| !needed.keyspaces.contains(id))
    {
        progress.note(format!(
            "{verb} the last backup of a keyspace that was named `{name}`"
        ));
    }
    for LeaseName(owner) in &abandoned {
        progress.note(format!(
            "{verb} what the interrupted backup or restore {owner} needs to resume"
        ));
    }
    if retention.is_dry_run {
        for span in spans {
            progress.note(format!("{verb} {span}"));
        }
    } else {
        store.delete(&doomed).await?;
        store.delete(&abandoned).await?;
    }
    // Work passes its files from a manifest to a lease, and from there to the next manifest.
    needed
        .add_runs(Catalog::load(store).await?.0, progress)
        .await?;
    let ignored = if retention.is_dry_run {
        &abandoned[..]
    } else {
        &[]
    };
    let claims = claims(store, ignored).await?;
    if let Some((LeaseName(first), _)) = claims.first() {
        let others = match claims.len() - 1 {
            0 => String::new(),
            more => format!(" and of {more} more"),
        };
        progress.note(format!(
            "keeps the files of the unfinished backup or restore {first}{others}: it can resume until its lease is a day old"
        ));
    }
    for (name, claim) in claims {
        needed.owners.extend(claim.owners.iter().chain([&name.0]));
        let reached = claim.reached.iter().flat_map(|saved| &saved.layers);
        for layer in claim.layers.iter().chain(reached) {
            match needed.add_layers([layer]).await {
                // The work cannot use such a layer either.
                Err(Error::Damaged(_)) => {}
                added => added?,
            }
        }
    }
    needed
        .add_runs(Catalog::load(store).await?.0, progress)
        .await?;
    // Without any run, other files may belong to manifests that are still being copied here.
    let is_free = |owner| {
        !needed.owners.contains(&owner)
            && (no_run.is_none() || abandoned.contains(&LeaseName(owner)))
    };
    let segments = pruned.count(segments, |it| {
        is_free(it.owner) && !needed.segments.contains(it)
    });
    let chunks = pruned.count(chunks, |it| {
        is_free(it.owner) && !needed.chunks.contains(it) && !needed.has_unknown_chunks
    });
    if !retention.is_dry_run {
        store.sync_deletes().await?;
        store.delete(&segments).await?;
        store.delete(&chunks).await?;
    }
    leftovers
        .sweep(
            store,
            &needed.owners,
            retention.is_dry_run,
            &mut pruned,
            progress,
        )
        .await?;
    no_run
        .filter(|_| abandoned.is_empty() && pruned.files == 0)
        .map_or(Ok(pruned), Err)
}

/// Says which runs stay, in one note for each reason.
fn note_kept(kept: &Kept, progress: &Progress) {
    let mut reasons = BTreeMap::<_, Vec<_>>::new();
    for (run, reason) in kept.iter().rev() {
        reasons.entry(reason).or_default().push(*run);
    }
    for (reason, runs) in reasons {
        let span = describe(&runs).unwrap_or_default();
        progress.note(match runs.len() {
            1 => format!("keeps {span}: {reason}"),
            count => format!("keeps {count} of the {span}: {reason}"),
        });
    }
}

/// Names consecutive runs, of which the newest is first.
fn describe(runs: &[RunName]) -> Option<String> {
    let name = |run: &RunName| format!("{} ({})", run.id, utc(run.ended));
    match runs {
        [] => None,
        [run] => Some(format!("run {}", name(run))),
        [last, .., first] => Some(format!("runs {} to {}", name(first), name(last))),
    }
}

impl Pruned {
    /// Returns the files that go, and counts them.
    fn count<N: Name>(&mut self, mut files: Vec<Listed<N>>, goes: impl Fn(&N) -> bool) -> Vec<N> {
        files.retain(|file| goes(&file.name));
        self.files += files.len() as u64;
        self.bytes += files.iter().map(|file| file.len).sum::<u64>();
        files.into_iter().map(|file| file.name).collect()
    }
}

/// Reads all leases but these.
async fn claims(store: &Store, ignored: &[LeaseName]) -> Result<Vec<(LeaseName, Claim)>, Error> {
    'look: for _ in 0..LOOKS {
        let mut claims = Vec::new();
        let leases = store.list::<LeaseName>().await?;
        for Listed { name, .. } in leases.into_iter().filter(|it| !ignored.contains(&it.name)) {
            match store.read(name).await? {
                Some(claim) => claims.push((name, claim)),
                // It may have passed its files on to a lease that the list lacks.
                None => continue 'look,
            }
        }
        return Ok(claims);
    }
    let message = "backups begin and end faster than their leases can be read";
    Err(Error::Overtaken(message.to_owned()))
}
