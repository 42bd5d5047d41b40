//! `dunlin node invite` and `dunlin node replace`: invite a new machine to join.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use dunlin_client::{Client, Context, NodeId};
use dunlin_node::transport::tls::ClusterCa;
use dunlin_protocol::system::INVITATIONS;
use dunlin_protocol::{Change, DataId, Millis, Topology};

use super::invitations::{Purpose, open};
use super::join_token::JoinToken;
use super::{confirm, is_alive, refuse_living};
use crate::cli::certificate::load;
use crate::cli::cluster::{Place, Plan, ask_all};
use crate::cli::command::Common;
use crate::cli::context::find;
use crate::cli::failure::Failure;
use crate::cli::issuer;
use crate::cli::output::{Output, counted, done, say};
use crate::cli::record::confirmed_time;

/// Maximum number of addresses in an invitation.
const MAX_SEEDS: usize = 5;

/// An invitation to create.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Invite {
    pub(super) place: Place,
    /// The member that the new one replaces, and whether to do so although it is alive.
    pub(super) gone: Option<(NodeId, bool)>,
    pub(super) lasting: Duration,
    pub(super) yes: bool,
}

pub(super) async fn invite(
    common: &Common,
    client: &Client,
    invite: Invite,
    output: &mut Output,
) -> Result<(), Failure> {
    let Invite {
        place,
        gone,
        lasting,
        yes,
    } = invite;
    let topology = client.refresh_topology().await?;
    let (seen, answers) = ask_all(common, client).await?;
    // The new machine names its address when it joins. The plan does not depend on it.
    let (address, data) = ("new-node:7400", DataId(1));
    let (purpose, change, question) = match gone {
        None => {
            let change = Change::Join(place.clone().member(address, data, None));
            (Purpose::Join(place), change, "Invite a new node".to_owned())
        }
        Some((gone, force)) => {
            if is_alive(&seen, gone) && !force {
                return Err(refuse_living(gone));
            }
            let by = place.clone().member(address, data, topology.member(gone));
            let purpose = Purpose::Replace { gone, place, force };
            let question = format!("Invite a new node that replaces node {gone}");
            (purpose, Change::Replace { gone, by }, question)
        }
    };
    let plan = Plan::new(&topology, &change, &answers)?;
    let context = find(common.context.as_deref())?;
    let known = issuer::find(client).await?;
    // Without an issuer, this needs the operator's authority. Find out before asking.
    let root = match &known {
        None => Some(root(&context)?),
        Some(_) => None,
    };
    let obstacles = plan.obstacles(|node| is_alive(&seen, node)).sentences();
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
    let (token, ends_at) = create(client, &context, &issuer, &purpose, lasting).await?;
    let mut address = suggestion(&topology);
    if address.starts_with('[') {
        // Shells take brackets for a pattern.
        address = format!("'{address}'");
    }
    let command = format!("dunlin node join --address {address} {}", token.text());
    if output.is_json() {
        let mut object = done("a new node is invited");
        object.insert("token".to_owned(), token.text().into());
        object.insert("join".to_owned(), command.into());
        object.insert("ends_at_millis".to_owned(), ends_at.0.into());
        object.insert("obstacles".to_owned(), obstacles.into());
        object.extend(plan.facts());
        return output.object(object);
    }
    let minutes = counted(lasting.as_secs().div_ceil(60), "minute");
    output.line(format!(
        "Run this on the new machine within {minutes}, with the address at which others reach it. It works once:"
    ))?;
    output.line(format!("  {command}"))
}

/// Invites a member to fetch a new certificate, because its old one has ended.
pub(super) async fn renew(
    common: &Common,
    client: &Client,
    node: NodeId,
    lasting: Duration,
    output: &mut Output,
) -> Result<(), Failure> {
    if client.refresh_topology().await?.member(node).is_none() {
        return Err(Failure::usage(format!(
            "node {node} is no member of the cluster"
        )));
    }
    let context = find(common.context.as_deref())?;
    let issuer = match issuer::find(client).await? {
        Some(issuer) => issuer,
        None => issuer::install(client, &root(&context)?).await?,
    };
    let purpose = Purpose::Renew(node);
    let (token, ends_at) = create(client, &context, &issuer, &purpose, lasting).await?;
    let command = format!("dunlin node join --config FILE {}", token.text());
    if output.is_json() {
        let mut object = done(&format!("node {node} may fetch a new certificate"));
        object.insert("token".to_owned(), token.text().into());
        object.insert("join".to_owned(), command.into());
        object.insert("ends_at_millis".to_owned(), ends_at.0.into());
        return output.object(object);
    }
    let minutes = counted(lasting.as_secs().div_ceil(60), "minute");
    output.line(format!(
        "Run this on the machine of node {node} within {minutes}, with its configuration file. It works once:"
    ))?;
    output.line(format!("  {command}"))
}

/// Creates an invitation. Returns its token, and when it ends.
async fn create(
    client: &Client,
    context: &Path,
    issuer: &ClusterCa,
    purpose: &Purpose,
    lasting: Duration,
) -> Result<(JoinToken, Millis), Failure> {
    let seen = client.status().await?;
    let alive = seen.members.iter().filter(|m| m.alive);
    let seeds = alive.map(|m| m.address.clone()).take(MAX_SEEDS).collect();
    let now = confirmed_time(client, INVITATIONS).await?;
    let ends_at = now + lasting;
    let made = issuer.issue_invitation(ends_at)?;
    let token = JoinToken::new(&made, &Context::load(context)?.ca, seeds)?;
    open(client, &token.secret(), purpose, (now, ends_at)).await?;
    Ok((token, ends_at))
}

/// Loads the operator's authority, which lies beside the context file.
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
