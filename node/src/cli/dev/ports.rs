//! The ports of a dev cluster.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};

use dunlin_protocol::Status;

use crate::cli::failure::Failure;
use crate::cli::syntax::command::Port;

/// Default port of the first node.
pub(super) const DEFAULT: u16 = 7400;
/// Offset of a node's HTTP port from its UDP port.
pub(super) const HTTP_OFFSET: u16 = 80;
/// The same for S3. It avoids the HTTP ports of clusters that begin at round numbers.
pub(super) const S3_OFFSET: u16 = 215;
/// The same for Redis.
pub(super) const REDIS_OFFSET: u16 = 255;
/// Distance between the first ports that `auto` tries. It keeps the ports of two clusters apart.
const STEP: u16 = 300;

/// The socket on the last UDP port of a cluster's range. It keeps `auto` out of that range, also
/// while nodes start or are down.
pub(super) type Reservation = Option<UdpSocket>;

#[derive(Clone, Copy, Debug)]
pub(super) enum Protocol {
    Udp,
    Tcp,
}

/// Fails unless an address is free. A UDP port stays bound until the result is dropped.
pub(super) type Probe = fn(Protocol, SocketAddr) -> io::Result<Reservation>;

/// Tries to bind the address on this machine.
pub(super) fn probe(protocol: Protocol, address: SocketAddr) -> io::Result<Reservation> {
    match protocol {
        Protocol::Udp => UdpSocket::bind(address).map(Some),
        Protocol::Tcp => TcpListener::bind(address).map(|_| None),
    }
}

/// Returns where a front end listens that this machine reaches at `address`.
pub(crate) fn listen(mut address: SocketAddr, is_exposed: bool) -> SocketAddr {
    if is_exposed {
        address.set_ip(match address {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        });
    }
    address
}

/// The ports that the founders need.
pub(super) struct Ports {
    probe: Probe,
    ip: IpAddr,
    nodes: u8,
    is_exposed: bool,
}

impl Ports {
    /// Refuses to expose a cluster whose clients rely on tokens and TLS.
    pub(super) fn new(
        probe: Probe,
        ip: IpAddr,
        nodes: u8,
        is_exposed: bool,
    ) -> Result<Self, Failure> {
        if is_exposed && !ip.is_loopback() {
            return Err(Failure::usage(format!(
                "a cluster with the --address {ip} requires tokens and TLS: leave out --open-to-everybody, or pass --address 127.0.0.1"
            )));
        }
        Ok(Self {
            probe,
            ip,
            nodes,
            is_exposed,
        })
    }

    /// Returns the first port for the option `--port`, which defaults to `usual`.
    pub(super) fn choose(
        &self,
        port: Option<Port>,
        usual: u16,
    ) -> Result<(u16, Reservation), Failure> {
        let base = match port {
            Some(Port::Auto) => return self.find(usual),
            Some(Port::From(base)) => base,
            None => usual,
        };
        Ok((base, self.reserve(base).unwrap_or_default()))
    }

    fn reserve(&self, base: u16) -> Result<Reservation, Failure> {
        let address = SocketAddr::new(self.ip, base.saturating_add(STEP - 1));
        self.check_one(Protocol::Udp, address)
    }

    /// Returns a first port with which all front ends can start, `preferred` if possible.
    pub(super) fn find(&self, preferred: u16) -> Result<(u16, Reservation), Failure> {
        let others = (DEFAULT..u16::MAX - STEP).step_by(STEP.into());
        for base in [preferred].into_iter().chain(others) {
            // Probing binds a port for a moment, so only the holder of a range may probe it.
            let found = self.reserve(base).and_then(|reservation| {
                self.check_with(base, &[HTTP_OFFSET, S3_OFFSET, REDIS_OFFSET])?;
                Ok((base, reservation))
            });
            match found {
                Err(failure) if failure.status == Status::AddressInUse => {}
                found => return found,
            }
        }
        let message = format!(
            "cannot find free ports for {} nodes: stop other programs, or pass a --port",
            self.nodes
        );
        Err(Failure::new(Status::AddressInUse, message))
    }

    /// Fails unless the cluster can start at `base`, which it can without S3 and Redis.
    pub(super) fn check(&self, base: u16) -> Result<(), Failure> {
        self.check_with(base, &[HTTP_OFFSET])
    }

