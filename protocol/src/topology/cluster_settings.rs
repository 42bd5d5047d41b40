//! [`ClusterSettings`]: the settings that must agree on all nodes (docs/protocol.md 2.4).

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::Keyspace;
use crate::consistency::Consistency;
use crate::forms::{is_word, parse_size, trim, unquote};

/// A setting that the cluster stores for all nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ClusterSetting {
    /// The keyspace of each Redis database number.
    RedisDatabases,
    /// Whether Redis commands across keys are refused or split.
    RedisCrossKey,
    /// The default consistency of Redis connections.
    RedisConsistency,
    /// The default consistency of S3 requests.
    S3Consistency,
    /// The host name for virtual-hosted buckets.
    S3Domain,
    /// Maximum size of a value.
    MaxValueBytes,
    /// The names that the cluster adds to every node certificate that it issues.
    TlsNames,
    /// The client certificates that nodes refuse: common names, and `serial:` with a serial number.
    TlsRevoked,
}

/// Values of settings, in their canonical text. Names are stored as text too, so that a client can
/// skip those of a later version.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterSettings(BTreeMap<String, String>);

impl ClusterSetting {
    /// All settings.
    pub const ALL: &[Self] = &[
        Self::RedisDatabases,
        Self::RedisCrossKey,
        Self::RedisConsistency,
        Self::S3Consistency,
        Self::S3Domain,
        Self::MaxValueBytes,
        Self::TlsNames,
        Self::TlsRevoked,
    ];

    /// Returns the stable name, as in a configuration file.
    pub fn name(self) -> &'static str {
        match self {
            Self::RedisDatabases => "redis.databases",
            Self::RedisCrossKey => "redis.cross_key",
            Self::RedisConsistency => "redis.consistency",
            Self::S3Consistency => "s3.consistency",
            Self::S3Domain => "s3.domain",
            Self::MaxValueBytes => "values.max_bytes",
            Self::TlsNames => "tls.names",
            Self::TlsRevoked => "tls.revoked",
        }
    }

    /// Returns the setting with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|it| it.name() == name)
    }

    /// Returns the value that applies if neither the cluster nor a file has one.
    pub fn default_value(self) -> &'static str {
        match self {
            Self::RedisDatabases | Self::RedisConsistency | Self::S3Consistency => "default",
            Self::RedisCrossKey => "atomic",
            Self::MaxValueBytes => "2147483648",
            Self::S3Domain | Self::TlsNames | Self::TlsRevoked => "",
        }
    }

    /// Returns the canonical text of a value, or why it is invalid. Lists are comma-separated.
    pub fn normalize(self, text: &str) -> Result<String, String> {
        let word = unquote(text).to_ascii_lowercase();
        let value = match self {
            Self::RedisDatabases => list(text, 2_048, database),
            _ if is_word(text, self.default_value()) => Ok(self.default_value().to_owned()),
            Self::RedisCrossKey if word == "split" || word == "refuse" => Ok(word),
            Self::RedisCrossKey => Err("it must be `atomic`, `refuse` or `split`".to_owned()),
            Self::RedisConsistency | Self::S3Consistency => match text.parse::<Consistency>() {
                Ok(level) => Ok(level.to_string()),
                Err(why) => Err(why.to_string()),
            },
            Self::S3Domain if Self::is_host_name(&word) => Ok(word),
            Self::S3Domain => {
                Err("it must be a host name without scheme, port or wildcard".to_owned())
            }
            Self::MaxValueBytes => match parse_size::<u64>(text) {
                Ok(bytes) if (1 << 20..=4 << 30).contains(&bytes) => Ok(bytes.to_string()),
                _ => Err("it must be a size from 1MiB to 4GiB".to_owned()),
            },
            Self::TlsNames => list(text, 32, certificate_name),
            Self::TlsRevoked => list(text, 256, revoked),
        };
        value.map_err(|why| format!("invalid value for {self}: {why}"))
    }

    /// Returns whether a text is a host name without scheme, port or wildcard.
    #[doc(hidden)]
    pub fn is_host_name(text: &str) -> bool {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        let is_label = |it: &str| (1..64).contains(&it.len()) && it.chars().all(is_allowed);
        text.len() <= 253 && text.split('.').all(is_label)
    }
}

impl fmt::Display for ClusterSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Reads a list, which may also be written as in TOML.
fn list(
    text: &str,
    max: usize,
    item: fn(&str) -> Result<String, String>,
) -> Result<String, String> {
    let inner = trim(text)
        .strip_prefix('[')
        .and_then(|it| it.strip_suffix(']'));
    let items = inner.unwrap_or(text).split(',');
    if items.clone().count() > max {
        return Err(format!("it can have at most {max} entries"));
    }
    let items: Result<Vec<_>, _> = items.map(|it| item(unquote(it))).collect();
    Ok(items?.join(","))
}

fn database(name: &str) -> Result<String, String> {
    match Keyspace::check_name(name) {
        Ok(()) if name == "system" => Err("`system` is internal, so name another keyspace".into()),
        Ok(()) => Ok(name.to_owned()),
        Err(why) => Err(format!("{name:?}: {why}")),
    }
}

fn certificate_name(name: &str) -> Result<String, String> {
    let name = name.to_ascii_lowercase();
    if let Ok(address) = name.parse::<IpAddr>() {
        Ok(address.to_string())
    } else if name.ends_with(".dunlin") {
        Err(format!("{name:?} is reserved for the identities of nodes"))
    } else if ClusterSetting::is_host_name(name.strip_prefix("*.").unwrap_or(&name)) {
        Ok(name)
    } else {
        Err(format!("{name:?} is not a host name or IP address"))
    }
}

fn revoked(entry: &str) -> Result<String, String> {
    let is_made_of = |text: &str, is_part: fn(&u8) -> bool| {
        (1..=64).contains(&text.len()) && text.as_bytes().iter().all(is_part)
    };
    match entry.strip_prefix("serial:") {
        Some(serial) if is_made_of(serial, u8::is_ascii_hexdigit) => Ok(format!(
            "serial:{}",
            serial.trim_start_matches('0').to_ascii_lowercase()
        )),
        None if entry == "invited" => Err("all invitations have the name `invited`".to_owned()),
        None if is_made_of(entry, |it| it.is_ascii_alphanumeric() || *it == b'-') => {
            Ok(entry.to_owned())
        }
        _ => Err(format!(
            "{entry:?} is neither a client's name nor `serial:` with hex digits"
        )),
    }
}

impl ClusterSettings {
    /// Returns whether nothing is set.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the value of a setting, if it is set.
    pub fn get(&self, setting: ClusterSetting) -> Option<&str> {
        self.0.get(setting.name()).map(String::as_str)
    }

    /// Returns the entries of a list. It is empty if it is not set.
    pub fn list(&self, setting: ClusterSetting) -> Vec<String> {
        let entries = self.get(setting).unwrap_or_default().split_terminator(',');
        entries.map(str::to_owned).collect()
    }

    /// Returns the maximum size of a value, if it is set.
    pub fn max_value_bytes(&self) -> Option<u64> {
        self.get(ClusterSetting::MaxValueBytes)?.parse().ok()
    }

    /// Sets a [canonical](ClusterSetting::normalize) value, or removes the setting.
    pub fn set(&mut self, setting: ClusterSetting, value: Option<String>) {
        match value {
            Some(value) => self.0.insert(setting.name().to_owned(), value),
            None => self.0.remove(setting.name()),
        };
    }
}
