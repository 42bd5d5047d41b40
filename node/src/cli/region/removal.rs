//! `dunlin region remove`.

use dunlin_client::Client;
use dunlin_node::admin::region_loss::RegionLoss;
use dunlin_protocol::NodeList;
use dunlin_protocol::forms::unquote;

use crate::cli::cluster::ids;
use crate::cli::failure::Failure;
use crate::cli::members::{confirm_loss, loss};
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, say};

#[derive(clap::Args, Debug)]
pub(crate) struct Remove {
    /// Name of the region
    name: String,
    /// Remove the region's nodes, and accept the loss of data that only they held
    #[arg(long)]
    accept_loss: bool,
    /// Skip the confirmation
    #[arg(long, short, requires = "accept_loss")]
    yes: bool,
}

pub(super) async fn run(
    common: &Common,
    client: &Client,
    remove: Remove,
    output: &mut Output,
) -> Result<(), Failure> {
    let name = unquote(&remove.name);
    let loss = RegionLoss::assess(client, name, common.timeout).await?;
    let to_json = |is_removed: bool| {
        [
            ("region", name.into()),
            ("gone", ids(&loss.gone)),
            ("keyspaces", loss::to_json(&loss.keyspaces)),
            ("undecided", loss::undecided_json(&loss.undecided)),
            ("removed", is_removed.into()),
        ]
    };
    if loss.gone.is_empty() && loss.keyspaces.is_empty() {
        let line = format!(
            "no node and no keyspace has the region {name:?}: nothing has to be removed. The regions are {:?}",
            client.topology().regions()
        );
        return output.result(&line, to_json(false));
    }
    let report = report(name, &loss);
    if !remove.accept_loss {
        let line = format!("{report}\nTo continue without the region, add --accept-loss");
        return output.result(&line, to_json(false));
    }
    if !remove.yes || !output.is_json() {
        say(&report);
    } else {
        loss::say_undecided(&loss.undecided);
    }
    if !remove.yes {
        confirm_loss()?;
    }
    let accepted = loss.accept(client, common.timeout).await;
    accepted.map_err(|error| Failure::from(error).advice("Run the command again to resume."))?;
    let line = format!(
        "the cluster goes on without the region {name:?}. Never start its nodes again. `dunlin node wait` returns once all data have moved"
    );
    output.result(&line, to_json(true))
}

fn report(name: &str, loss: &RegionLoss) -> String {
    let mut lines = vec![if loss.is_given_up {
        format!("The nodes of the region {name:?} have already been removed")
    } else {
        format!("The region {name:?} is down, with {}", NodeList(&loss.gone))
    }];
    lines.extend(loss::lines(&loss.keyspaces));
    lines.extend(loss::undecided_lines(&loss.undecided));
    if loss.has_keepers {
        lines.push("The other regions have no majority of the nodes that keep the topology. The latest changes of members and keyspaces may be undone".to_owned());
    }
    if !loss.is_given_up {
        lines.push("If the region is only cut off, or its nodes can be started, wait for it or use `dunlin region failover` instead: it may still be taking writes".to_owned());
    }
    lines.join("\n")
}
