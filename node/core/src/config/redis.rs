//! The settings of the Redis interface.

use std::net::SocketAddr;

use dunlin_protocol::Consistency;
use dunlin_protocol::forms::field;
use serde::{Deserialize, Serialize};

use super::listener::{consistency, optional_boolean, optional_millis};
use super::{ConfigProblem, HttpSection, in_range};

/// The Redis interface. Without this section, the node serves no Redis clients.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RedisSection {
    /// IP address or name, and TCP port to listen on.
    #[serde(deserialize_with = "super::address::read_listen")]
    pub listen: SocketAddr,
    /// Whether clients connect with TLS. Default: as in `[http]` if `listen` is loopback or has the
    /// same IP address, and otherwise true.
    #[serde(default, deserialize_with = "optional_boolean")]
    pub tls: Option<bool>,
    /// Whether clients have all rights without a token. Default: as in `[http]` if `listen` is
    /// loopback or has the same IP address, and otherwise false.
    #[serde(default, deserialize_with = "optional_boolean")]
    pub open_to_everybody: Option<bool>,
    /// Consistency level of reads and unconditional writes. Default: `quorum` for reads, and
    /// `serial` for writes.
    #[serde(default, with = "consistency")]
    pub consistency: Option<Consistency>,
    /// The keyspace of each database number, from 0. Default: `["default"]`.
    #[serde(default = "default_databases")]
    pub databases: Vec<String>,
    /// What happens to requests that Redis makes atomic across keys: `"atomic"` runs a transaction,
    /// `"refuse"` answers `CROSSSLOT`, and `"split"` runs them key by key. Default: `"atomic"`.
    #[serde(default, skip_serializing_if = "CrossKey::is_default")]
    pub cross_key: CrossKey,
    /// Whether clients may run Lua scripts in the node's process. Default: false.
    #[serde(default, deserialize_with = "field::boolean")]
    pub scripts: bool,
    /// Whether `INCR` and its relatives refuse stored numbers such as `007`, as Redis does. Each
    /// then takes a read and a compare-and-set. Default: false.
    #[serde(default, deserialize_with = "field::boolean")]
    pub strict_integers: bool,
    /// Maximum length of a string, up to 512 MiB and a quarter of the memory. Default: 16 MiB, or
    /// that quarter if it is less.
    #[serde(default, deserialize_with = "field::size::<_, usize, _>")]
    pub max_value_bytes: Option<usize>,
    /// Maximum number of connections. Default: as in `[http]`.
    #[serde(default, deserialize_with = "field::integer::<_, usize, _>")]
    pub max_connections: Option<usize>,
    /// Maximum number of connections from one address. Default: as in `[http]`.
    #[serde(default, deserialize_with = "field::integer::<_, usize, _>")]
    pub max_connections_per_address: Option<usize>,
    /// Memory for the Redis requests in flight, in addition to HTTP's. Default: as in `[http]`.
    #[serde(default, deserialize_with = "field::size::<_, usize, _>")]
    pub memory_bytes: Option<usize>,
    /// Timeout for a stalled or unauthenticated client. Default: as in `[http]`.
    #[serde(default, deserialize_with = "optional_millis")]
    pub stall_timeout_millis: Option<u64>,
}

/// What happens to requests that Redis makes atomic across keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum CrossKey {
    /// They fail before anything is done.
    Refuse,
    /// They run key by key.
    Split,
    /// They run as a transaction. Before cluster version 4, they are refused.
    #[default]
    Atomic,
}

impl CrossKey {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

fn default_databases() -> Vec<String> {
    vec!["default".to_owned()]
}

impl RedisSection {
    /// Returns a section that inherits everything else.
    pub fn new(listen: SocketAddr) -> Self {
        Self {
            listen,
            tls: None,
            open_to_everybody: None,
            consistency: None,
            databases: default_databases(),
            cross_key: CrossKey::default(),
            scripts: false,
            strict_integers: false,
            max_value_bytes: None,
            max_connections: None,
            max_connections_per_address: None,
            memory_bytes: None,
            stall_timeout_millis: None,
        }
    }

    /// Returns the effective address and limits.
    pub fn listener(&self, http: Option<&HttpSection>) -> HttpSection {
        let mut listener: HttpSection = super::listener::inherit!(self, http; tls open_to_everybody
            max_connections max_connections_per_address memory_bytes stall_timeout_millis);
        // The default of a small machine must not make `max_value_bytes` invalid.
        if self.memory_bytes.is_none() && super::http::is_default_memory(&listener.memory_bytes) {
            let needed = self.max_value_bytes.unwrap_or(0).min(64 << 20) * 4;
            listener.memory_bytes = listener.memory_bytes.max(needed);
        }
        listener
    }

    pub(super) fn check(self, http: Option<&HttpSection>) -> Result<Self, ConfigProblem> {
        let listener = self.listener(http);
        super::listener::check_limits!("redis", listener);
        in_range(
            "the number of redis.databases",
            self.databases.len() as u64,
            1,
            2_048,
        )?;
        for name in &self.databases {
            let problem =
                |why| ConfigProblem::Syntax(format!("redis.databases has {name:?}: {why}"));
            dunlin_protocol::Keyspace::check_name(name).map_err(|why| problem(why.to_string()))?;
            if name == "system" {
                return Err(problem("this keyspace is internal, so name another".into()));
            }
        }
        if let Some(bytes) = self.max_value_bytes {
            let most = (listener.memory_bytes as u64 / 4).min(512 << 20);
            in_range("redis.max_value_bytes", bytes as u64, 4 << 10, most)?;
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::RedisSection;

    #[test]
    fn databases_name_keyspaces_of_users() {
        let check = |name: &str| {
            let mut section = RedisSection::new(([127, 0, 0, 1], 6379).into());
            section.databases.push(name.to_owned());
            section.check(None)
        };
        assert!(check("cache").is_ok());
        for name in ["system", "default,cache", ""] {
            let problem = check(name).unwrap_err().to_string();
            assert!(problem.contains("redis.databases"), "{problem}");
        }
    }
}
