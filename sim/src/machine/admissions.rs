//! What the daemon does around a real node: it enrols invited machines, and reloads certificates.

use std::net::SocketAddr;
use std::rc::Rc;

use dunlin_client::{ConnectError, Options};
use dunlin_node_core::Admissions;
use dunlin_node_core::admin::{AdminError, enrolment};
use dunlin_protocol::Outcome;
use dunlin_protocol::message::{Admission, Joining};

use super::Machine;
use super::certificates::Identity;
use crate::network::socket::SimulatedSocket;
use crate::site::Site;

/// The node's own clients use the ports from this one on, in turn.
const FIRST_PORT: u16 = 1 << 15;

impl Machine {
    /// Answers invited machines until the process ends.
    pub(super) async fn admit(self: Rc<Self>, requests: Admissions) {
        let decide = async |joining| {
            let enrolled = Box::pin(self.enrol(joining)).await;
            enrolled.map_err(|error| Outcome::of(error.status()))
        };
        requests.decide(decide).await;
    }

    async fn enrol(&self, joining: Joining) -> Result<Admission, AdminError> {
        let credentials = self.identity.borrow().credentials.clone();
        let authorities = credentials.ca_pem.clone();
        let options = Options {
            seed: Some(self.hardware().random.next()),
            ..Options::new([self.config.listen.to_string()], credentials)
        };
        self.own_clients.update(|count| count.wrapping_add(1));
        let address = SocketAddr::new(self.config.listen.ip(), FIRST_PORT | self.own_clients.get());
        let (site, network) = (Site::Node(self.number), self.network.clone());
        let socket = SimulatedSocket::open(site, address, self.medium, self.clock, network).await;
        let seed = self.hardware().random.bytes();
        let client = socket
            .map_err(ConnectError::Socket)?
            .connect(options, seed)
            .await?;
        let enrolled = enrolment::enrol(&client, &joining).await;
        client.close().await;
        let (node, certificate) = enrolled?;
        Ok(Admission {
            node,
            certificate,
            authorities,
            settings: String::new(),
        })
    }

    /// Replaces the node's certificate. A running node uses it for new connections.
    pub(crate) fn certify(&self, identity: Identity) {
        if let Some(transport) = self.probe.borrow().as_ref().and_then(|it| it.transport()) {
            transport
                .use_tls(&identity.tls)
                .expect("the node has started with the same settings");
        }
        self.identity.replace(identity);
    }
}
