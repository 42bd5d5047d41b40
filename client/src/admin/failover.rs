//! The requests behind `dunlin region failover` and `dunlin region restore`.

use std::time::Duration;

use dunlin_protocol::message::{
    ClientRequest, RegionChange, ReplicaPage, ReplicaScan, ReplyBody, Unit,
};
use dunlin_protocol::{NodeId, Topology, Version};

use super::comparison::scan_of;
use crate::client::Client;
use crate::error::Error;

impl Client {
    /// Fails a region over or restores it, and waits until all live nodes know that.
    #[doc(hidden)]
    pub async fn change_region(
        &self,
        change: &RegionChange,
        timeout: Duration,
        is_made: impl Fn(&Topology) -> bool,
    ) -> Result<(), Error> {
        self.require(Version::FAILOVER, "a failover").await?;
        let request = |epoch| ClientRequest::ChangeRegion(change.clone(), epoch);
        self.make_change(request, timeout, is_made).await
    }

    /// Reads a page of a node's abandoned replicas, from this unit on.
    #[doc(hidden)]
    pub async fn abandoned(
        &self,
        node: NodeId,
        unit: Unit,
        adjust: impl FnOnce(&mut ReplicaScan),
    ) -> Result<ReplicaPage, Error> {
        let mut scan = scan_of(unit, None);
        adjust(&mut scan);
        let (request, timeout) = (ClientRequest::Abandoned(scan), self.core.timeout());
        match self.core.ask(&request, vec![node], timeout).await?.body {
            ReplyBody::ReplicaPage(page) => Ok(page),
            other => Err(Error::of_reply(other, "the answer is not a page")),
        }
    }
}
