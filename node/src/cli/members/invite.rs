//! `dunlin node invite` and `dunlin node replace`: invite a new machine to join.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use dunlin_client::{Client, Context, NodeId};
use dunlin_node::admin::invitations::{self, Purpose};
use dunlin_node::admin::{AdminError, JoinToken, Plan, Site, issuer};
use dunlin_node::transport::tls::ClusterCa;
use dunlin_protocol::{Millis, Topology};

use super::confirm;
use super::setup::invitees::{JoinOptions, shared_names};
use super::setup::unpinned::Unpinned;
use crate::cli::access::certificate::load;
use crate::cli::cluster::plan::Machine;
use crate::cli::cluster::{ask_all, plan};
use crate::cli::context::{find, of_service};
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, counted, done, say};

/// An invitation to create.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Invite {
    pub(super) machine: Machine,
    /// The member that the new one replaces, and whether to do so although it is alive.
    pub(crate) gone: Option<(NodeId, bool)>,
    pub(super) lifetime: Duration,
    pub(super) yes: bool,
}

pub(super) async fn invite(
    common: &Common,
    client: &Client,
    invite: Invite,
    output: &mut Output,
) -> Result<(), Failure> {
    let Invite {
        machine: Machine { site, nodes },
        gone,
        lifetime,
        yes,
    } = invite;
    let topology = client.refresh_topology().await?;
    let statuses = ask_all(common, client).await?;
    let new = match nodes {
        1 => "a new node".to_owned(),
        _ => format!("a machine with {nodes} new nodes"),
    };
    if let Some(unpinned) = Unpinned::of(&topology, &site) {
        say(&format!("note: {}", unpinned.note()));
    }
    let (plan, purpose, question) = match gone {
        None => {
            let site = if yes {
                // Scripts may rely on the unnamed region.
                plan::within_or_warn(site, &topology)
            } else {
                site.within(&topology)?
            };
            let plan = Plan::of_machine(&topology, &site, nodes, None, &statuses)?;
            (plan, Purpose::Join(site), format!("Invite {new}"))
        }
        Some((gone, force)) => {
            if statuses.takes_writes(gone) && !force {
                return Err(AdminError::StillAlive(gone).into());
            }
            let plan = Plan::of_machine(&topology, &site, nodes, Some(gone), &statuses)?;
            let question = format!("Invite {new} that replaces node {gone}");
            (plan, Purpose::Replace { gone, site, force }, question)
        }
    };
    let context = find(common.context.as_deref())?;
    let known = issuer::find(client).await?;
    // Without an issuer, this needs the operator's CA. Find out before asking.
    let root = match &known {
        None => Some(root(&context)?),
        Some(_) => None,
    };
    let obstacles = plan.obstacles(|node| statuses.is_working(node)).sentences();
    if !output.is_json() {
        obstacles.iter().for_each(|it| say(&format!("note: {it}")));
    }
    if !confirm(&plan, yes, &question, output)? {
        return Ok(());
    }
    let issuer = match (known, root) {
        (Some(issuer), _) => issuer,
        (None, Some(root)) => issuer::install(client, &root).await?,
        (None, None) => return Err(Failure::local("there is no issuer")),
    };
    let (token, ends_at) = create(client, &context, &issuer, &purpose, lifetime).await?;
    let mut address = suggestion(&topology);
    if address.starts_with('[') {
        // Shells take brackets for a pattern.
        address = format!("'{address}'");
    }
    let mut command = format!("dunlin node join --address {address} ");
    if nodes > 1 {
        command += &format!("--nodes {nodes} ");
    }
    command += &token.text();
    if common.context.is_none() && context == of_service() {
        let options = JoinOptions {
            is_service: true,
            nodes,
            names: shared_names(client),
            lifetime,
        };
        command = options.command(&suggestion(&topology), &Site::default(), &token.text());
    }
    if output.is_json() {
        let mut object = done("a new node is invited");
        object.insert("token".to_owned(), token.text().into());
        object.insert("join".to_owned(), command.into());
        object.insert("ends_at_millis".to_owned(), ends_at.0.into());
        object.insert("obstacles".to_owned(), obstacles.into());
        object.extend(plan::to_json(&plan));
        return output.object(object);
    }
    let minutes = counted(lifetime.as_secs().div_ceil(60), "minute");
    output.line(format!(
        "Run this on the new machine within {minutes}, with the address at which others reach it. It works once:"
    ))?;
    output.line(format!("  {command}"))
}

/// Invites a member to fetch a new certificate, because its old one has expired.
pub(super) async fn renew(
    common: &Common,
    client: &Client,
    node: NodeId,
    lifetime: Duration,
    output: &mut Output,
) -> Result<(), Failure> {
    if client.refresh_topology().await?.member(node).is_none() {
        return Err(AdminError::NoMember(node).into());
    }
    let context = find(common.context.as_deref())?;
    let issuer = find_issuer(client, &context).await?;
    let purpose = Purpose::Renew(node);
    let (token, ends_at) = create(client, &context, &issuer, &purpose, lifetime).await?;
    let command = format!("dunlin node join --config FILE {}", token.text());
    if output.is_json() {
        let mut object = done(&format!("node {node} may fetch a new certificate"));
        object.insert("token".to_owned(), token.text().into());
        object.insert("join".to_owned(), command.into());
        object.insert("ends_at_millis".to_owned(), ends_at.0.into());
        return output.object(object);
    }
    let minutes = counted(lifetime.as_secs().div_ceil(60), "minute");
    output.line(format!(
        "Run this on the machine of node {node} within {minutes}, with its configuration file. It works once:"
    ))?;
    output.line(format!("  {command}"))
}

/// Creates an invitation. Returns its token, and when it expires.
pub(super) async fn create(
    client: &Client,
    context: &Path,
    issuer: &ClusterCa,
    purpose: &Purpose,
    lifetime: Duration,
) -> Result<(JoinToken, Millis), Failure> {
    let ca_pem = Context::load(context)?.ca;
    Ok(invitations::create(client, issuer, &ca_pem, purpose, lifetime).await?)
}

/// Returns the cluster's issuer. Without one, installs it with the CA beside the context file.
pub(crate) async fn find_issuer(client: &Client, context: &Path) -> Result<ClusterCa, Failure> {
    match issuer::find(client).await? {
        Some(issuer) => Ok(issuer),
        None => Ok(issuer::install(client, &root(context)?).await?),
    }
}

/// Loads the operator's CA, which lies beside the context file.
fn root(context: &Path) -> Result<ClusterCa, Failure> {
    load(context.parent().unwrap_or(Path::new(""))).map_err(|failure| {
        let advice = "The cluster cannot issue certificates yet. Run `dunlin certificate delegate` once, on the machine that has ca-key.pem";
        failure.advice(advice)
    })
}

/// Returns an address for the new node: the next port on this machine if all nodes run here, and
/// otherwise one to fill in.
fn suggestion(topology: &Topology) -> String {
    let addresses = topology.members.iter().map(|m| m.address.parse());
    let local: Result<Vec<SocketAddr>, _> = addresses.collect();
    let local = local.unwrap_or_default();
    let last = local.iter().max_by_key(|address| address.port());
    match last {
        Some(last) if local.iter().all(|address| address.ip().is_loopback()) => {
            SocketAddr::new(last.ip(), last.port().saturating_add(1)).to_string()
        }
        _ => "HOST:7400".to_owned(),
    }
}
