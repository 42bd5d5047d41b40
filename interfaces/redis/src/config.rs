//! `Config`: the settings that only the Redis interface has.

use dunlin_client::Consistency;

/// The settings that only the Redis interface has.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The keyspace of each database number. While there is none, commands wait.
    pub databases: Vec<String>,
    /// The consistency of connections that choose none.
    pub consistency: Option<Consistency>,
    /// Whether commands that are atomic across keys in Redis run key by key.
    pub splits: bool,
    /// Whether they otherwise fail, even if the cluster has transactions.
    pub refuses: bool,
    /// Whether a listener runs Lua scripts.
    pub has_scripts: bool,
    /// Whether increments refuse stored numbers that Redis refuses.
    pub has_strict_integers: bool,
    /// Maximum length of a string, in bytes.
    pub max_value_len: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            databases: vec!["default".to_owned()],
            consistency: None,
            splits: false,
            refuses: false,
            has_scripts: false,
            has_strict_integers: false,
            max_value_len: 16 << 20,
        }
    }
}
