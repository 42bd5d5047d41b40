//! Changes the cluster's settings (docs/protocol.md 2.4).

use dunlin_protocol::message::SettingChange;
use dunlin_protocol::{ClusterSetting, Extended, Outcome, Status};

use super::{Reconfigurer, Task, Waiter, extending};
use crate::core::job::JobContext;

impl Reconfigurer {
    /// Takes a client's change of a setting.
    pub(crate) fn want_setting(
        &mut self,
        change: SettingChange,
        to: Waiter,
        cx: &mut JobContext<'_, '_>,
    ) {
        self.want(Task::Setting(change), Some(to), cx);
    }
}

/// Returns what follows `present`, or `None` if nothing changes.
pub(super) fn apply(
    present: &Extended,
    change: &SettingChange,
) -> Result<Option<Extended>, Outcome> {
    let value = change.canonical_value();
    let value = value.map_err(|why| Outcome::because(Status::InvalidArgument, why))?;
    let mut next = present.extension.clone();
    next.settings.set(change.setting, value);
    // If the list only grows, a node with an older one never picks another keyspace.
    let [old, new] =
        [&present.extension, &next].map(|it| it.settings.list(ClusterSetting::RedisDatabases));
    let changed = (0..old.len()).find(|at| old.get(*at) != new.get(*at));
    if let Some(at) = changed.filter(|_| !change.is_forced) {
        let why = format!(
            "Redis database {at} is `{}`, and clients may be using it: append to the list, or stop those clients and use --force",
            old[at]
        );
        return Err(Outcome::because(Status::PreconditionFailed, why));
    }
    // Of two concurrent revocations, the second must not undo the first.
    let [old, new] =
        [&present.extension, &next].map(|it| it.settings.list(ClusterSetting::TlsRevoked));
    if let Some(entry) = old.iter().find(|it| !new.contains(it) && !change.is_forced) {
        let why = format!(
            "`{entry}` would be valid again: for that, use `dunlin certificate revoke --undo`"
        );
        return Err(Outcome::because(Status::PreconditionFailed, why));
    }
    let is_changed = next != present.extension;
    Ok(is_changed.then(|| next.extend(extending::in_next_epoch(&present.topology))))
}
