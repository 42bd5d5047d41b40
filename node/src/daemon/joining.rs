//! Lets invited machines join the cluster, and issues their certificates.

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

use dunlin_client::{Client, Options};
use dunlin_protocol::forms::read_text;
use dunlin_protocol::message::{Admission, Joining};
use dunlin_protocol::{ClusterId, Outcome};

use super::{DaemonError, on_disk, own};
use crate::Admissions;
use crate::admin::AdminError;
use crate::admin::enrolment::enrol;
use crate::config::{Config, ConfigFile};

/// Maximum number of characters that are logged of a refused machine's address, and of the reason.
const MAX_LOGGED: usize = 300;

/// Decides about all machines that ask this node. `file` is its configuration, which the new nodes
/// take over, and `address` the one on which it listens.
pub(super) async fn answer(
    requests: Admissions,
    config: &Config,
    file: &Path,
    cluster: ClusterId,
    address: SocketAddr,
) -> Infallible {
    let decide = async |joining: Joining| {
        let joined = Box::pin(async {
            let (config, file) = (config.clone(), file.to_owned());
            let files = on_disk(move || Files::read(&config, &file, cluster, address)).await??;
            let client = Client::connect(files.options.clone()).await;
            let client = client.map_err(AdminError::from)?;
            let enrolled = enrol(&client, &joining).await;
            client.close().await;
            let (node, certificate) = enrolled?;
            Ok::<_, DaemonError>(Admission {
                node,
                certificate,
                authorities: files.options.credentials.ca_pem,
                settings: files.settings,
            })
        });
        match joined.await {
            Ok(admission) => {
                tracing::info!(node = %admission.node, address = joining.address, "an invited node has joined");
                Ok(admission)
            }
            Err(error) => {
                let (status, error) = (error.status(), error.to_string());
                tracing::warn!(
                    address = short(&joining.address),
                    error = short(&error),
                    "an invited machine cannot join"
                );
                // The client adds the sentence of the status itself.
                let why = match error.strip_prefix(status.sentence()) {
                    Some(rest) => rest.trim().trim_start_matches('(').trim_end_matches(')'),
                    None => &error,
                };
                Err(Outcome::because(status, why))
            }
        }
    };
    requests.decide(decide).await
}

/// What the files of this node say.
struct Files {
    /// How to reach the cluster through this node.
    options: Options,
    /// The settings, which the new node takes over.
    settings: String,
}

impl Files {
    fn read(
        config: &Config,
        file: &Path,
        cluster: ClusterId,
        address: SocketAddr,
    ) -> Result<Self, DaemonError> {
        let cannot =
            |e: io::Error| DaemonError::Local(format!("cannot read the node's files: {e}"));
        let text = File::open(file).and_then(read_text).map_err(cannot)?;
        let settings: ConfigFile =
            toml::from_str(&text).map_err(|e| DaemonError::Config(e.to_string()))?;
        Ok(Self {
            options: own::options(config, cluster, address).map_err(cannot)?,
            settings: toml::to_string(&settings).map_err(DaemonError::local)?,
        })
    }
}

/// Returns the beginning of a text that a machine may have made long.
fn short(text: &str) -> String {
    text.chars().take(MAX_LOGGED).collect()
}
