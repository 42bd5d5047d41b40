//! [`History`]: which keyspaces the runs have, and so which runs stay and why.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::{DataId, Epoch, KeyspaceId, Millis, NodeId, Stamp};
use futures_util::StreamExt;

use super::Retention;
use crate::catalog::ranked;
use crate::error::Error;
use crate::format::{Choice, Manifest, Name, RunName};
use crate::run::{Skipped, is_reused};
use crate::store::Store;

/// How long the last held run and the last run before a loss stay, whatever the rules say.
const GRACE: Duration = Duration::from_secs(7 * 86_400);

/// The runs that stay, each with a reason.
pub(super) type Kept = BTreeMap<RunName, String>;

/// All runs, the [best](ranked) first. Runs with the same contents share them.
pub(super) struct History(Vec<(RunName, Arc<Contents>)>);

/// What a prune needs of a manifest.
#[derive(PartialEq)]
struct Contents {
    choice: Choice,
    /// The name, the origin and the creation time of each keyspace.
    saved: BTreeMap<KeyspaceId, (String, Stamp, Option<Millis>)>,
    skipped: Vec<Skipped>,
    has_tokens: bool,
    is_held: bool,
    /// Whether it only prepares a held run, or was made without a majority.
    is_provisional: bool,
    /// For each keyspace that may have lost writes, the last run that found this.
    losses: BTreeSet<(KeyspaceId, Stamp)>,
    last_loss: (Epoch, Epoch),
    epoch: Epoch,
    members: BTreeMap<NodeId, DataId>,
}

impl Contents {
    /// A run without a readable manifest has nothing.
    fn of(run: RunName, manifest: Option<&Manifest>) -> Self {
        let saved = manifest.iter().flat_map(|it| &it.keyspaces);
        let skipped = manifest.iter().flat_map(|it| &it.skipped).cloned();
        Self {
            choice: manifest.map_or(Choice::of(run.scope), Manifest::choice),
            losses: (saved.clone())
                .filter_map(|it| Some((it.id, it.loss?)))
                .collect(),
            last_loss: manifest.map(|it| it.last_loss).unwrap_or_default(),
            epoch: manifest.map(|it| it.epoch).unwrap_or_default(),
            members: manifest.map(|it| it.members.clone()).unwrap_or_default(),
            saved: saved
                .map(|it| (it.id, (it.name.clone(), it.origin, it.created)))
                .collect(),
            skipped: skipped
                .map(|it| Skipped {
                    reason: String::new(),
                    ..it
                })
                .collect(),
            has_tokens: manifest.is_some_and(|it| it.tokens.is_some()),
            is_held: manifest.is_some_and(|it| it.is_held),
            is_provisional: manifest.is_some_and(|it| it.precedes_hold || it.is_unconfirmed()),
        }
    }

    fn has_name(&self, name: &str) -> bool {
        self.saved.values().any(|it| it.0 == name)
    }

    fn makes_up_for(&self, skipped: &Skipped) -> bool {
        if skipped.is_system() {
            self.has_tokens
        } else {
            self.saved
                .iter()
                .any(|(id, it)| skipped.is(*id, &it.0, it.2))
        }
    }

    /// Whether the cluster may have lost writes of a keyspace since an earlier run. A member that
    /// has left looks like one whose join was rolled back.
    fn follows_loss(&self, before: &Self, id: KeyspaceId) -> bool {
        let created = |run: &Self| run.saved.get(&id).and_then(|it| it.2);
        let is_gone = |(node, data): (&NodeId, &DataId)| self.members.get(node) != Some(data);
        self.last_loss.1 > Epoch(0) && self.last_loss.1 != before.last_loss.0
            || self.epoch > Epoch(0) && self.epoch < before.epoch
            || !self.members.is_empty() && before.members.iter().any(is_gone)
            || is_reused(created(self), created(before))
    }

    /// Whether the run shows that no keyspace had this name.
    fn rules_out(&self, name: &str) -> bool {
        self.choice == Choice::All
            && !self.has_name(name)
            && self.skipped.iter().all(|it| it.name != name)
    }
}

impl History {
    pub(super) async fn load(store: &Store, runs: &[RunName]) -> Result<Self, Error> {
        let (mut history, mut last) = (Vec::new(), BTreeMap::<_, Arc<Contents>>::new());
        let mut read = ranked(store, runs.to_vec());
        while let Some((run, manifest)) = read.next().await {
            let manifest = match manifest {
                Err(Error::Damaged(_)) => None,
                read => read?,
            };
            let contents = Contents::of(run, manifest.as_ref());
            if last.get(&run.scope).is_none_or(|it| **it != contents) {
                last.insert(run.scope, Arc::new(contents));
            }
            history.push((run, last[&run.scope].clone()));
        }
        Ok(Self(history))
    }

