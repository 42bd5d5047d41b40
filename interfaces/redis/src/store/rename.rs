//! `RENAME` as a copy and a delete.

use bytes::Bytes;
use dunlin_client::Error;

use super::snapshot::Snapshot;
use super::target::Target;
use crate::failure::partial;
use crate::resp::Reply;

impl Target {
    /// Returns whether the value has moved. The source is deleted only once its copy is durable.
    pub(crate) async fn rename(
        &self,
        from: &Bytes,
        to: &Bytes,
        replaces: bool,
    ) -> Result<bool, Reply> {
        let target = self.pinned();
        let mut source = Snapshot::read_serially(from, &target).await?;
        source.complete(&target).await?;
        let entry = source.state.entry.ok_or(Reply::error("ERR no such key"))?;
        if from == to {
            return Ok(false);
        }
        entry.bytes()?;
        let copy = target.write(to, Some(entry));
        match target
            .decide(if replaces { copy } else { copy.if_absent() })
            .await
        {
            Err(Error::Precondition { .. }) => return Ok(false),
            copied => copied?,
        };
        // A write that the copy lacks must not be deleted.
        let deleted = target
            .decide(target.write(from, None).if_version(source.version))
            .await;
        deleted.map(|_| true).map_err(|error| partial(error.into()))
    }
}
