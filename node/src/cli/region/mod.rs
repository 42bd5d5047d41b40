//! `dunlin region`: shows, fails over, restores and removes regions.

mod apply;
mod failover;
mod files;
mod list;
mod removal;
mod restore;
pub(crate) mod rule;

use super::context::with_client;
use super::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::Output;

/// List, fail over, restore or remove regions
///
/// A region is created when its first node joins: `dunlin node invite --region NAME`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin region list
  dunlin region failover eu --dry-run Report what a failover would do
  dunlin region failover eu --to us --accept-loss --region-is-stopped
  dunlin region restore eu --out lost-writes
  dunlin region apply lost-writes/failover-7-1
  dunlin region remove us-west-1      Report what would be lost
  dunlin region remove us-west-1 --accept-loss")]
pub(crate) struct RawRegion {
    #[command(subcommand)]
    task: Region,
}

/// What `dunlin region` should do.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum Region {
    /// List the regions with their nodes, replicas, lag and round trips
    ///
    /// Nodes that the contacted node considers down are not queried. A warning names each region
    /// whose failure would block membership and keyspace changes.
    #[command(
        alias = "ls",
        after_help = "\
Columns:
  ALIVE        Nodes that respond
  KEEPERS      Nodes that vote on topology changes, which need a majority
  FRESH        Lag: the region has every quorum write older than this
  COMPLETE     The same lag for writes at any level. Up to 5 s is normal
  ROUND TRIPS  Median round-trip time to each other region
  REPLICAS     Replication factor in the region, by keyspace"
    )]
    List,
    /// Continue without a region that is down, until it is restored
    ///
    /// Keyspaces that have no quorum without the region give up their replicas there, and its homes
    /// move. Its nodes stay members, and keep their data for `dunlin region restore`. Keyspaces
    /// with `--serial off`, and those stored only in the region, do not change.
    Failover(failover::Failover),
    /// Take a region back after a failover
    ///
    /// Start its nodes first. The writes that only they have are exported to a folder on this
    /// machine. Then the region copies the current data, and gets its homes back. If the command is
    /// interrupted, run it again.
    Restore(restore::Restore),
    /// Apply the lost writes that a restore has exported
    ///
    /// A write is applied only if nobody has changed its key since the failover, and makes the key
    /// serial. Any write to a serial key may be part of a transaction, so in each keyspace all of
    /// them are applied, or none. The command prints its plan first. It lists what it has left out
    /// in KEYSPACE/not-applied.jsonl, and then exits with 4.
    Apply(apply::Apply),
    /// Remove a permanently lost region
    ///
    /// Without --accept-loss, the command only reports what each keyspace may lose. Do not remove a
    /// region that may come back: wait for it, or use `dunlin region failover`.
    ///
    /// The region's nodes are removed permanently, and the region is removed from every keyspace.
    /// Keyspaces that had their home there switch to `--serial global`. If the command is
    /// interrupted, run it again.
    Remove(removal::Remove),
}

impl From<RawRegion> for Region {
    fn from(raw: RawRegion) -> Self {
        raw.task
    }
}

pub(crate) async fn run(common: &Common, task: Region, output: &mut Output) -> Result<(), Failure> {
    with_client(common, async |client| match task {
        Region::List => list::run(common, client, output).await,
        Region::Failover(task) => Box::pin(failover::run(common, client, task, output)).await,
        Region::Restore(task) => Box::pin(restore::run(common, client, task, output)).await,
        Region::Apply(task) => Box::pin(apply::run(common, client, task, output)).await,
        Region::Remove(remove) => Box::pin(removal::run(common, client, remove, output)).await,
    })
    .await
}
