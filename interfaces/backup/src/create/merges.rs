//! [`Merges`]: keep the layers of a keyspace few, however many runs there are.
//!
//! The newest layers become one as soon as there are enough of them, and the oldest one is no
//! larger than the others together. So sizes double from layer to layer, except among the newest.
//! A merge reads the store alone, and costs the cluster nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_client::{boxed, join_all};
use dunlin_protocol::{KeyspaceId, Millis, Stamp};
use object_store::path::Path;
use tokio::task::JoinSet;

use super::base::Base;
use crate::error::Error;
use crate::format::{Claim, Layer, Saved};
use crate::layer::{Segments, Writer, merge};
use crate::lease::Lease;
use crate::pace::joined;
use crate::store::READS;

/// Maximum number of merges at the same time. Small ones continue beside a large one.
const MOST_MERGES: usize = 3;

/// The merges that run in the background.
#[derive(Debug, Default)]
pub(super) struct Merges {
    tasks: JoinSet<Outcome>,
    /// What each of them merges, by its owner.
    jobs: BTreeMap<Stamp, Job>,
    /// The leases of results that are in the base, until a manifest names them.
    adopted: Vec<Lease>,
}

/// Layers that follow each other.
#[derive(Clone, Debug)]
pub(super) struct Job {
    keyspace: KeyspaceId,
    layers: Vec<Layer>,
    is_bottom: bool,
}

/// A merge that has ended.
#[derive(Debug)]
pub(super) struct Outcome {
    lease: Lease,
    layer: Result<Option<Layer>, Error>,
}

impl Merges {
    /// Returns the merge of the most layers that can begin now.
    pub(super) fn due(&self, keyspaces: &BTreeMap<KeyspaceId, Saved>, least: usize) -> Option<Job> {
        let job_of = |saved: &Saved| {
            let is_busy = |layer| self.jobs.values().any(|job| job.layers.contains(layer));
            let free = saved
                .layers
                .iter()
                .rposition(is_busy)
                .map_or(0, |at| at + 1);
            let weights: Vec<_> = saved.layers[free..].iter().map(Layer::weight).collect();
            let first = free + first_to_merge(&weights, least)?;
            Some(Job {
                keyspace: saved.id,
                layers: saved.layers[first..].to_vec(),
                is_bottom: first == 0,
            })
        };
        let jobs = keyspaces.values().filter(|_| self.jobs.len() < MOST_MERGES);
        jobs.filter_map(job_of).max_by_key(|job| job.layers.len())
    }

    /// Starts a merge. `sources` protect its layers until now.
    pub(super) async fn start(
        &mut self,
        job: Job,
        segments: Arc<Segments>,
        sources: &[Path],
        now: Millis,
    ) -> Result<(), Error> {
        let claim = Claim {
            layers: job.layers.clone(),
            ..Claim::default()
        };
        let lease = Lease::take(&segments.store, segments.owner, claim, sources).await?;
        self.jobs.insert(lease.owner(), job.clone());
        self.tasks.spawn(boxed(async move {
            let merging = merge(Writer::new(segments), &job.layers, job.is_bottom, now);
            let layer = lease.during(Box::pin(merging)).await;
            Outcome { lease, layer }
        }));
        Ok(())
    }

    /// Waits for a merge to end. Returns `None` if none runs.
    pub(super) async fn join(&mut self) -> Option<Outcome> {
        self.tasks.join_next().await.map(joined)
    }

    pub(super) fn try_join(&mut self) -> Option<Outcome> {
        self.tasks.try_join_next().map(joined)
    }

    /// Puts the result of a merge in the place of its layers, if the base still has them.
    pub(super) async fn adopt(
        &mut self,
        Outcome { lease, layer }: Outcome,
        base: Option<&mut Base>,
    ) -> Result<(), Error> {
        let job = self.jobs.remove(&lease.owner()).expect("it was started");
        let found = base.and_then(|base| {
            let layers = &mut base.keyspaces.get_mut(&job.keyspace)?.layers;
            let at = layers
                .windows(job.layers.len())
                .position(|it| it == job.layers)?;
            (at == 0 || !job.is_bottom).then_some((layers, at, &mut base.sources))
        });
        match (found, layer) {
            (Some((layers, at, sources)), Ok(layer)) => {
                layers.splice(at..at + job.layers.len(), layer);
                sources.push(lease.path());
                self.adopted.push(lease);
                Ok(())
            }
            (found, layer) => {
                let is_needed = found.is_some();
                lease.release().await;
                layer.err().filter(|_| is_needed).map_or(Ok(()), Err)
            }
        }
    }

    pub(super) async fn release_adopted(&mut self) {
        for leases in std::mem::take(&mut self.adopted).chunks(READS) {
            let releases = leases.iter().map(|it| boxed(it.release())).collect();
            join_all(releases).await;
        }
    }
}

/// Returns from which layer on all are merged, or `None` if no merge is due.
fn first_to_merge(weights: &[u64], least: usize) -> Option<usize> {
    let later = |at: usize| weights[at + 1..].iter().map(|it| u128::from(*it)).sum();
    (0..=weights.len().checked_sub(least)?).find(|at| u128::from(weights[*at]) <= later(*at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_month_of_runs_leaves_few_layers_and_is_rewritten_a_few_times() {
        let (base, increment, runs) = (600 << 20, 4 << 10, 30 * 10_800);
        let (mut weights, mut most, mut rewritten) = (vec![base], 0, 0);
        for _ in 0..runs {
            weights.push(increment);
            most = most.max(weights.len());
            if let Some(first) = first_to_merge(&weights, 8) {
                let merged = weights.drain(first..).sum();
                weights.push(merged);
                rewritten += merged;
            }
        }
        assert!(most <= 25, "{most}");
        assert!(
            weights[0] > base && rewritten < 12 * runs * increment,
            "{rewritten}"
        );
    }
}