    fn check_with(&self, base: u16, offsets: &[u16]) -> Result<(), Failure> {
        for node in 0..u16::from(self.nodes) {
            let at = |offset| SocketAddr::new(self.ip, base.saturating_add(node + offset));
            self.check_one(Protocol::Udp, at(0))?;
            for offset in offsets {
                self.check_one(Protocol::Tcp, listen(at(*offset), self.is_exposed))?;
            }
        }
        Ok(())
    }

    fn check_one(&self, protocol: Protocol, address: SocketAddr) -> Result<Reservation, Failure> {
        use io::ErrorKind::{AddrInUse, PermissionDenied};
        let error = match (self.probe)(protocol, address) {
            Ok(socket) => return Ok(socket),
            Err(error) => error,
        };
        let (ip, port) = (address.ip(), address.port());
        if !matches!(error.kind(), AddrInUse | PermissionDenied) {
            return Err(Failure::local(format!(
                "cannot listen on {ip}: {error}. Pass an --address that this machine has"
            )));
        }
        let kind = match protocol {
            Protocol::Udp => "UDP",
            Protocol::Tcp => "TCP",
        };
        let message = format!(
            "{kind} port {port} on {ip} is not free: {error}. Stop the program that uses it, or pass `--port auto`"
        );
        Err(Failure::new(Status::AddressInUse, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IP: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn ports(probe: Probe, nodes: u8) -> Ports {
        Ports::new(probe, IP, nodes, false).expect("loopback")
    }

    fn taken<const PORT: u16>(_: Protocol, address: SocketAddr) -> io::Result<Reservation> {
        if address.port() == PORT {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        Ok(None)
    }

    #[test]
    fn a_taken_port_is_named_and_auto_goes_around_it() {
        let three = ports(taken::<7401>, 3);
        let failure = three.check(DEFAULT).expect_err("taken");
        assert_eq!(failure.status, Status::AddressInUse);
        assert!(failure.message.contains("UDP port 7401 "), "{failure}");
        assert_eq!(
            three.find(DEFAULT).ok().map(|it| it.0),
            Some(DEFAULT + STEP)
        );
        assert_eq!(three.find(9_000).ok().map(|it| it.0), Some(9_000));
        assert_eq!(
            ports(taken::<7401>, 1).find(DEFAULT).ok().map(|it| it.0),
            Some(DEFAULT)
        );
        let full = ports(|_, _| Err(io::ErrorKind::AddrInUse.into()), 1);
        assert!(full.find(DEFAULT).is_err());
    }

    #[test]
    fn an_address_of_another_machine_is_no_taken_port() {
        let foreign = ports(|_, _| Err(io::ErrorKind::AddrNotAvailable.into()), 3);
        let failure = foreign.find(DEFAULT).expect_err("not ours");
        assert!(failure.message.contains("Pass an --address"), "{failure}");
    }

    #[test]
    fn only_auto_needs_the_ports_of_s3_and_redis() {
        assert!(ports(taken::<7482>, 3).check(DEFAULT).is_err());
        for ports in [ports(taken::<7615>, 3), ports(taken::<7657>, 3)] {
            assert!(ports.check(DEFAULT).is_ok());
            assert_eq!(
                ports.find(DEFAULT).ok().map(|it| it.0),
                Some(DEFAULT + STEP)
            );
        }
    }

    #[test]
    fn auto_avoids_a_cluster_whose_nodes_do_not_listen() {
        // No other test uses this address.
        let ports = Ports::new(probe, [127, 0, 78, 1].into(), 3, false).expect("loopback");
        let (first, _held) = ports.find(DEFAULT).expect("free");
        let (second, held) = ports.choose(Some(Port::Auto), DEFAULT).expect("free");
        assert!(first.abs_diff(second) >= STEP && held.is_some());
    }

    #[test]
    fn a_cluster_with_tokens_is_not_exposed() {
        assert!(Ports::new(probe, [192, 0, 2, 1].into(), 3, true).is_err());
    }

    #[test]
    fn a_port_in_use_is_found_out() {
        let udp = UdpSocket::bind((IP, 0)).expect("any port");
        let tcp = TcpListener::bind((IP, 0)).expect("any port");
        for (protocol, address) in [
            (Protocol::Udp, udp.local_addr()),
            (Protocol::Tcp, tcp.local_addr()),
        ] {
            let error = probe(protocol, address.expect("bound")).expect_err("taken");
            assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        }
    }
}
