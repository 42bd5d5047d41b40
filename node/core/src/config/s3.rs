//! The settings of the S3 interface.

use std::net::SocketAddr;

use dunlin_protocol::forms::field;
use dunlin_protocol::{ClusterSetting, Consistency};
use serde::{Deserialize, Serialize};

use super::listener::{consistency, optional_boolean, optional_millis};
use super::{ConfigProblem, HttpSection};

/// The S3 interface. Without this section, the node serves no S3.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct S3Section {
    /// IP address or name, and TCP port to listen on.
    #[serde(deserialize_with = "super::address::read_listen")]
    pub listen: SocketAddr,
    /// Whether to serve HTTPS. Default: as in `[http]` if `listen` is loopback or has the same IP
    /// address, and otherwise true.
    #[serde(default, deserialize_with = "optional_boolean")]
    pub tls: Option<bool>,
    /// Whether to accept unsigned requests and made-up keys, with all rights. Default: as in
    /// `[http]` if `listen` is loopback or has the same IP address, and otherwise false.
    #[serde(default, deserialize_with = "optional_boolean")]
    pub open_to_everybody: Option<bool>,
    /// Consistency level of reads and unconditional writes. Default: `quorum` for reads, and
    /// `serial` for writes.
    #[serde(default, with = "consistency")]
    pub consistency: Option<Consistency>,
    /// Host name of the endpoint, such as `s3.example.org`. It enables virtual-hosted addresses
    /// such as `BUCKET.s3.example.org`. Default: only path-style addresses.
    #[serde(default, deserialize_with = "field::text")]
    pub domain: Option<String>,
    /// Whether presigned URLs may use SigV2, as boto3 and s3cmd do by default. It uses SHA-1, and
    /// signs less of a request than SigV4. Default: false.
    #[serde(default, deserialize_with = "field::boolean")]
    pub presigned_sigv2: bool,
    /// Maximum number of connections. Default: as in `[http]`.
    #[serde(default, deserialize_with = "field::integer::<_, usize, _>")]
    pub max_connections: Option<usize>,
    /// Maximum number of connections from one address. Default: as in `[http]`.
    #[serde(default, deserialize_with = "field::integer::<_, usize, _>")]
    pub max_connections_per_address: Option<usize>,
    /// Memory for the S3 requests in flight, in addition to HTTP's. Default: as in `[http]`.
    #[serde(default, deserialize_with = "field::size::<_, usize, _>")]
    pub memory_bytes: Option<usize>,
    /// Timeout for a stalled client. Default: as in `[http]`.
    #[serde(default, deserialize_with = "optional_millis")]
    pub stall_timeout_millis: Option<u64>,
    /// Keep-alive timeout between requests. Default: as in `[http]`.
    #[serde(default, deserialize_with = "optional_millis")]
    pub idle_timeout_millis: Option<u64>,
}

impl S3Section {
    /// Returns a section that inherits everything else.
    pub fn new(listen: SocketAddr) -> Self {
        Self {
            listen,
            tls: None,
            open_to_everybody: None,
            consistency: None,
            domain: None,
            presigned_sigv2: false,
            max_connections: None,
            max_connections_per_address: None,
            memory_bytes: None,
            stall_timeout_millis: None,
            idle_timeout_millis: None,
        }
    }

    /// Returns the effective address and limits.
    pub fn listener(&self, http: Option<&HttpSection>) -> HttpSection {
        super::listener::inherit!(self, http)
    }

    pub(super) fn check(self, http: Option<&HttpSection>) -> Result<Self, ConfigProblem> {
        super::listener::check_limits!("s3", self.listener(http));
        match &self.domain {
            Some(domain) if !ClusterSetting::is_host_name(domain) => {
                Err(ConfigProblem::Syntax(format!(
                    "s3.domain is {domain:?}, but must be a host name without scheme, port or \
                 wildcard, such as \"s3.example.com\""
                )))
            }
            _ => Ok(self),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::S3Section;

    #[test]
    fn the_domain_is_a_bare_host_name() {
        let check = |domain: &str| {
            let mut section = S3Section::new(([127, 0, 0, 1], 7615).into());
            section.domain = Some(domain.to_owned());
            section.check(None)
        };
        assert!(check("S3.my-site.test").is_ok());
        for domain in ["s3.test:7615", "https://s3.test", "*.s3.test", ""] {
            assert!(check(domain).unwrap_err().to_string().contains("s3.domain"));
        }
    }
}
