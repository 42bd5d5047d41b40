//! [`change`]: changes a record of the keyspace `system`.

use bytes::Bytes;
use dunlin_client::{Client, Millis};

use super::AdminError;

/// Changes a record. `edit` gets the present bytes, and returns the new ones with its result. If
/// another client changes the record meanwhile, `edit` runs again.
pub(super) async fn change<T: Send>(
    client: &Client,
    key: &[u8],
    mut edit: impl FnMut(Option<&[u8]>) -> Result<(T, Vec<u8>), AdminError> + Send,
) -> Result<T, AdminError> {
    let mut edited = None;
    let system = client.in_keyspace("system");
    let update = system.update(key, |record: Option<Bytes>| match edit(record.as_deref()) {
        Ok((made, renewed)) => {
            edited = Some(Ok(made));
            Some(renewed.into())
        }
        Err(error) => {
            edited = Some(Err(error));
            record
        }
    });
    update.await?;
    edited.expect("an update calls its function")
}

/// Returns the cluster's time, by which records are cleared of what has ended. It comes with the
/// answer to a read, which a node with an unconfirmed clock never gives.
pub(super) async fn confirmed_time(client: &Client, key: &[u8]) -> Result<Millis, AdminError> {
    client.in_keyspace("system").get(key).head_only().await?;
    let now = client.cluster_time();
    now.ok_or(AdminError::NoTime)
}
