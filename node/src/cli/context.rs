//! The cluster that a command uses, and the client that connects to it.

use std::path::{Path, PathBuf};
use std::pin::Pin;

use dunlin_client::{Client, Context, ContextError, Options};
use dunlin_node::transport::tls::fitting_key;
use dunlin_protocol::Topology;

use super::failure::Failure;
use crate::cli::syntax::command::Common;

/// A command that is running. The type of its future is erased, because an `async` body is compiled
/// again for each of its callers.
pub(crate) type Running<'a, T = ()> = Pin<Box<dyn Future<Output = Result<T, Failure>> + 'a>>;

/// The folder of the service's configuration.
pub(crate) const CONFIG_FOLDER: &str = "/etc/dunlin";
/// Name of the context file beside a node's configuration.
pub(crate) const CONTEXT: &str = "context.toml";
/// Name of the file that says which command has set up the host. Only that command may resume.
pub(crate) const RECEIPT: &str = "created-by";

/// Returns the context file of this host's service. It has admin rights, so client libraries never
/// look for it.
pub(crate) fn of_service() -> PathBuf {
    Path::new(CONFIG_FOLDER).join(CONTEXT)
}

/// Returns the context file to use: `named`, the running dev cluster's, or for root the service's.
pub(crate) fn find(named: Option<&Path>) -> Result<PathBuf, Failure> {
    match named.map_or_else(Context::find, |it| Ok(it.to_owned())) {
        // A command for a dev cluster that was killed must not reach the service instead.
        Err(error @ ContextError::Unknown) if of_service().exists() => {
            if rustix::process::geteuid().is_root() {
                return Ok(of_service());
            }
            Err(Failure::from(error).advice("For this host's cluster, run the command with sudo"))
        }
        Err(error @ ContextError::Unknown) if of_service().with_file_name("node.toml").exists() => {
            Err(Failure::from(error)
                .advice("For this host's cluster, `sudo dunlin context recover` makes one"))
        }
        found => Ok(found?),
    }
}

/// Updates the service's context if it lacks a member, so that it outlives the hosts that it lists.
fn note_members(topology: &Topology) -> Option<()> {
    let mut context: Context = toml::from_str(&std::fs::read_to_string(of_service()).ok()?).ok()?;
    let members = topology.staying().map(|it| it.address.clone());
    if members.clone().all(|it| context.nodes.contains(&it)) {
        return Some(());
    }
    // The own node stays first. Hosts that have left, or are only invited, are dialed last.
    let mut seen = std::collections::BTreeSet::new();
    let all = context
        .nodes
        .first()
        .cloned()
        .into_iter()
        .chain(members)
        .chain(context.nodes);
    context.nodes = all.filter(|it| seen.insert(it.clone())).collect();
    let text = toml::to_string(&context).ok()?;
    dunlin_durable::write(&of_service(), text, dunlin_durable::Kind::Own(0o600)).ok()
}

/// Connects to the cluster that the common options name.
pub(crate) async fn connect(common: &Common) -> Result<Client, Failure> {
    let file = find(common.context.as_deref())?;
    let mut context = Context::load(&file)?;
    // A node's file has two keys during a renewal.
    context.key = fitting_key(&context.cert, &context.key);
    let client = Client::connect(options(common, context)).await?;
    // A context that an operator has written stays as it is.
    if file == of_service() && file.with_file_name(RECEIPT).exists() {
        // The command works without the update, as it must on a full disk.
        let _ = note_members(&client.topology());
    }
    if common.at.is_some() {
        client.prefer_contacted_node();
    }
    if let Err(failure) = place(common, &client) {
        client.close().await;
        return Err(failure);
    }
    Ok(client)
}

/// Puts the client into the region of `--region`, or into that of the node of `--at`.
fn place(common: &Common, client: &Client) -> Result<(), Failure> {
    let topology = client.topology();
    let contacted = topology.member(client.contacted_node());
    let contacted = contacted.filter(|_| common.at.is_some());
    match (&common.region, contacted) {
        (Some(region), Some(node)) if *region != node.region => Err(Failure::usage(format!(
            "the node of --at is in the region {:?}, not in {region:?}: leave out one of --at and --region",
            node.region
        ))),
        (Some(region), _) => client.set_region(region).map_err(|error| {
            Failure::from(error).advice("The region is named by --region or DUNLIN_REGION.")
        }),
        (None, Some(node)) => Ok(client.set_region(&node.region)?),
        (None, None) => Ok(()),
    }
}

/// Runs `work` with the client of `common`. If there is none, connects, and closes the connections
/// even if `work` fails. Without that, the nodes would keep them until the idle timeout.
///
/// The client is pinned, so no command crosses from one keyspace into another.
pub(crate) fn with_client<'a, T: 'a>(
    common: &'a Common,
    work: impl AsyncFnOnce(&Client) -> Result<T, Failure> + 'a,
) -> Running<'a, T> {
    let work = |client| Box::pin(async move { work(&client).await }) as Running<'a, T>;
    Box::pin(run_connected(common, Box::new(work)))
}

async fn run_connected<'a, T>(
    common: &Common,
    work: Box<dyn FnOnce(Client) -> Running<'a, T> + 'a>,
) -> Result<T, Failure> {
    let work = async |client: &Client| work(client.clone()).await;
    let work = async |client: &Client| match &common.session {
        Some(session) => Box::pin(session.run(client, work)).await,
        None => work(&client.without_session()).await,
    };
    if let Some(client) = &common.client {
        return work(&client.in_keyspace(&common.keyspace).pinned()).await;
    }
    let client = connect(common).await?;
    let done = work(&client.pinned()).await;
    client.close().await;
    done
}

/// Returns whether the client's keyspace holds maps and sets.
pub(crate) async fn is_merging(client: &Client) -> Result<bool, Failure> {
    Ok(client.is_merging(client.resolve_keyspace().await?))
}

/// Builds the client's options from the common options and the context.
pub(crate) fn options(common: &Common, context: Context) -> Options {
    let defaults = Options::from(context);
    Options {
        contact_points: match &common.at {
            Some(at) => vec![at.clone()],
            None => defaults.contact_points,
        },
        keyspace: common.keyspace.clone(),
        timeout: common.timeout,
        ..defaults
    }
}

impl From<ContextError> for Failure {
    fn from(error: ContextError) -> Self {
        let message = match &error {
            // The message ends with the environment variable that can name a context file.
            ContextError::Unknown | ContextError::Ended { .. } => format!("{error} or --context"),
            _ => error.to_string(),
        };
        Self::new(error.status(), message)
    }
}
