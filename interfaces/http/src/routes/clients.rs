//! The client with which a request reaches its keyspace.

use dunlin_client::{Client, Status};
use dunlin_front::authorize;
use dunlin_protocol::{Right, Rights};

use super::App;
use crate::keyspace_id;
use crate::problem::Problem;
use crate::request::Target;

impl App {
    /// Returns a client for a keyspace, with a session of its own. Fails if somebody with these
    /// rights lacks the one that is needed, or if there is no such keyspace.
    ///
    /// The client is pinned to the keyspace that has the name now.
    pub(super) async fn keyspace(
        &self,
        name: &str,
        rights: &Rights,
        needed: Right,
    ) -> Result<Client, Problem> {
        authorize(rights, name, needed)?;
        let client = self.pinned(name)?;
        Box::pin(client.resolve_keyspace()).await?;
        Ok(client)
    }

    /// Like [`keyspace`](Self::keyspace), for operations on keys. The first one pins the client,
    /// which saves a request. A name that was just given up passes, because a retry may need it.
    pub(super) async fn keyspace_for_keys(
        &self,
        name: &str,
        rights: &Rights,
        needed: Right,
    ) -> Result<Client, Problem> {
        authorize(rights, name, needed)?;
        let client = self.pinned(name)?;
        let holder = client.topology().keyspace_named(name).map(|it| it.id);
        let is_known = match keyspace_id::wanted() {
            Some(wanted) => holder == Some(wanted),
            None => holder.is_some() || client.has_former_keyspace(),
        };
        if !is_known {
            Box::pin(client.resolve_keyspace()).await?;
        }
        Ok(client)
    }

    /// Like [`keyspace_for_keys`](Self::keyspace_for_keys). A collection needs a merging keyspace.
    pub(super) async fn client_for(
        &self,
        target: &Target,
        rights: &Rights,
        needed: Right,
    ) -> Result<Client, Problem> {
        let client = self
            .keyspace_for_keys(&target.keyspace, rights, needed)
            .await?;
        Ok(match target.collection {
            Some(_) => client.requiring_merging(),
            None => client,
        })
    }

    /// Returns a pinned client for a name that need not exist. The caller checks the rights.
    pub(super) fn pinned(&self, name: &str) -> Result<Client, Problem> {
        Ok(keyspace_id::pin(
            &self.link.client()?.without_session().in_keyspace(name),
        ))
    }
}

/// Fails if the keyspace is merging, and so lacks a feature that needs consensus.
pub(super) async fn refuse_merging(client: &Client, feature: &str) -> Result<(), Problem> {
    // The cached topology may predate a rename.
    if client.keyspace_id().is_some_and(|it| client.is_merging(it))
        && client.is_merging(Box::pin(client.resolve_keyspace()).await?)
    {
        let name = client.keyspace();
        let message =
            format!("`{name}` is a merging keyspace, which has no {feature}: use another keyspace");
        return Err(Problem::of(Status::InvalidLevel, message));
    }
    Ok(())
}