    /// Returns the latest name of each keyspace that any run has.
    pub(super) fn names(&self) -> BTreeMap<KeyspaceId, &str> {
        let mut names = BTreeMap::new();
        for (_, contents) in self.0.iter().rev() {
            names.extend(contents.saved.iter().map(|(id, it)| (*id, &*it.0)));
        }
        names
    }

    pub(super) fn kept(&self, retention: &Retention) -> Kept {
        let mut kept = Kept::new();
        let Some((newest, _)) = self.0.first() else {
            return kept;
        };
        self.apply_rules(retention, newest.ended, &mut kept);
        self.keep_before_losses(retention.present(newest.ended), &mut kept);
        self.keep_around_recorded_losses(retention.present(newest.ended), &mut kept);
        self.keep_named(&mut kept);
        self.keep_fullest(&mut kept);
        self.keep_last_good(&mut kept);
        kept
    }

    /// Returns the runs with such contents, and tests shared contents once.
    fn select(&self, test: &dyn Fn(&Contents) -> bool) -> Vec<RunName> {
        let mut known = BTreeMap::new();
        let runs = self
            .0
            .iter()
            .filter(|(_, it)| *known.entry(Arc::as_ptr(it)).or_insert_with(|| test(it)));
        runs.map(|(run, _)| *run).collect()
    }

    fn apply_rules(&self, retention: &Retention, newest: Millis, kept: &mut Kept) {
        let provisional = BTreeSet::from_iter(self.select(&|it| it.is_provisional));
        let held = BTreeSet::from_iter(self.select(&|it| it.is_held));
        let mut apply = |runs: &[RunName], what: &str| {
            // Provisional runs must displace no others, but at times they are all that there is.
            let mut regular = runs.to_vec();
            regular.retain(|it| !provisional.contains(it));
            for runs in [&regular, runs] {
                for (run, option) in retention.kept(runs, newest) {
                    kept.entry(run)
                        .or_insert_with(|| format!("{option}, among the runs of {what}"));
                }
            }
            if let Some(run) = runs.first() {
                kept.entry(*run)
                    .or_insert_with(|| format!("the newest run of {what}"));
            }
            if let Some(run) = runs.iter().find(|it| held.contains(it))
                && retention.present(newest).since(run.ended) < GRACE
            {
                kept.entry(*run)
                    .or_insert_with(|| format!("the last held run of {what}, for a week"));
            }
        };
        apply(
            &self.select(&|it| it.choice == Choice::All),
            "all keyspaces",
        );
        let mut names = BTreeSet::new();
        for (_, contents) in &self.0 {
            names.extend(contents.saved.values().map(|it| &it.0));
        }
        for name in names {
            // Runs from after a drop count, too, so that the keyspace ages out. Runs that have
            // skipped it do not, so that failures do not displace its history.
            let mut runs = self.select(&|it| it.has_name(name) || it.rules_out(name));
            let first = self.select(&|it| it.has_name(name)).into_iter().min();
            runs.retain(|it| Some(*it) >= first);
            apply(&runs, &format!("`{name}`"));
        }
        // A damaged manifest may be the last one of any keyspace, until a complete run follows it.
        let mut scopes = BTreeSet::new();
        for (run, contents) in self
            .0
            .iter()
            .take_while(|(run, _)| run.scope != RunName::ALL)
        {
            if scopes.insert(run.scope) && contents.saved.is_empty() {
                apply(&[*run], "unknown keyspaces");
            }
        }
    }

    /// Keeps a keyspace's last run before a recent loss, which may have the only copy of some keys.
    /// The first run after the loss stays as its record, which a full run does not inherit.
    fn keep_before_losses(&self, now: Millis, kept: &mut Kept) {
        let mut losses = BTreeSet::<&(KeyspaceId, Stamp)>::new();
        for (_, contents) in &self.0 {
            losses.extend(&contents.losses);
        }
        losses.retain(|(_, found)| now.since(found.wall()) < GRACE);
        for loss @ (id, found) in losses {
            let mut before = self.select(&|it| it.saved.contains_key(id)).into_iter();
            let Some(before) = before.find(|it| it.id < *found) else {
                continue;
            };
            let after = self.select(&|it| it.losses.contains(loss)).pop();
            for run in after.into_iter().chain([before]) {
                kept.entry(run).or_insert_with(|| around_loss(*found));
            }
        }
    }

