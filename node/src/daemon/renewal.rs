//! Renews the node's certificate before it expires, and after the operator has replaced the CA.

use std::convert::Infallible;
use std::net::SocketAddr;

use dunlin_client::Client;
use dunlin_protocol::ClusterId;

use super::{DaemonError, on_disk, own};
use crate::admin::{AdminError, issuer};
use crate::config::Config;
use crate::{Reminder, install_certificate};

/// Looks each time that `wake` returns whether the certificate has to be renewed. `address` is the
/// one on which the node listens. The node reads the new files automatically.
pub(super) async fn renew(
    config: &Config,
    cluster: ClusterId,
    address: SocketAddr,
    mut wake: impl AsyncFnMut(),
) -> Infallible {
    let mut reminder = Reminder::new(Reminder::DAILY);
    loop {
        wake().await;
        match Box::pin(attempt(config, cluster, address))
            .await
            .map_err(|e| e.to_string())
        {
            Ok(is_renewed) => {
                reminder.clear();
                if is_renewed {
                    tracing::info!(node = %config.id, "the cluster has renewed the certificate");
                }
            }
            Err(error) if reminder.is_due(&error) => {
                tracing::warn!(node = %config.id, error, "cannot renew the certificate");
            }
            Err(_) => {}
        }
    }
}

/// Renews the certificate if it is time. Returns whether it did.
async fn attempt(
    config: &Config,
    cluster: ClusterId,
    address: SocketAddr,
) -> Result<bool, DaemonError> {
    let cannot = |e: std::io::Error| DaemonError::Local(format!("the certificate's files: {e}"));
    let reading = config.clone();
    let options = on_disk(move || own::options(&reading, cluster, address)).await?;
    let options = options.map_err(cannot)?;
    let present = options.credentials.clone();
    let client = Client::connect(options).await.map_err(AdminError::from)?;
    let renewed = issuer::renew(&client, config.id, &present).await;
    client.close().await;
    let Some(made) = renewed? else {
        return Ok(false);
    };
    let files = config.tls.clone();
    let installed = on_disk(move || install_certificate(&files, &made)).await?;
    installed.map_err(cannot)?;
    Ok(true)
}
