//! [`prune`]: removes old runs, and the files that nothing needs any more.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use dunlin_protocol::{KeyspaceId, Millis, Stamp};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::catalog::{Catalog, manifests};
use crate::error::Error;
use crate::format::{ChunkName, Claim, Extent, Layer, LeaseName, Name, RunName, SegmentName};
use crate::layer::indexes;
use crate::moment::utc;
use crate::progress::Progress;
use crate::store::{Listed, READS, Store, missing};

/// How often the leases are listed again if one of them has ended meanwhile.
const LOOKS: u32 = 20;

/// Which runs stay: those that any rule keeps, and always the newest one.
///
/// Runs of different choices of keyspaces count apart. Times count back from the newest run, so
/// nothing more is removed once backups have stopped.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Retention {
    /// Keeps all runs that ended at most this long before the newest one.
    pub within: Duration,
    /// The present time, if the caller has a clock. `within` counts back from it if the newest run
    /// claims to be later, so that a run with a wrong time does not displace all others.
    pub now: Option<Millis>,
    /// Keeps so many of the newest runs.
    pub last: usize,
    /// Keeps the last run of each of so many hours that have one.
    pub hourly: usize,
    /// The same for days in UTC.
    pub daily: usize,
    /// Unfinished work that has given no sign of life for this long is removed.
    pub abandoned_after: Duration,
    /// Whether to count only, and remove nothing.
    pub is_dry_run: bool,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            within: Duration::ZERO,
            now: None,
            last: 1,
            hourly: 0,
            daily: 0,
            abandoned_after: Duration::from_secs(24 * 3_600),
            is_dry_run: false,
        }
    }
}

/// What [`prune`] has removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Pruned {
    /// The number of runs that stay.
    pub kept_runs: u64,
    /// The number of runs that were removed.
    pub runs: u64,
    /// The number of segments and chunks that were removed.
    pub files: u64,
    /// Their length.
    pub bytes: u64,
}

/// The files that are needed.
struct Needed<'a> {
    store: &'a Store,
    /// The runs that were looked at.
    runs: BTreeSet<RunName>,
    layers: BTreeSet<Extent>,
    segments: BTreeSet<SegmentName>,
    chunks: BTreeSet<ChunkName>,
    /// The keyspaces of those runs that stay.
    keyspaces: BTreeSet<KeyspaceId>,
    /// Those whose files are all needed.
    owners: BTreeSet<Stamp>,
}

