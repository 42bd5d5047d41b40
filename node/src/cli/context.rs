//! The cluster that a command uses, and the client that connects to it.

use std::path::{Path, PathBuf};

use dunlin_client::{Client, Context, ContextError, Options};

use super::command::Common;
use super::failure::Failure;

/// Returns the context file to use: `named`, or else that of the running dev cluster.
pub(crate) fn find(named: Option<&Path>) -> Result<PathBuf, Failure> {
    match named {
        Some(named) => Ok(named.to_owned()),
        None => Ok(Context::find()?),
    }
}

/// Connects to the cluster that the common options name.
pub(crate) async fn connect(common: &Common) -> Result<Client, Failure> {
    let context = Context::load(find(common.context.as_deref())?)?;
    let client = Client::connect(options(common, context)).await?;
    if common.at.is_some() {
        client.prefer_contacted_node();
    }
    Ok(client)
}

/// Runs `work` with the client of `common`. If there is none, connects, and closes the connections
/// even if `work` fails. Without that, the nodes would keep them until the idle timeout.
pub(crate) async fn with_client<T>(
    common: &Common,
    work: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
) -> Result<T, Failure> {
    if let Some(client) = &common.client {
        return work(&client.in_keyspace(&common.keyspace)).await;
    }
    let client = connect(common).await?;
    let done = work(&client).await;
    client.close().await;
    done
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
