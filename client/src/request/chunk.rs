//! The read of one chunk, for backups.

use bytes::Bytes;
use dunlin_protocol::{Key, KeyspaceId, Manifest, Stamp, Status};

use crate::chunks::Origin;
use crate::client::Client;
use crate::error::Error;

impl Client {
    /// Reads and checks one chunk of a large value, which a list of changes has shown with this
    /// version and manifest.
    ///
    /// # Errors
    /// Fails with `REPLACED` if the key has another value now, and the cluster has removed the
    /// chunk.
    #[doc(hidden)]
    pub async fn chunk(
        &self,
        keyspace: KeyspaceId,
        key: &Key,
        version: Stamp,
        manifest: &Manifest,
        index: u32,
    ) -> Result<Bytes, Error> {
        if index >= manifest.chunk_count() {
            let message = format!("the value has no chunk {index}");
            return Err(Error::refused(Status::InvalidArgument, message));
        }
        let origin = Origin {
            core: self.core.clone(),
            keyspace,
            key: key.clone(),
            timeout: self.core.timeout(),
            is_background: self.is_background,
            trace: crate::trace::current_trace(),
        };
        Box::pin(origin.fetch(manifest, index, version)).await
    }
}
