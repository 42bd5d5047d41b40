//! [`LogFormat`]: how a server process writes its log.

use serde::{Deserialize, Serialize};

/// How a server process writes its log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LogFormat {
    /// Human-readable lines.
    #[default]
    Text,
    /// One object per line.
    Json,
}

impl LogFormat {
    /// Files that `dunlin` writes leave the default out, so that older releases can read them.
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
