//! [`Files`]: compares the nodes' configuration files with each other, and with the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_client::{Client, ClusterSetting, ClusterSettings, NodeId, boxed, join_all};
use dunlin_protocol::NodeList;

/// The cluster settings in the files of the nodes that have answered.
pub(crate) struct Files(pub(super) BTreeMap<NodeId, ClusterSettings>);

impl Files {
    pub(crate) async fn ask(client: &Client, nodes: Vec<NodeId>, timeout: Duration) -> Self {
        let ask = |node| {
            boxed(async move { Some((node, client.settings_of(node, timeout).await.ok()?.file)) })
        };
        let answers = join_all(nodes.into_iter().map(ask).collect()).await;
        Self(answers.into_iter().flatten().collect())
    }

    /// Returns each value of a setting, with the nodes that have it.
    pub(super) fn values(&self, setting: ClusterSetting) -> BTreeMap<&str, BTreeSet<NodeId>> {
        let mut values = BTreeMap::<_, BTreeSet<_>>::new();
        for (node, file) in &self.0 {
            if let Some(value) = file.get(setting) {
                values.entry(value).or_default().insert(*node);
            }
        }
        values
    }

    /// Returns a sentence for each setting in which nodes differ, or which the cluster overrides.
    pub(super) fn differences(&self, stored: &ClusterSettings) -> Vec<String> {
        let all = ClusterSetting::ALL.iter();
        all.filter_map(|it| self.difference(*it, stored.get(*it)))
            .collect()
    }

    fn difference(&self, setting: ClusterSetting, stored: Option<&str>) -> Option<String> {
        let mut values = self.values(setting);
        let Some(stored) = stored else {
            return (values.len() > 1).then(|| {
                format!(
                    "{setting} differs between nodes ({}): run `dunlin cluster set {setting} VALUE`",
                    describe(&values)
                )
            });
        };
        values.retain(|it, _| *it != setting.default_value() && !extends(stored, it));
        (!values.is_empty()).then(|| {
            format!(
                "{setting} is {stored:?} in the cluster, which overrides {}: remove it from those files",
                describe(&values)
            )
        })
    }

    /// Describes the Redis databases if a number means different keyspaces in two files.
    pub(crate) fn conflicting_databases(&self) -> Option<String> {
        let values = self.values(ClusterSetting::RedisDatabases);
        let longest = values.keys().max_by_key(|it| it.len())?;
        values
            .keys()
            .any(|it| !extends(longest, it))
            .then(|| describe(&values))
    }
}

/// Returns whether a list is `start`, or continues it.
fn extends(list: &str, start: &str) -> bool {
    list.strip_prefix(start)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with(','))
}

fn describe(values: &BTreeMap<&str, BTreeSet<NodeId>>) -> String {
    let each = values
        .iter()
        .map(|(value, nodes)| format!("{value:?} on {}", NodeList(nodes)));
    Vec::from_iter(each).join("; ")
}
