//! `Context`: a file that says how clients reach a cluster.

mod origins;
mod pointer;

use std::fmt;
use std::fs::File;
use std::path::{Path, PathBuf};

use dunlin_protocol::forms::{clean_pem, field, read_pem, read_text, trim, unquote};
use dunlin_protocol::{ClusterId, Status};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::net::tls::Credentials;
use crate::options::Options;

pub(crate) use origins::origin_of;
pub use pointer::Pointer;

/// The environment variable that names the context file to use.
const VARIABLE: &str = "DUNLIN_CONTEXT";

/// The content of a context file, which says how clients reach a cluster. `dunlin dev` writes one.
///
/// ```toml
/// ca = "ca.pem"
/// cert = "client.pem"
/// key = "client-key.pem"
/// nodes = ["db1.example:7400", "db2.example:7400"]
/// ```
///
/// Most applications need only [`Client::from_context`](crate::Client::from_context).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    /// Id of the cluster, 32 hex digits in the file. Without it, any cluster is accepted.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        serialize_with = "write_id",
        deserialize_with = "read_id"
    )]
    pub cluster: Option<ClusterId>,
    /// CA certificate of the cluster. `ca`, `cert` and `key` are inline PEM, or paths of PEM files
    /// relative to the folder of the context file.
    pub ca: String,
    /// Certificate of the client.
    pub cert: String,
    /// Private key of the client's certificate.
    pub key: String,
    /// Contact points: the addresses of some nodes, as `host:port`.
    pub nodes: Vec<String>,
    /// Largest UDP payload to try. Set it above 1,452 only if the whole path supports that, as
    /// loopback does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "field::size::<_, u16, _>")]
    pub max_mtu: Option<u16>,
    /// HTTP addresses of some nodes, as `host:port`, for HTTP clients. The Rust client does not
    /// need them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub http: Vec<String>,
}

/// Why there is no usable context file.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ContextError {
    /// The file cannot be read, or its content is wrong.
    #[error("cannot use the context file {}: {reason}", file.display())]
    Invalid {
        /// The file.
        file: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The environment names no context file, and no dev cluster runs.
    #[error(
        "no cluster is known: start one with `dunlin dev`, or name a context file in DUNLIN_CONTEXT"
    )]
    Unknown,
    /// The last dev cluster has ended, and its files are gone.
    #[error(
        "the last dev cluster has ended ({} is gone): start one with `dunlin dev`, or name a context file in DUNLIN_CONTEXT",
        file.display()
    )]
    Ended {
        /// The context file of that cluster.
        file: PathBuf,
    },
}

impl ContextError {
    /// Returns the stable code of the error.
    pub fn status(&self) -> Status {
        match self {
            Self::Invalid { .. } => Status::InvalidConfig,
            Self::Unknown | Self::Ended { .. } => Status::Connect,
        }
    }
}

impl Context {
    /// Returns the context file that the environment variable `DUNLIN_CONTEXT` names or, if it is
    /// not set or empty, that of the running `dunlin dev`.
    ///
    /// # Errors
    /// Fails if there is neither.
    pub fn find() -> Result<PathBuf, ContextError> {
        if let Some(file) = std::env::var_os(VARIABLE).and_then(named_file) {
            return Ok(file);
        }
        match pointer::current() {
            Some(file) if file.exists() => Ok(file),
            // A dev cluster that was killed leaves a pointer to its temporary folder.
            Some(file) => Err(ContextError::Ended { file }),
            None => Err(ContextError::Unknown),
        }
    }

    /// Reads and checks a context file, and replaces the paths of PEM files by their content.
    ///
    /// # Errors
    /// Fails if a file cannot be read or has more than 4 MiB, or if the content is wrong.
    pub fn load(file: impl AsRef<Path>) -> Result<Self, ContextError> {
        let file = file.as_ref();
        let wrong = |reason: String| ContextError::Invalid {
            file: file.to_owned(),
            reason,
        };
        let text = File::open(file).and_then(read_text);
        let text = text.map_err(|e| wrong(e.to_string()))?;
        if trim(&text).starts_with("-----BEGIN") {
            let reason =
                "it is PEM. A context file is TOML, and names such files in `ca`, `cert` and `key`";
            return Err(wrong(reason.to_owned()));
        }
        let mut context: Self = toml::from_str(&text).map_err(|error| match error.message() {
            "missing field `cert`" => wrong(
                "it has no `cert`, and every client needs a certificate: create one with `dunlin certificate client`, and name its files as `cert` and `key`".to_owned(),
            ),
            _ => wrong(error.to_string().trim_end().to_owned()),
        })?;
        for address in context.nodes.iter_mut().chain(&mut context.http) {
            *address = trim(address).to_owned();
        }
        if context.nodes.is_empty() {
            return Err(wrong(
                "`nodes` is empty, but needs the address of at least one node".to_owned(),
            ));
        }
        if context
            .max_mtu
            .is_some_and(|mtu| !(1_200..=6_500).contains(&mtu))
        {
            return Err(wrong(
                "`max_mtu` must be between 1,200 and 6,500".to_owned(),
            ));
        }
        for (name, text) in [
            ("ca", &mut context.ca),
            ("cert", &mut context.cert),
            ("key", &mut context.key),
        ] {
            if text.contains("-----BEGIN") {
                *text = clean_pem(text);
            } else {
                let path = file.parent().unwrap_or(Path::new("")).join(&*text);
                *text = File::open(&path).and_then(read_pem).map_err(|e| {
                    wrong(format!(
                        "cannot read {}, which `{name}` names: {e}",
                        path.display()
                    ))
                })?;
            }
        }
        origins::remember(&context.cert, file);
        Ok(context)
    }
}

/// Returns the file that an option or a variable of the environment names, or `None` if it is
/// blank.
///
/// Files of variables and service managers leave quotes, carriage returns and `~/` in a name. They
/// are resolved unless a file has this very name.
#[doc(hidden)]
pub fn named_file(name: std::ffi::OsString) -> Option<PathBuf> {
    let Some(text) = name.to_str().filter(|_| !Path::new(&name).exists()) else {
        return Some(name.into());
    };
    let text = unquote(text);
    match text.strip_prefix("~/").zip(std::env::home_dir()) {
        Some((rest, home)) => Some(home.join(rest)),
        None => (!text.is_empty()).then(|| text.into()),
    }
}

impl From<Context> for Options {
    fn from(context: Context) -> Self {
        let credentials = Credentials {
            ca_pem: context.ca,
            cert_pem: context.cert,
            key_pem: context.key,
        };
        let defaults = Self::new(context.nodes, credentials);
        Self {
            cluster: context.cluster,
            max_mtu: context.max_mtu.unwrap_or(defaults.max_mtu),
            ..defaults
        }
    }
}

/// Leaves out the private key.
impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context")
            .field("cluster", &self.cluster)
            .field("nodes", &self.nodes)
            .finish_non_exhaustive()
    }
}

fn write_id<S: Serializer>(id: &Option<ClusterId>, serializer: S) -> Result<S::Ok, S::Error> {
    id.map(|id| id.to_string()).serialize(serializer)
}

fn read_id<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<ClusterId>, D::Error> {
    let text = String::deserialize(deserializer)?;
    let text = trim(&text);
    match u128::from_str_radix(text, 16) {
        Ok(id) if text.len() == 32 => Ok(Some(ClusterId(id))),
        _ => Err(serde::de::Error::custom(format!(
            "`cluster` must have 32 hex digits, not `{text}`"
        ))),
    }
}

#[cfg(test)]
mod tests;
