//! The open invitations. One record of the keyspace `system` has all of them.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_client::{Client, NodeId};
use dunlin_protocol::message::Joining;
use dunlin_protocol::system::INVITATIONS;
use dunlin_protocol::{DataId, Millis};
use serde::{Deserialize, Serialize};

use super::record::{change, confirmed_time};
use super::{AdminError, JoinToken, Site};
use crate::shell::transport::tls::{ClusterCa, draw_key};

/// Maximum number of addresses in an invitation.
const MAX_SEEDS: usize = 5;

/// The invitations by the hashes of their secrets.
type Invitations = BTreeMap<String, Invitation>;

/// What the cluster knows of an invitation.
#[derive(Serialize, Deserialize)]
struct Invitation {
    purpose: Purpose,
    ends_at: Millis,
    /// The data directory of the machine that has used it.
    used_by: Option<DataId>,
}

/// What an invited machine shall become.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Purpose {
    /// A new member.
    Join(Site),
    /// A new member in the place of another one.
    Replace {
        /// The member to replace.
        gone: NodeId,
        /// What differs from that member.
        site: Site,
        /// Whether to replace the member although it is alive.
        force: bool,
    },
    /// This member as before, with a new certificate.
    Renew(NodeId),
}

/// Creates an invitation that is valid for `lifetime`. Returns its token, and when it expires. The
/// invited machine will trust the CAs in `ca_pem`.
pub async fn create(
    client: &Client,
    issuer: &ClusterCa,
    ca_pem: &str,
    purpose: &Purpose,
    lifetime: Duration,
) -> Result<(JoinToken, Millis), AdminError> {
    create_with_key(client, issuer, ca_pem, purpose, lifetime, &draw_key()?).await
}

/// Like [`create`], but the caller generates the token's private key, as a simulation must.
#[doc(hidden)]
pub async fn create_with_key(
    client: &Client,
    issuer: &ClusterCa,
    ca_pem: &str,
    purpose: &Purpose,
    lifetime: Duration,
    key_pem: &str,
) -> Result<(JoinToken, Millis), AdminError> {
    let seen = client.status().await?;
    let alive = seen.members.iter().filter(|m| m.alive);
    let seeds = alive.map(|m| m.address.clone()).take(MAX_SEEDS).collect();
    let now = confirmed_time(client, INVITATIONS).await?;
    let ends_at = now + lifetime;
    let token = JoinToken::new(&issuer.certify_invitation(ends_at, key_pem)?, ca_pem, seeds)?;
    store(client, &token.secret(), purpose, now, ends_at).await?;
    Ok((token, ends_at))
}

async fn store(
    client: &Client,
    secret: &[u8],
    purpose: &Purpose,
    now: Millis,
    ends_at: Millis,
) -> Result<(), AdminError> {
    change(client, INVITATIONS, |record| {
        let mut all = read(record)?;
        all.retain(|_, invitation| invitation.ends_at > now);
        let invitation = Invitation {
            purpose: purpose.clone(),
            ends_at,
            used_by: None,
        };
        all.insert(name(secret), invitation);
        Ok(((), write(&all)?))
    })
    .await
}

/// Binds an invitation to a machine. That succeeds for one machine only, but as often as it asks.
pub(super) async fn claim(
    client: &Client,
    joining: &Joining,
    now: Millis,
) -> Result<Purpose, AdminError> {
    change(client, INVITATIONS, |record| {
        let mut all = read(record)?;
        let found = all.get_mut(&name(&joining.invitation));
        let found = found.filter(|invitation| invitation.ends_at > now);
        let found = found.ok_or(AdminError::InvitationEnded)?;
        match (&found.purpose, joining.address.is_empty()) {
            (Purpose::Renew(node), false) => return Err(AdminError::InvitationForMember(*node)),
            (Purpose::Join(_) | Purpose::Replace { .. }, true) => {
                return Err(AdminError::InvitationForNewNode);
            }
            _ => {}
        }
        let data = joining.data();
        if *found.used_by.get_or_insert(data) != data {
            return Err(AdminError::InvitationUsed);
        }
        Ok((found.purpose.clone(), write(&all)?))
    })
    .await
}

/// Returns the name of an invitation, from which nobody finds out its secret.
fn name(secret: &[u8]) -> String {
    blake3::hash(secret).to_hex().to_string()
}

fn read(record: Option<&[u8]>) -> Result<Invitations, AdminError> {
    let read = record.map(rmp_serde::from_slice).transpose();
    let damaged = |e: rmp_serde::decode::Error| AdminError::Damaged {
        record: "the record of the invitations",
        why: e.to_string(),
    };
    Ok(read.map_err(damaged)?.unwrap_or_default())
}

fn write(all: &Invitations) -> Result<Vec<u8>, AdminError> {
    rmp_serde::to_vec(all).map_err(AdminError::local)
}
