//! The issuer: the CA with which the cluster itself issues certificates.
//!
//! The operator's CA vouches for it. The cluster keeps it with its key in the keyspace `system`,
//! which only nodes and cluster admins read.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_client::{Client, ClusterSetting, Credentials, Member, NodeId, boxed, join_all};
use dunlin_protocol::system::ISSUER;
use dunlin_protocol::x509::Fields;
use serde::{Deserialize, Serialize};

use super::AdminError;
use super::record::change;
use crate::config::host_of;
use crate::shell::system_time;
use crate::shell::transport::tls::{
    ANY_NODE, CertifiedKey, ClusterCa, NodeTls, bare_host, draw_key, hosts_of, public_key,
};

/// Maximum number of members whose certificates are compared, and how long each has to answer.
const ASKED_PEERS: usize = 7;
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The issuer as it is stored.
#[derive(Serialize, Deserialize)]
struct Record {
    cert_pem: String,
    key_pem: String,
}

/// Returns the cluster's issuer, if it has one.
pub async fn find(client: &Client) -> Result<Option<ClusterCa>, AdminError> {
    let found = client.in_keyspace("system").get(ISSUER).await?;
    found.map(|found| read(&found.value)).transpose()
}

/// Gives the cluster an issuer for which `root` vouches, unless it has one. Returns it.
pub async fn install(client: &Client, root: &ClusterCa) -> Result<ClusterCa, AdminError> {
    install_delegate(client, &root.delegate()?, &root.authority()?).await
}

/// Like [`install`], but the caller creates the issuer, as a simulation must. `root` is the name of
/// the CA that vouches for it.
#[doc(hidden)]
pub async fn install_delegate(
    client: &Client,
    next: &ClusterCa,
    root: &[u8],
) -> Result<ClusterCa, AdminError> {
    let next = Record {
        cert_pem: next.cert_pem().to_owned(),
        key_pem: next.key_pem(),
    };
    let next = rmp_serde::to_vec(&next).map_err(AdminError::local)?;
    change(client, ISSUER, |present| {
        let kept = present.filter(|present| {
            // A damaged record is replaced, too, and so is an issuer from a clock far ahead.
            read(present).is_ok_and(|issuer| {
                issuer.authority().is_ok_and(|theirs| theirs == root) && issuer.has_begun()
            })
        });
        Ok(((), kept.unwrap_or(&next).to_vec()))
    })
    .await?;
    let found = find(client).await?;
    found.ok_or(AdminError::IssuerDeleted)
}

fn read(record: &[u8]) -> Result<ClusterCa, AdminError> {
    let damaged = |e: &dyn ToString| AdminError::Damaged {
        record: "the cluster's issuer",
        why: e.to_string(),
    };
    let record: Record = rmp_serde::from_slice(record).map_err(|e| damaged(&e))?;
    ClusterCa::load_delegate(&record.cert_pem, &record.key_pem).map_err(|e| damaged(&e))
}

/// Returns the names that most of the other members have in their certificates, on at least two
/// hosts. A load balancer's is one of them.
pub(super) async fn shared_names(client: &Client, node: NodeId) -> Vec<String> {
    let topology = client.topology();
    let peers = topology
        .staying()
        .filter(|it| it.id != node && !topology.newcomers.contains_key(&it.id));
    let names_of = async |peer: &Member| {
        client.status_of(peer.id, PEER_TIMEOUT).await.ok()?;
        let names = Fields::of_der(&client.certificate_of(peer.id)?)?.hosts?;
        Some((host_of(&peer.address).to_owned(), names))
    };
    let asked = peers.take(ASKED_PEERS).map(|it| boxed(names_of(it)));
    let peers = Vec::from_iter(join_all(asked.collect()).await.into_iter().flatten());
    let is_shared = |name: &&String| {
        let having = || peers.iter().filter(|(_, names)| names.contains(name));
        let hosts = BTreeSet::from_iter(having().map(|(host, _)| host));
        2 * having().count() > peers.len() && hosts.len() > 1 && !name.ends_with(ANY_NODE)
    };
    let shared = peers.iter().flat_map(|(_, names)| names).filter(is_shared);
    BTreeSet::from_iter(shared.cloned()).into_iter().collect()
}

/// Returns a new certificate and key for a node whose `present` ones are due, or lack its address,
/// one of `tls.names` or a shared name. Without an issuer, the operator takes care of certificates.
pub async fn renew(
    client: &Client,
    node: NodeId,
    present: &Credentials,
) -> Result<Option<CertifiedKey>, AdminError> {
    let Some(issuer) = find(client).await? else {
        return Ok(None);
    };
    if issuer.is_superseded_by(&present.cert_pem)? {
        return Ok(None);
    }
    let mut hosts = hosts_of(&present.cert_pem)?;
    let mut wanted = client.cluster_settings().list(ClusterSetting::TlsNames);
    let is_missing = |name: &String| !hosts.iter().any(|it| it.eq_ignore_ascii_case(name));
    wanted.extend(shared_names(client, node).await);
    wanted.extend(
        client
            .topology()
            .member(node)
            .map(|it| bare_host(&it.address)),
    );
    // TLS goes by the machine's clock, however far the cluster's time is from it.
    let is_due =
        wanted.iter().any(is_missing) || issuer.should_renew(&present.cert_pem, system_time())?;
    if !is_due {
        return Ok(None);
    }
    let key_pem = draw_key()?;
    hosts.append(&mut wanted);
    let made = CertifiedKey {
        cert_pem: issuer.certify_node(node, &hosts, &public_key(&key_pem)?)?,
        key_pem,
    };
    // The node may not trust the new CA yet.
    NodeTls::new(node, &present.ca_pem, &made)?;
    Ok(Some(made))
}
