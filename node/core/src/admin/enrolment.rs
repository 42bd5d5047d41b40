//! Makes a node a member and issues its certificate. A member does this for an invited machine, and
//! the machine then does it for its further nodes.

use std::sync::Arc;
use std::time::Duration;

use dunlin_client::{Client, ClusterStatus, Error, NodeId};
use dunlin_protocol::message::Joining;
use dunlin_protocol::phrase::AWAITS_COPIES;
use dunlin_protocol::{Change, ClusterSetting, Member, Status, Topology};

use super::invitations::{Purpose, claim};
use super::members::{CHANGE_TIMEOUT, decide};
use super::statuses::{ANSWER_TIMEOUT, Statuses, is_alive, report};
use super::{AdminError, issuer};

/// Enrols an invited machine, or finds that it is a member. Returns its id and its certificate.
pub async fn enrol(client: &Client, joining: &Joining) -> Result<(NodeId, String), AdminError> {
    // What is wrong with the machine's names or its key must be known before it is a member. Nobody
    // gets this certificate.
    certify(client, NodeId(1), joining).await?;
    let now = client.cluster_time().ok_or(AdminError::NoTime)?;
    let purpose = claim(client, joining, now).await?;
    let joined = |topology: &Topology| find(topology, joining);
    let topology = client.refresh_topology().await?;
    if joined(&topology).is_none() && !matches!(purpose, Purpose::Renew(_)) {
        Box::pin(check_rollback(client)).await?;
    }
    let node = match (joined(&topology), purpose) {
        (_, Purpose::Renew(node)) => {
            let member = topology.member(node).map(|m| m.id);
            member.ok_or(AdminError::InviteeLeft)?
        }
        (Some(known), _) => known?,
        (None, Purpose::Join(site)) => {
            let change = Change::Join(site.member(&joining.address, joining.data(), None));
            decide(client, change, CHANGE_TIMEOUT, joined).await?.0?
        }
        (None, Purpose::Replace { gone, site, force }) => {
            // It may have come back since somebody wanted to replace it.
            if !force && is_alive(&client.status().await?, gone) {
                let own = client.status_of(gone, ANSWER_TIMEOUT + 4 * client.distance());
                if !own.await.is_ok_and(|it| !report(&it).takes_writes()) {
                    return Err(AdminError::StillAlive(gone));
                }
            }
            let like = topology.member(gone);
            let by = site.member(&joining.address, joining.data(), like);
            let change = Change::Replace { gone, by };
            decide(client, change, CHANGE_TIMEOUT, joined).await?.0?
        }
    };
    Ok((node, certify(client, node, joining).await?))
}

/// Fails while all nodes wait after a rollback. The machine would give up before the join does.
async fn check_rollback(client: &Client) -> Result<(), AdminError> {
    let waits = |status: &ClusterStatus| status.reason.contains(AWAITS_COPIES);
    if !waits(&client.status().await?) {
        return Ok(());
    }
    // The wait may have just ended, which a node notices within a second.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    let statuses = Statuses::ask(client, client.status().await?, ANSWER_TIMEOUT).await?;
    if !waits(&statuses.seen) || !statuses.answering().all(waits) {
        return Ok(());
    }
    Err(Error::Refused {
        status: Status::PreconditionFailed,
        message: format!("{}. Then repeat this command", statuses.seen.reason),
        counts: Default::default(),
    })?
}

/// Enrols a node that runs on the same machine as the member `first`, or finds that it is a member.
/// Returns its id, its certificate, and a topology in which it is a member.
pub async fn enrol_beside(
    client: &Client,
    first: &Member,
    joining: &Joining,
) -> Result<(NodeId, String, Arc<Topology>), AdminError> {
    let joined = |topology: &Topology| find(topology, joining);
    let topology = client.refresh_topology().await?;
    let (node, topology) = match joined(&topology) {
        Some(known) => (known?, topology),
        None => {
            let member = Member {
                id: NodeId(0),
                address: joining.address.clone(),
                data: joining.data(),
                ..first.clone()
            };
            let (joined, topology) =
                decide(client, Change::Join(member), CHANGE_TIMEOUT, joined).await?;
            (joined?, topology)
        }
    };
    Ok((node, certify(client, node, joining).await?, topology))
}

/// Returns the member that the node is already. Fails if that has another address than the node
/// names now.
fn find(topology: &Topology, joining: &Joining) -> Option<Result<NodeId, AdminError>> {
    let data = joining.data();
    let member = topology.members.iter().find(|m| m.data == data)?;
    if member.address == joining.address {
        return Some(Ok(member.id));
    }
    let (node, address) = (member.id, member.address.clone());
    Some(Err(AdminError::JoinedAlready { node, address }))
}

/// Checks that a node can join with its address. The nodes of a lost machine keep theirs until they
/// have left.
pub fn check_address(topology: &Topology, joining: &Joining) -> Result<(), AdminError> {
    if let Some(known) = find(topology, joining) {
        return known.map(drop);
    }
    let address = &joining.address;
    let other = topology.members.iter().find(|m| m.address == *address);
    other.map_or(Ok(()), |other| {
        let (node, address) = (other.id, address.clone());
        Err(AdminError::AddressTaken { node, address })
    })
}

/// Issues the certificate of a new node. The operator may replace the issuer at any time, so this
/// asks for the present one.
async fn certify(client: &Client, node: NodeId, joining: &Joining) -> Result<String, AdminError> {
    let issuer = issuer::find(client).await?.ok_or(AdminError::NoIssuer)?;
    let mut hosts = client.cluster_settings().list(ClusterSetting::TlsNames);
    hosts.extend_from_slice(&joining.hosts);
    hosts.extend(Box::pin(issuer::shared_names(client, node)).await);
    Ok(issuer.certify_node(node, &hosts, &joining.key)?)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dunlin_membership::Founders;
    use dunlin_protocol::{Member, Partitioning};

    use super::*;

    #[test]
    fn a_machine_that_joins_again_has_the_same_address() {
        let mut joining = Joining {
            invitation: Bytes::new(),
            key: Bytes::from_static(b"key"),
            address: "db1:7400".to_owned(),
            hosts: Vec::new(),
        };
        let member = Member {
            id: NodeId(4),
            address: joining.address.clone(),
            region: String::new(),
            zone: String::new(),
            host: String::new(),
            weight: 1,
            data: joining.data(),
            is_leaving: false,
        };
        let founders = Founders {
            name: "example".to_owned(),
            members: vec![member],
            partitioning: Partitioning::new(6).expect("valid"),
        };
        let topology = founders.draft(1).expect("valid");
        assert!(matches!(find(&topology, &joining), Some(Ok(NodeId(4)))));
        check_address(&topology, &joining).expect("nobody else has it");
        joining.address = "db2:7400".to_owned();
        let refused = find(&topology, &joining).expect("it is known");
        let refused = refused.expect_err("it has another address");
        assert!(
            refused.to_string().contains("dunlin node leave 4"),
            "{refused}"
        );
        joining.key = Bytes::from_static(b"other");
        assert!(find(&topology, &joining).is_none());
        check_address(&topology, &joining).expect("nobody else has it");
        joining.address = "db1:7400".to_owned();
        let refused = check_address(&topology, &joining).expect_err("node 4 has it");
        assert!(
            refused.to_string().contains("dunlin node leave 4"),
            "{refused}"
        );
    }
}
