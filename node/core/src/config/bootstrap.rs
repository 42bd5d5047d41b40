//! [`BootstrapSettings`]: what a founder does with an empty data directory.

use std::path::PathBuf;
use std::time::Duration;

/// What a founder does with an empty data directory.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct BootstrapSettings {
    /// Whether it refuses to start.
    pub is_forbidden: bool,
    /// How long it first waits for a call from the members of an existing cluster.
    pub delay: Duration,
    /// Whether `dunlin dev` runs the node, and so also all of its peers.
    pub is_dev: bool,
    /// The folder of the configuration file, which is the preferred place for the marker.
    pub config_folder: PathBuf,
    /// The configuration file, if there is one.
    pub config_file: Option<PathBuf>,
}
