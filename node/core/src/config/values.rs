//! `[values]`: the settings of large values.

use std::time::Duration;

use dunlin_protocol::forms::field;
use serde::{Deserialize, Serialize};

use super::{ConfigProblem, in_range};
use crate::core::{CollectorConfig, CoordinatorConfig, ReplicaConfig};

/// Large values, whose chunks are stored before the value appears.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ValuesSection {
    /// Maximum size of a value, 1 MiB to 4 GiB. Default: 2 GiB.
    #[serde(deserialize_with = "field::size::<_, u64, _>")]
    pub max_bytes: u64,
    /// How long the chunks of a replaced or deleted value are kept after their last read, so that
    /// slow downloads can finish, 10 to 604,800. Without a download in progress, low disk space
    /// or a quota can shorten it to 30. Default: 600.
    #[serde(deserialize_with = "field::seconds")]
    pub replaced_grace_seconds: u64,
    /// How long the chunks of an interrupted upload are kept, so that it can resume, 60 to
    /// 2,592,000. Default: 3,600.
    #[serde(deserialize_with = "field::seconds")]
    pub unfinished_grace_seconds: u64,
}

impl Default for ValuesSection {
    fn default() -> Self {
        let collector = CollectorConfig::default();
        Self {
            max_bytes: CoordinatorConfig::default().max_chunked_bytes,
            replaced_grace_seconds: collector.replaced_grace.as_secs(),
            unfinished_grace_seconds: collector.unfinished_grace.as_secs(),
        }
    }
}

impl ValuesSection {
    pub(super) fn check(&self) -> Result<(CoordinatorConfig, ReplicaConfig), ConfigProblem> {
        let (replaced, unfinished) = (self.replaced_grace_seconds, self.unfinished_grace_seconds);
        in_range("values.max_bytes", self.max_bytes, 1 << 20, 4 << 30)?;
        in_range("values.replaced_grace_seconds", replaced, 10, 604_800)?;
        in_range("values.unfinished_grace_seconds", unfinished, 60, 2_592_000)?;
        let coordinator = CoordinatorConfig {
            max_chunked_bytes: self.max_bytes,
            ..CoordinatorConfig::default()
        };
        let collector = CollectorConfig {
            replaced_grace: Duration::from_secs(replaced),
            unfinished_grace: Duration::from_secs(unfinished),
            ..CollectorConfig::default()
        };
        let replica = ReplicaConfig {
            collector,
            ..ReplicaConfig::default()
        };
        Ok((coordinator, replica))
    }
}