    /// Does the same for the losses and rollbacks that the topology shows. A pass misses them if it
    /// has never read from the lost nodes, or cannot ask those that it has read from.
    fn keep_around_recorded_losses(&self, now: Millis, kept: &mut Kept) {
        let mut last = BTreeMap::<KeyspaceId, (RunName, &Contents)>::new();
        for (run, contents) in self.0.iter().rev() {
            let is_recent = now.since(run.ended) < GRACE;
            last.retain(|id, (before, known)| {
                // The loss may have taken the whole keyspace. A damaged manifest shows nothing.
                let is_next = contents.saved.contains_key(id)
                    || contents.choice == Choice::All
                        && !contents.saved.is_empty()
                        && contents.skipped.iter().all(|it| it.id != Some(*id));
                if is_next && is_recent && contents.follows_loss(known, *id) {
                    for it in [*before, *run] {
                        kept.entry(it).or_insert_with(|| around_loss(run.id));
                    }
                }
                !is_next
            });
            last.extend(contents.saved.keys().map(|id| (*id, (*run, &**contents))));
        }
    }

    /// Keeps the last copy of a keyspace that was saved by name, perhaps to archive it before a
    /// drop.
    fn keep_named(&self, kept: &mut Kept) {
        let (mut ids, mut names) = (BTreeMap::new(), BTreeSet::new());
        for (run, contents) in &self.0 {
            let is_last = |(id, it): &(&KeyspaceId, &(String, Stamp, Option<Millis>))| {
                ids.get(*id).is_none_or(|later| is_reused(*later, it.2)) && !names.contains(&it.0)
            };
            if contents.choice == Choice::Named
                && *run != self.0[0].0
                && let Some((_, (name, ..))) = contents.saved.iter().find(is_last)
            {
                let file = run.path();
                kept.insert(
                    *run,
                    format!("the last good run of `{name}`, which --keyspace has named. If you no longer need it, delete {file}"),
                );
            }
            if kept.contains_key(run) {
                ids.extend(contents.saved.iter().map(|(id, it)| (*id, it.2)));
                names.extend(contents.saved.values().map(|it| &it.0));
            }
        }
    }

    /// Keeps the newest run with the highest origin, for each keyspace that is still saved. A full
    /// run has a lower id than the runs that began while it ran, and these may need damaged files.
    fn keep_fullest(&self, kept: &mut Kept) {
        let (mut best, mut newest) = (BTreeMap::new(), BTreeMap::new());
        for (run, contents) in &self.0 {
            for (id, (_, origin, _)) in &contents.saved {
                newest.entry(id).or_insert(run);
                let best = best.entry(id).or_insert((origin, run));
                *best = (*best).max((origin, run));
            }
        }
        best.retain(|id, _| kept.contains_key(newest[id]));
        for (_, run) in best.into_values() {
            kept.entry(*run).or_insert_with(|| {
                "later runs do not build on what `--full` has read yet".to_owned()
            });
        }
    }

    /// Keeps the runs from which a restore takes what a kept run has skipped.
    fn keep_last_good(&self, kept: &mut Kept) {
        let (mut good, mut added) = (BTreeMap::new(), Kept::new());
        let ranks = BTreeMap::from_iter(self.0.iter().map(|(run, _)| run).zip(0_usize..));
        for (run, contents) in self.0.iter().filter(|(run, _)| kept.contains_key(run)) {
            for skipped in &contents.skipped {
                let name = &skipped.name;
                let good = good
                    .entry((skipped.id, name, skipped.created))
                    .or_insert_with(|| self.select(&|it| it.makes_up_for(skipped)));
                // A retry may have begun before the run, and ended after it.
                let earlier = &good[good.partition_point(|it| ranks[it] < ranks[run])..];
                let ended = earlier.iter().find(|it| it.ended <= run.ended);
                for last in earlier.first().into_iter().chain(ended) {
                    added.entry(*last).or_insert_with(|| {
                        format!(
                            "the last good run of `{name}` before run {} skipped it",
                            run.id
                        )
                    });
                }
            }
        }
        kept.extend(added);
    }
}

fn around_loss(found: Stamp) -> String {
    format!(
        "before or after the loss, rollback or removal of a replica that run {found} has found, for a week"
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dunlin_protocol::Millis;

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
        let contents = |run: &RunName| {
            let mut contents = Contents::of(*run, None);
            contents.saved.insert(
                KeyspaceId(run.scope),
                (run.scope.to_string(), Stamp::ZERO, None),
            );
            (*run, Arc::new(contents))
        };
        let history = History(runs.iter().map(contents).collect());
        let check = |change: fn(&mut Retention), expected: &[u64]| {
            let mut retention = Retention::default();
            change(&mut retention);
            let kept = history.kept(&retention).into_keys().rev();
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
