//! How clients connect to a simulated cluster.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use dunlin_client::{Client, ConnectError, Options};

use super::World;
use crate::network::socket::SimulatedSocket;
use crate::site::Site;

/// Port of the first client. All clients share a machine.
const FIRST_PORT: u16 = 9_000;

fn address_of(client: usize) -> SocketAddr {
    let ip = IpAddr::V4(Ipv4Addr::new(192, 168, 8, 1));
    SocketAddr::new(ip, FIRST_PORT + client as u16)
}

impl World {
    /// The site of the next client that connects.
    pub(crate) fn next_client(&self) -> Site {
        Site::Client(self.clients.get() + 1)
    }

    /// Returns the credentials of a client that is no cluster admin.
    #[cfg(all(test, feature = "backups"))]
    pub(crate) fn credentials_with(
        &self,
        rights: &dunlin_protocol::Rights,
    ) -> dunlin_client::Credentials {
        let issuer = self.certificates.delegate().expect("its key is fixed");
        let own = issuer
            .issue_limited_client("tenant", rights)
            .expect("it has rights");
        dunlin_client::Credentials {
            cert_pem: own.cert_pem,
            key_pem: own.key_pem,
            ..self.credentials.clone()
        }
    }

    /// Connects another client. `adjust` may change its options.
    pub(crate) async fn connect(
        &self,
        adjust: impl FnOnce(&mut Options),
    ) -> Result<Client, ConnectError> {
        let number = self.clients.get() + 1;
        self.clients.set(number);
        let addresses = self
            .members()
            .into_iter()
            .map(|it| self.addresses[it - 1].to_string());
        let mut options = Options {
            seed: Some(self.random_u64()),
            observer: Some(self.witness.of_client(number)),
            ..Options::new(addresses, self.credentials.clone())
        };
        adjust(&mut options);
        let seed = self.random.borrow_mut().bytes();
        let (clock, network) = (self.clock, self.network.clone());
        let (site, address) = (Site::Client(number), address_of(number));
        let socket = SimulatedSocket::open(site, address, self.medium, clock, network)
            .await
            .map_err(ConnectError::Socket)?;
        socket.connect(options, seed).await
    }
}
