//! Follows the settings, which may change between two waves of a connection.

use std::time::Duration;

use dunlin_client::Consistency;
use tokio::time::timeout;

use super::Session;
use crate::command::Command;
use crate::resp::Reply;

/// How long the first client waits for the cluster to store `redis.databases`.
const DECISION_TIMEOUT: Duration = Duration::from_secs(5);

impl Session {
    pub(super) fn has_old_settings(&self) -> bool {
        self.wave.is_empty()
            && (self.config.databases.is_empty() || self.configs.has_changed().unwrap_or(false))
    }

    /// Adopts the current settings. After an error, the connection must close.
    pub(super) async fn refresh_settings(&mut self, command: &Command) -> Result<(), Reply> {
        let is_greeting =
            ["auth", "client", "hello", "info", "ping", "quit"].contains(&command.name);
        if self.configs.borrow().databases.is_empty() && self.rights.is_some() && !is_greeting {
            self.service.settings.demand();
            let decided = self.configs.wait_for(|it| !it.databases.is_empty());
            if timeout(DECISION_TIMEOUT, decided).await.is_err() {
                return Err(Reply::error(
                    "TRYAGAIN the cluster has not stored redis.databases yet, which needs a quorum: see `dunlin status`",
                ));
            }
        }
        let config = self.configs.borrow_and_update().clone();
        let [old, new] = [&self.config, &config].map(|it| it.databases.get(self.chosen.database));
        if old.is_some() && old != new {
            return Err(Reply::error(
                "ERR the selected database has changed in redis.databases: connect again",
            ));
        }
        (self.config, self.basis) = (config, None);
        Ok(())
    }

    /// Returns the connection's consistency level, or else the configured one.
    pub(super) fn level(&self) -> Option<Consistency> {
        self.chosen.consistency.or(self.config.consistency)
    }
}
