//! Lets invited machines join the cluster, and issues their certificates.

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

use dunlin_client::{Client, Options};
use dunlin_node::Admissions;
use dunlin_node::config::{Config, ConfigFile};
use dunlin_protocol::forms::read_text;
use dunlin_protocol::message::{Admission, Joining};
use dunlin_protocol::{Change, ClusterId, NodeId, Outcome, Status, Topology};

use super::own;
use crate::cli::failure::Failure;
use crate::cli::members::{
    PATIENCE, Purpose, certify, claim, decide, find, is_alive, refuse_living,
};

/// Maximum number of characters that are logged of a refused machine's address, and of the reason.
const MAX_LOGGED: usize = 300;

/// Decides about all machines that ask this node. `file` is its configuration, which the new nodes
/// take over, and `address` the one on which it listens.
pub(super) async fn admit(
    admissions: Admissions,
    config: &Config,
    file: &Path,
    cluster: ClusterId,
    address: SocketAddr,
) -> Infallible {
    let decide = async |joining: Joining| {
        let admitted = Box::pin(async {
            let (config, file) = (config.clone(), file.to_owned());
            // The node's own thread must not wait for the disk.
            let read = move || Files::read(&config, &file, cluster, address);
            let read = tokio::task::spawn_blocking(read).await;
            let files = read.map_err(|e| Failure::local(e.to_string()))??;
            let client = Client::connect(files.options.clone()).await?;
            let admitted = enter(&client, &joining, files).await;
            client.close().await;
            admitted
        });
        match admitted.await {
            Ok(admission) => {
                tracing::info!(node = %admission.node, address = joining.address, "an invited node has joined");
                Ok(admission)
            }
            Err(failure) => {
                let error = failure.message.as_str();
                tracing::warn!(
                    address = short(&joining.address),
                    error = short(error),
                    "an invited machine cannot join"
                );
                // The client adds the sentence of the status by itself.
                let why = match error.strip_prefix(failure.status.sentence()) {
                    Some(rest) => rest.trim().trim_start_matches('(').trim_end_matches(')'),
                    None => error,
                };
                Err(Outcome::because(failure.status, why))
            }
        }
    };
    admissions.decide(decide).await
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
    ) -> Result<Self, Failure> {
        let cannot = |e: io::Error| Failure::local(format!("cannot read the node's files: {e}"));
        let text = File::open(file).and_then(read_text).map_err(cannot)?;
        let settings: ConfigFile = toml::from_str(&text)
            .map_err(|e| Failure::new(Status::InvalidConfig, e.to_string()))?;
        Ok(Self {
            options: own::options(config, cluster, address).map_err(cannot)?,
            settings: toml::to_string(&settings).map_err(|e| Failure::local(e.to_string()))?,
        })
    }
}

/// Lets a machine join, or finds that it has done so before.
async fn enter(client: &Client, joining: &Joining, files: Files) -> Result<Admission, Failure> {
    // What is wrong with the machine's names or its key must be known before it is a member. Nobody
    // gets this certificate.
    certify(client, NodeId(1), joining).await?;
    let now = client.cluster_time();
    let now = now.ok_or_else(|| Failure::new(Status::NotReady, "no node tells the time"))?;
    let purpose = claim(client, joining, now).await?;
    let joined = |topology: &Topology| find(topology, joining);
    let topology = client.refresh_topology().await?;
    let node = match (joined(&topology), purpose) {
        (_, Purpose::Renew(node)) => {
            let member = topology.member(node).map(|m| m.id);
            member.ok_or_else(|| Failure::new(Status::LeftCluster, "it is no member"))?
        }
        (Some(known), _) => known?,
        (None, Purpose::Join(place)) => {
            let change = Change::Join(place.member(&joining.address, joining.data(), None));
            decide(client, change, PATIENCE, joined).await?.0?
        }
        (None, Purpose::Replace { gone, place, force }) => {
            // It may have come back since somebody wanted to replace it.
            if !force && is_alive(&client.status().await?, gone) {
                return Err(refuse_living(gone));
            }
            let like = topology.member(gone);
            let by = place.member(&joining.address, joining.data(), like);
            let change = Change::Replace { gone, by };
            decide(client, change, PATIENCE, joined).await?.0?
        }
    };
    Ok(Admission {
        node,
        certificate: certify(client, node, joining).await?,
        authorities: files.options.credentials.ca_pem,
        settings: files.settings,
    })
}

/// Returns the beginning of a text that a machine may have made long.
fn short(text: &str) -> String {
    text.chars().take(MAX_LOGGED).collect()
}
