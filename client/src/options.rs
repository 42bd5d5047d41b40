//! `Options`: how a client connects, and its defaults.

use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::{CHUNK_LEN, ClusterId};

#[cfg(feature = "context")]
use crate::context::{Context, ContextError};
use crate::net::tls::Credentials;
use crate::observer::Observer;

/// Where a client finds its cluster, and the defaults of its requests.
///
/// ```
/// use std::time::Duration;
/// use dunlin_client::{Credentials, Options};
///
/// # fn read(file: &str) -> String { file.to_owned() }
/// let credentials = Credentials {
///     ca_pem: read("ca.pem"),
///     cert_pem: read("client.pem"),
///     key_pem: read("client-key.pem"),
/// };
/// let defaults = Options::new(["127.0.0.1:7400"], credentials);
/// let options = Options { timeout: Duration::from_secs(2), ..defaults };
/// assert_eq!(options.keyspace, "default");
/// ```
#[derive(Clone, Debug)]
pub struct Options {
    /// UDP addresses of some nodes, as `host:port` or `[IPv6]:port`. Every address of a name is
    /// tried. The client learns the other nodes from the first one that answers.
    pub contact_points: Vec<String>,
    /// The client's certificates.
    pub credentials: Credentials,
    /// Id of the cluster. Nodes of other clusters are refused. `None` accepts any cluster.
    pub cluster: Option<ClusterId>,
    /// Keyspace of requests that name none.
    pub keyspace: String,
    /// Time limit of a request, including all its attempts. Also the time limit of connecting.
    pub timeout: Duration,
    /// How long [`Write::settle`](crate::Write::settle) may ask what became of a write, after the
    /// time limit of the write itself.
    pub settle_timeout: Duration,
    /// Time limit of the first attempt to connect to a node. Meanwhile, operations use other nodes.
    /// A far node that answers in this time gets five round trips to finish.
    pub connect_timeout: Duration,
    /// Largest UDP payload to try, at least 1,200 bytes. More than 1,452 helps only on loopback,
    /// and connections stall above 6,500.
    pub max_mtu: u16,
    /// Maximum number of request bytes in flight. Further requests wait. For a node that hangs, the
    /// client may hold as much again, of requests that were given up. Uploads of large values are
    /// counted separately, and may take as much.
    pub max_bytes_in_flight: u32,
    /// Length of the chunks into which large values are cut, from 1 KiB to 1 MiB. Tests use short
    /// ones. Values that are shorter than a chunk, and have at most 256 KiB, are sent whole.
    pub chunk_len: u32,
    /// Largest value in bytes that [`Client::get`](crate::Client::get) returns. There is
    /// [`Client::get_stream`](crate::Client::get_stream) for larger ones.
    pub max_get_len: u64,
    /// Seed of the client's id and backoffs, for simulations: the same seed gives the same
    /// requests. `None` picks a random one.
    pub seed: Option<u64>,
    /// Learns about each operation of the client.
    pub observer: Option<Arc<dyn Observer>>,
}

impl Options {
    /// Returns the options of the cluster that a context file describes. `dunlin dev` writes one.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or if its content is wrong.
    #[cfg(feature = "context")]
    pub fn from_context(file: impl AsRef<std::path::Path>) -> Result<Self, ContextError> {
        Ok(Context::load(file)?.into())
    }

    /// Returns the options of the cluster that the command line would use: that of the context file
    /// in `DUNLIN_CONTEXT`, or else the running `dunlin dev`.
    ///
    /// # Errors
    /// Fails if there is neither, or if the context file is wrong.
    #[cfg(feature = "context")]
    pub fn from_env() -> Result<Self, ContextError> {
        Self::from_context(Context::find()?)
    }

    /// Returns the default options for a cluster with these nodes.
    pub fn new(
        contact_points: impl IntoIterator<Item = impl Into<String>>,
        credentials: Credentials,
    ) -> Self {
        Self {
            contact_points: contact_points.into_iter().map(Into::into).collect(),
            credentials,
            cluster: None,
            keyspace: "default".to_owned(),
            timeout: Duration::from_secs(5),
            settle_timeout: Duration::from_secs(15),
            connect_timeout: Duration::from_secs(1),
            max_mtu: 1_452,
            max_bytes_in_flight: 64 << 20,
            chunk_len: CHUNK_LEN,
            max_get_len: 16 << 20,
            seed: None,
            observer: None,
        }
    }
}
