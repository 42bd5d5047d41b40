//! `dunlin region failover`.

use dunlin_client::{Client, RegionOutage};
use dunlin_membership::abridge;
use dunlin_node::admin::failover::FailoverPlan;
use dunlin_protocol::forms::unquote;

use crate::cli::failure::Failure;
use crate::cli::members::{confirm_loss, loss};
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, say};

#[derive(clap::Args, Debug)]
pub(crate) struct Failover {
    /// Name of the region that is down
    name: String,
    /// Region that takes over its homes [default: the only other region with data]
    #[arg(long, value_name = "REGION")]
    to: Option<String>,
    /// Only report what would happen to each keyspace
    #[arg(long)]
    dry_run: bool,
    /// Accept that acknowledged writes disappear if they have not reached another region
    #[arg(long)]
    accept_loss: bool,
    /// Confirm that its nodes are stopped, or that no client reaches them, until they can reach the
    /// cluster again. Otherwise both sides acknowledge writes, and can grant the same lock
    #[arg(long)]
    region_is_stopped: bool,
    /// Skip the confirmation of a loss
    #[arg(long, short)]
    yes: bool,
}

pub(super) async fn run(
    common: &Common,
    client: &Client,
    task: Failover,
    output: &mut Output,
) -> Result<(), Failure> {
    let (name, to) = (unquote(&task.name), task.to.as_deref().map(unquote));
    let plan = FailoverPlan::assess(client, name, to, common.timeout).await?;
    let mut missing = Vec::new();
    missing.extend((plan.is_lossy() && !task.accept_loss).then_some("--accept-loss"));
    missing
        .extend((plan.needs_fence() && !task.region_is_stopped).then_some("--region-is-stopped"));
    let facts = |is_done: bool| {
        let unchanged = plan.unchanged.iter();
        [
            ("region", name.into()),
            ("to", plan.to.as_str().into()),
            ("keyspaces", loss::to_json(&plan.keyspaces)),
            (
                "unchanged",
                unchanged
                    .map(|(name, it)| (name.clone(), it.word()))
                    .collect(),
            ),
            ("undecided", loss::undecided_json(&plan.undecided)),
            ("missing_options", missing.clone().into()),
            ("failed_over", is_done.into()),
        ]
    };
    let (report, missing) = (report(name, &plan), missing.join(" and "));
    if plan.keyspaces.is_empty() {
        return output.result(
            &format!("{report}\nThere is nothing to fail over"),
            facts(false),
        );
    }
    if task.dry_run {
        let needs = if missing.is_empty() { "" } else { ", with " };
        let line = format!("{report}\nTo fail over, run this without --dry-run{needs}{missing}");
        return output.result(&line, facts(false));
    }
    let asks = plan.is_lossy() && !task.yes && missing.is_empty();
    if asks || !output.is_json() {
        say(&report);
    } else {
        loss::say_undecided(&plan.undecided);
    }
    if !missing.is_empty() {
        return Err(Failure::usage(format!(
            "nothing was changed: this failover needs {missing}"
        )));
    }
    if asks {
        confirm_loss()?;
    }
    plan.accept(client).await?;
    let line = format!(
        "failed over from {name:?} to {:?}. Keep all other nodes running until `dunlin node wait` returns. Once the region is back, run `dunlin region restore {name:?}`",
        plan.to
    );
    output.result(&line, facts(true))
}

fn report(name: &str, plan: &FailoverPlan) -> String {
    let mut lines = vec![format!("The region {name:?} is down")];
    lines.extend(loss::lines(&plan.keyspaces));
    for (outage, what) in [
        (RegionOutage::Available, "available without a failover"),
        (
            RegionOutage::LocalLevels,
            "available at local levels. The region's unreplicated writes return with it",
        ),
        (
            RegionOutage::Unavailable,
            "UNAVAILABLE until the region is back, because keys are stored only there",
        ),
    ] {
        let names = plan.unchanged.iter().filter(|it| *it.1 == outage);
        let names = Vec::from_iter(names.map(|it| format!("`{}`", it.0)));
        if !names.is_empty() {
            lines.push(format!("{}: {what}", abridge(names.into_iter())));
        }
    }
    lines.extend(loss::undecided_lines(&plan.undecided));
    if plan.needs_fence() {
        lines.push("The region has a quorum on its own. If it is only cut off, it still acknowledges writes and grants locks: stop its nodes or its clients first".to_owned());
    }
    lines.join("\n")
}
