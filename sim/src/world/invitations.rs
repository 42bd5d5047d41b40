//! Invitations, as `dunlin node invite`, `join` and `renew` use them.
//!
//! Only the keys differ from production: they are Ed25519 keys that the seed decides.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::Client;
use dunlin_node_core::admin::invitations::{Purpose, create_with_key};
use dunlin_node_core::admin::{AdminError, JoinToken, Site, issuer};
use dunlin_node_core::transport::tls::CertifiedKey;
use dunlin_protocol::message::{Admission, Joining};
use dunlin_protocol::{NodeId, Status};
use rcgen::KeyPair;
use tokio::time::sleep;

use super::World;
use crate::machine::certificates::{Identity, key_of};
use crate::machine::member::Role;

/// An invitation expires by the simulated clock, but TLS checks its certificate by the real one.
const LIFETIME: Duration = Duration::from_secs(200 * 365 * 86_400);
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: Duration = Duration::from_millis(500);

impl World {
    /// Lets a spare machine join with an invitation. Returns its number, or `None` if none
    /// [can join](Self::can_join).
    ///
    /// # Panics
    /// If a second machine can use the invitation.
    pub(crate) async fn invite(self: &Rc<Self>, client: &Client) -> Option<usize> {
        let turn = self.joining.lock().await;
        let (node, key, members) = (self.next_spare()?, self.generate_key(), self.members());
        let joining = self.request_of(node, &key);
        let data = joining.data();
        let (member, mut site) = (self.candidate(node, data), Site::default());
        (site.region, site.zone) = (Some(member.region), Some(member.zone));
        site.weight = Some(member.weight);
        let is_wanted = || self.next_spare() == Some(node) || self.is_enrolled(node, data);
        let admitted = self
            .obtain(client, Purpose::Join(site), &joining, is_wanted)
            .await;
        let token = admitted.map(|(token, admission)| {
            self.certify(node, &key, admission);
            token
        });
        self.finish_join(node, data).await?;
        drop(turn);

        // It names the same address, so it adds no member even if it gets past the invitation.
        let second = self.request_of(node, &self.generate_key());
        while let Some(token) = &token {
            match self.redeem(token, &second).await.map_err(|it| it.status()) {
                Err(Status::InvitationUsed | Status::InvitationEnded | Status::InvalidConfig) => {
                    break;
                }
                // The record of the first use may be lost with its replicas.
                _ if members
                    .iter()
                    .any(|it| self.machine(*it).role() == Role::Gone) =>
                {
                    break;
                }
                Ok(_) | Err(Status::InvalidArgument) => {
                    panic!("a second machine has used the invitation of node {node}")
                }
                Err(_) => sleep(BACKOFF).await,
            }
        }
        Some(node)
    }

    /// Gives a member a new certificate, without a restart. Returns `false` if the node is gone.
    pub(crate) async fn renew(self: &Rc<Self>, client: &Client, node: usize) -> bool {
        let (id, key) = (NodeId(node as u64), self.generate_key());
        let joining = Joining {
            address: String::new(),
            ..self.request_of(node, &key)
        };
        let is_member = || {
            self.machine(node).role() == Role::Member && self.last_topology().member(id).is_some()
        };
        let Some((_, admission)) = self
            .obtain(client, Purpose::Renew(id), &joining, is_member)
            .await
        else {
            return false;
        };
        self.certify(node, &key, admission);
        true
    }

    /// Creates an invitation and redeems it. Retries for as long as it `is_wanted`.
    async fn obtain(
        &self,
        client: &Client,
        purpose: Purpose,
        joining: &Joining,
        is_wanted: impl Fn() -> bool,
    ) -> Option<(JoinToken, Admission)> {
        let mut invitation = None;
        while is_wanted() {
            let error = match &invitation {
                None => match Box::pin(self.create_invitation(client, &purpose)).await {
                    Ok(token) => {
                        invitation = Some(token);
                        continue;
                    }
                    Err(error) => error,
                },
                Some(token) => match self.redeem(token, joining).await {
                    Ok(admission) => return is_wanted().then(|| (token.clone(), admission)),
                    Err(error) => error,
                },
            };
            self.note(format!("an invitation is retried: {error}"));
            match error.status() {
                Status::InvitationUsed => {
                    panic!("an invitation refuses the only machine that has it")
                }
                // The invitation or the issuer was lost with its replicas.
                Status::InvitationEnded | Status::InvalidConfig => invitation = None,
                // The lost member must be replaced first, which needs the lock `joining`.
                Status::Unavailable if self.has_lost_system() => return None,
                _ => {}
            }
            sleep(BACKOFF).await;
        }
        None
    }

    /// Whether lost machines leave a partition of `system` without a quorum.
    fn has_lost_system(&self) -> bool {
        let topology = self.last_topology();
        let machine = |node: NodeId| self.machines.get(node.0 as usize - 1);
        let is_left = |node| machine(node).is_none_or(|it| it.role() != Role::Gone);
        (topology.partitioning.all())
            .filter_map(|it| topology.replicas(dunlin_protocol::KeyspaceId::SYSTEM, it))
            .any(|it| !it.has_quorum(is_left))
    }

    async fn create_invitation(
        &self,
        client: &Client,
        purpose: &Purpose,
    ) -> Result<JoinToken, AdminError> {
        let delegate = self.certificates.delegate().expect("its key is fixed");
        let issuer = issuer::install_delegate(client, &delegate, &delegate.authority()?).await?;
        let (ca_pem, key) = (
            &self.credentials.ca_pem,
            self.generate_key().serialize_pem(),
        );
        let (token, _) = create_with_key(client, &issuer, ca_pem, purpose, LIFETIME, &key).await?;
        Ok(token)
    }

    /// Connects with an invitation's certificate, and asks to join.
    async fn redeem(&self, token: &JoinToken, joining: &Joining) -> Result<Admission, AdminError> {
        let client = self.connect(|it| (it.credentials, it.observer) = (token.credentials(), None));
        let client = Box::pin(client).await?;
        let joining = Joining {
            invitation: Bytes::copy_from_slice(&token.secret()),
            ..joining.clone()
        };
        let admission = client.join(joining, JOIN_TIMEOUT).await;
        client.close().await;
        Ok(admission?)
    }

    /// Returns a machine's request to join, still without an invitation.
    fn request_of(&self, node: usize, key: &KeyPair) -> Joining {
        let address = self.addresses[node - 1];
        Joining {
            invitation: Bytes::new(),
            key: Bytes::copy_from_slice(key.public_key_raw()),
            address: address.to_string(),
            hosts: vec![address.ip().to_string()],
        }
    }

    fn certify(&self, node: usize, key: &KeyPair, admission: Admission) {
        let own = CertifiedKey {
            cert_pem: admission.certificate,
            key_pem: key.serialize_pem(),
        };
        let identity = Identity::new(NodeId(node as u64), &admission.authorities, own);
        self.machine(node)
            .certify(identity.expect("the cluster issues valid certificates"));
    }

    fn generate_key(&self) -> KeyPair {
        key_of(self.random.borrow_mut().bytes()).expect("any 32 bytes are a key")
    }
}
