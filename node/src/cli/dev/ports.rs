//! The ports of a dev cluster.

use std::io;
use std::net::{IpAddr, TcpListener, UdpSocket};

use dunlin_protocol::Status;

use crate::cli::failure::Failure;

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

/// Checks that all ports of a number of nodes are free at an address, from a first port on. Fails
/// with the first port that is taken, and the error.
pub(super) type Probe = fn(IpAddr, u16, u8) -> Result<(), (u16, io::Error)>;

/// Returns a first port from which all ports of `nodes` nodes are free.
pub(super) fn find(probe: Probe, ip: IpAddr, nodes: u8) -> Result<u16, Failure> {
    for base in (DEFAULT..u16::MAX - STEP).step_by(STEP.into()) {
        match check(probe, ip, base, nodes) {
            Err(failure) if failure.status == Status::AddressInUse => {}
            checked => return checked.map(|()| base),
        }
    }
    Err(Failure::new(
        Status::AddressInUse,
        format!("cannot find free ports for {nodes} nodes: stop other programs, or pass a --port"),
    ))
}

/// Fails unless all ports from `base` on are free.
pub(super) fn check(probe: Probe, ip: IpAddr, base: u16, nodes: u8) -> Result<(), Failure> {
    probe(ip, base, nodes).map_err(|(port, error)| {
        use io::ErrorKind::{AddrInUse, PermissionDenied};
        if !matches!(error.kind(), AddrInUse | PermissionDenied) {
            return Failure::local(format!(
                "cannot listen on {ip}: {error}. Pass an --address that this machine has"
            ));
        }
        let kind = if port - base < nodes.into() { "UDP" } else { "TCP" };
        let message = format!(
            "{kind} port {port} on {ip} is not free: {error}. Stop the program that uses it, or pass `--port auto`"
        );
        Failure::new(Status::AddressInUse, message)
    })
}

/// Tries to bind each port on this machine.
pub(super) fn probe(ip: IpAddr, base: u16, nodes: u8) -> Result<(), (u16, io::Error)> {
    for i in 0..u16::from(nodes) {
        let port = base.saturating_add(i);
        UdpSocket::bind((ip, port)).map_err(|e| (port, e))?;
        let port = port.saturating_add(HTTP_OFFSET);
        TcpListener::bind((ip, port)).map_err(|e| (port, e))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn taken(_: IpAddr, base: u16, nodes: u8) -> Result<(), (u16, io::Error)> {
        let port = DEFAULT + 1;
        if (base..base + u16::from(nodes)).contains(&port) {
            Err((port, io::ErrorKind::AddrInUse.into()))
        } else {
            Ok(())
        }
    }

    #[test]
    fn a_taken_port_is_named_and_auto_goes_around_it() {
        let failure = check(taken, IP, DEFAULT, 3).expect_err("taken");
        assert_eq!(failure.status, Status::AddressInUse);
        assert!(failure.message.contains("UDP port 7401 "), "{failure}");
        assert_eq!(find(taken, IP, 3).ok(), Some(DEFAULT + STEP));
        assert_eq!(find(taken, IP, 1).ok(), Some(DEFAULT));
        assert!(
            find(
                |_, base, _| Err((base, io::ErrorKind::AddrInUse.into())),
                IP,
                1
            )
            .is_err()
        );
    }

    #[test]
    fn an_address_of_another_machine_is_no_taken_port() {
        let foreign: Probe = |_, base, _| Err((base, io::ErrorKind::AddrNotAvailable.into()));
        let failure = find(foreign, IP, 3).expect_err("not ours");
        assert!(failure.message.contains("Pass an --address"), "{failure}");
    }

    #[test]
    fn of_tcp_ports_only_that_of_http_is_needed() {
        // Other programs may have the neighbours of one port.
        let is_free = (0..20).any(|_| {
            let listener = TcpListener::bind((IP, 0)).expect("any port");
            let port = listener.local_addr().expect("bound").port();
            assert!(probe(IP, port - HTTP_OFFSET, 1).is_err());
            probe(IP, port - 200, 1).is_ok()
        });
        assert!(is_free);
    }

    #[test]
    fn a_port_in_use_is_found_out() {
        let socket = UdpSocket::bind((IP, 0)).expect("any port");
        let port = socket.local_addr().expect("bound").port();
        let (found, error) = probe(IP, port, 1).expect_err("taken");
        assert_eq!((found, error.kind()), (port, io::ErrorKind::AddrInUse));
    }
}
