//! The client with which a request reaches its keyspace.

use dunlin_client::Client;
use dunlin_front::authorize;
use dunlin_protocol::{Right, Rights};

use super::App;
use crate::keyspace_id;
use crate::problem::Problem;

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

    /// Returns a pinned client for a name that need not exist. The caller checks the rights.
    pub(super) fn pinned(&self, name: &str) -> Result<Client, Problem> {
        Ok(keyspace_id::pin(
            &self.link.client()?.without_session().in_keyspace(name),
        ))
    }
}
