//! `dunlin node drain`: prepares a node for maintenance.

use dunlin_client::{Client, NodeId};
use dunlin_node::admin;

use crate::cli::cluster::{ask_all, node_id};
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::Output;

#[derive(clap::Args, Debug)]
pub(super) struct RawDrain {
    /// Id of the node
    id: u64,
    /// Let the node serve clients again
    #[arg(long, conflicts_with = "force")]
    undo: bool,
    /// Drain the node even if the remaining live nodes cannot form a quorum
    #[arg(long)]
    force: bool,
}

/// Which node to drain, and how.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Drain {
    node: NodeId,
    undo: bool,
    force: bool,
}

impl TryFrom<RawDrain> for Drain {
    type Error = Failure;

    fn try_from(raw: RawDrain) -> Result<Self, Failure> {
        Ok(Self {
            node: node_id("ID", raw.id)?,
            undo: raw.undo,
            force: raw.force,
        })
    }
}

pub(super) async fn drain(
    common: &Common,
    client: &Client,
    Drain { node, undo, force }: Drain,
    output: &mut Output,
) -> Result<(), Failure> {
    let timeout = common.change_timeout();
    if undo {
        client.drain(node, false, timeout).await?;
        let line = format!("node {node} is no longer drained");
        return output.result(&line, [("node", node.0.into())]);
    }
    if !force {
        let topology = client.refresh_topology().await?;
        admin::drain::check(&topology, &ask_all(common, client).await?, node)?;
    }
    admin::drain::drain(client, node, timeout).await?;
    let line = format!(
        "node {node} is drained, and can be stopped. It serves clients again after its next start, or after `dunlin node drain {node} --undo`"
    );
    output.result(&line, [("node", node.0.into())])
}
