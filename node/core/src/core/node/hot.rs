//! The step of a node that tells a client of its hottest keys.

use std::collections::BTreeSet;

use dunlin_protocol::message::{AskHot, ReplyBody};
use dunlin_protocol::{KeyspaceId, Now, Outcome, Right, Rights, Status};

use super::Node;

impl Node {
    /// Returns the report on the keyspaces that a client may read. Refuses a client that names
    /// another one.
    pub(super) fn hot_keys(&mut self, now: Now, rights: &Rights, asked: AskHot) -> ReplyBody {
        let topology = self.gossip.placement().topology();
        let check = |id: KeyspaceId| Some(rights.check(&topology.keyspace(id)?.name, Right::Read));
        let named = asked.keyspaces.map(BTreeSet::from_iter);
        if let Some(missing) = named.iter().flatten().find_map(|id| check(*id)?.err()) {
            return ReplyBody::Outcome(Outcome::because(Status::Forbidden, missing.to_string()));
        }
        let is_shown =
            |id| named.as_ref().is_none_or(|it| it.contains(&id)) && check(id) == Some(Ok(()));
        let hot = &mut self.machines.coordinator.hot;
        ReplyBody::Hot(hot.report(now.tick, asked.limit, is_shown))
    }
}