/// Removes runs, and then the files that no run and no unfinished work needs. It may run beside
/// backups and restores, and may be interrupted.
///
/// # Errors
/// Fails if the store does, or if no rule keeps anything. Removes nothing if a run that stays lacks
/// a file, or has a damaged manifest or index.
pub async fn prune(
    store: &Store,
    retention: &Retention,
    progress: &Progress,
) -> Result<Pruned, Error> {
    retention.check()?;
    let catalog = Catalog::of_one_cluster(store).await?;
    let runs = &catalog.0;
    // Only these may be removed. Each was written under a lease that was there before this list.
    let segments = store.list::<SegmentName>().await?;
    let chunks = store.list::<ChunkName>().await?;
    let abandoned = abandoned(store, runs[0], retention.abandoned_after).await?;
    let mut kept = retention.kept(runs);
    let (fullest, keyspaces) = survey(store, &catalog).await?;
    for run in fullest {
        if kept.insert(run) {
            progress.note(format!(
                "run {} stays until later runs build on what `--full` has read",
                run.id
            ));
        }
    }
    for (_, claim) in claims(store, &abandoned).await? {
        for run in claim.runs.into_iter().filter(|run| kept.insert(*run)) {
            progress.note(format!(
                "run {} stays for a restore that has not ended",
                run.id
            ));
        }
    }
    let spans = runs.split(|run| kept.contains(run));
    let spans = Vec::from_iter(spans.filter_map(describe));
    let (kept, doomed): (Vec<_>, Vec<_>) = runs.iter().partition(|it| kept.contains(it));
    let mut needed = Needed {
        store,
        runs: doomed.iter().copied().collect(),
        layers: BTreeSet::new(),
        segments: BTreeSet::new(),
        chunks: BTreeSet::new(),
        keyspaces: BTreeSet::new(),
        owners: BTreeSet::new(),
    };
    let mut pruned = Pruned {
        kept_runs: kept.len() as u64,
        runs: doomed.len() as u64,
        ..Pruned::default()
    };
    progress.begin(pruned.kept_runs);
    needed.add_runs(kept.clone(), progress).await?;
    let found = require(&needed.segments, &segments).and(require(&needed.chunks, &chunks));
    explain(store, &kept, found).await?;
    let verb = if retention.is_dry_run {
        "would remove"
    } else {
        "removes"
    };
    for (_, name) in keyspaces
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
    for (name, claim) in claims(store, ignored).await? {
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
    let is_free = |owner| !needed.owners.contains(&owner);
    let segments = pruned.count(segments, |it| {
        is_free(it.owner) && !needed.segments.contains(it)
    });
    let chunks = pruned.count(chunks, |it| {
        is_free(it.owner) && !needed.chunks.contains(it)
    });
    if !retention.is_dry_run {
        store.sync_deletes().await?;
        store.delete(&segments).await?;
        store.delete(&chunks).await?;
    }
    Ok(pruned)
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

impl Retention {
    /// Checks that a rule keeps something.
    ///
    /// # Errors
    /// Fails with [`Error::Invalid`] if all of them are zero.
    pub fn check(&self) -> Result<(), Error> {
        if self.within.is_zero() && [self.last, self.hourly, self.daily] == [0; 3] {
            let message = "a rule of 0 keeps nothing, and there is no other: add one, such as `--keep 7d`, or `--keep-last 1` for the newest run alone";
            return Err(Error::Invalid(message.to_owned()));
        }
        Ok(())
    }

    /// Returns the runs that stay, of these with the newest first.
    fn kept(&self, runs: &[RunName]) -> BTreeSet<RunName> {
        let mut scopes = BTreeMap::<_, Vec<_>>::new();
        for run in runs {
            scopes.entry(run.scope).or_default().push(*run);
        }
        let mut kept = BTreeSet::new();
        for runs in scopes.values() {
            kept.extend(runs.iter().take(self.last.max(1)));
            let newest = runs[0].ended.min(self.now.unwrap_or(Millis::MAX));
            let from = newest.minus(self.within);
            kept.extend(
                runs.iter()
                    .filter(|it| it.ended >= from && !self.within.is_zero()),
            );
            for (count, millis) in [(self.hourly, 3_600_000), (self.daily, 86_400_000)] {
                let mut periods = BTreeSet::new();
                let lasts = runs.iter().filter(|it| periods.insert(it.ended.0 / millis));
                kept.extend(lasts.take(count));
            }
        }
        kept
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

impl Needed<'_> {
    async fn add_runs(&mut self, mut runs: Vec<RunName>, progress: &Progress) -> Result<(), Error> {
        runs.retain(|run| self.runs.insert(*run));
        let read = self.read_runs(runs.clone(), progress).await;
        explain(self.store, &runs, read).await
    }

    async fn read_runs(&mut self, runs: Vec<RunName>, progress: &Progress) -> Result<(), Error> {
        let (mut read, mut layers) = (manifests(self.store, runs), Vec::new());
        while let Some((name, manifest)) = read.next().await {
            // A lease that was not listed yet may have taken over its files.
            let manifest = manifest?.ok_or_else(|| overtaken(name))?;
            self.keyspaces
                .extend(manifest.keyspaces.iter().map(|it| it.id));
            let named = manifest
                .keyspaces
                .into_iter()
                .flat_map(|saved| saved.layers);
            layers.extend(named.filter(|layer| !self.layers.contains(&layer.head)));
            if layers.len() >= READS * READS {
                self.add_layers(&std::mem::take(&mut layers)).await?;
            }
            progress.step(1);
        }
        self.add_layers(&layers).await
    }

    async fn add_layers(&mut self, layers: impl IntoIterator<Item = &Layer>) -> Result<(), Error> {
        let heads = layers.into_iter().map(|layer| layer.head);
        let heads: Vec<_> = heads.filter(|head| self.layers.insert(*head)).collect();
        let store = self.store;
        let mut layers = stream::iter(heads)
            .map(|it| indexes(store, it))
            .buffered(READS);
        while let Some(mut indexes) = layers.try_next().await? {
            while let Some((extent, index)) = indexes.try_next().await? {
                self.segments.insert(extent.segment);
                self.chunks.extend(index.chunks);
            }
        }
        Ok(())
    }
}

/// Returns the newest run with the highest origin, for each keyspace that is still saved. A full
/// run has a lower id than the runs that began while it went on, and these may need damaged files.
///
/// Also returns the latest name of each keyspace that any run has.
async fn survey(
    store: &Store,
    catalog: &Catalog,
) -> Result<(Vec<RunName>, BTreeMap<KeyspaceId, String>), Error> {
    let mut names = BTreeMap::new();
    let (heads, mut saved_now) = (catalog.heads(), BTreeSet::new());
    let (mut read, mut best) = (manifests(store, catalog.0.clone()), BTreeMap::new());
    while let Some((run, manifest)) = read.next().await {
        let manifest = match manifest {
            Err(Error::Damaged(_)) => None,
            read => read?,
        };
        for saved in manifest.into_iter().flat_map(|it| it.keyspaces) {
            saved_now.extend(heads.contains(&run).then_some(saved.id));
            let best = best.entry(saved.id).or_insert((saved.origin, run));
            *best = (*best).max((saved.origin, run));
            names.entry(saved.id).or_insert(saved.name);
        }
    }
    Ok((saved_now.iter().map(|id| best[id].1).collect(), names))
}

/// Tells damage of these runs from what another prune has done to them.
async fn explain(store: &Store, runs: &[RunName], found: Result<(), Error>) -> Result<(), Error> {
    if let Err(Error::Damaged(_)) = found {
        let left = BTreeSet::from_iter(Catalog::load(store).await?.0);
        if let Some(gone) = runs.iter().find(|run| !left.contains(run)) {
            return Err(overtaken(*gone));
        }
    }
    found
}

fn overtaken(run: RunName) -> Error {
    Error::Overtaken(format!(
        "another prune has removed run {} meanwhile",
        run.id
    ))
}

fn require<N: Name>(needed: &BTreeSet<N>, listed: &[Listed<N>]) -> Result<(), Error> {
    let is_missing = |name: &&N| listed.binary_search_by_key(*name, |it| it.name).is_err();
    match needed.iter().find(is_missing) {
        Some(name) => Err(missing(&name.path())),
        None => Ok(()),
    }
}

/// Returns the leases that were last written this long before a manifest. Both times are the
/// store's, so no clock of a client counts.
async fn abandoned(store: &Store, run: RunName, after: Duration) -> Result<Vec<LeaseName>, Error> {
    let leases = store.list::<LeaseName>().await?;
    let Some(newest) = store.meta(&run.path()).await? else {
        return Ok(Vec::new());
    };
    let old = leases.into_iter().filter(|lease| {
        let silence = SystemTime::from(newest.last_modified).duration_since(lease.written);
        silence.is_ok_and(|silence| silence >= after)
    });
    Ok(old.map(|lease| lease.name).collect())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_keeps_its_runs_for_each_choice_of_keyspaces() {
        let run = |minute: u64, scope| RunName {
            id: Stamp::new(Millis(minute * 60_000), 0, 0),
            ended: Millis(minute * 60_000),
            cluster: 0,
            scope,
        };
        let minutes = [2_950, 2_945, 2_900, 2_890, 2_000, 1_500, 30];
        let runs = [&minutes.map(|it| run(it, 0))[..], &[run(20, 7)]].concat();
        let check = |change: fn(&mut Retention), expected: &[u64]| {
            let mut retention = Retention::default();
            change(&mut retention);
            let kept = retention.kept(&runs).into_iter().rev();
            assert_eq!(Vec::from_iter(kept.map(|it| it.ended.0 / 60_000)), expected);
        };
        check(|it| it.last = 0, &[2_950, 20]);
        check(|it| it.last = 2, &[2_950, 2_945, 20]);
        check(
            |it| it.within = Duration::from_secs(3_000),
            &[2_950, 2_945, 2_900, 20],
        );
        check(
            |it| (it.within, it.now) = (Duration::from_secs(60), Some(Millis(2_001 * 60_000))),
            &[2_950, 2_945, 2_900, 2_890, 2_000, 20],
        );
        check(|it| it.hourly = 3, &[2_950, 2_900, 2_000, 20]);
        check(|it| it.daily = 9, &[2_950, 2_000, 30, 20]);
    }
}
