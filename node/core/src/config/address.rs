//! Addresses as people write them: with a host name, an IPv4 address or an IPv6 address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use serde::{Deserialize, Deserializer};

/// Returns the host of an address, without the port.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Parses an IP address, which may have brackets and the zone of a link-local address.
pub fn ip_of(host: &str) -> Option<IpAddr> {
    let bare = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
    let bare = bare.unwrap_or(host);
    bare.split('%').next()?.parse().ok()
}

/// Splits `host:port`. The error says what is wrong.
fn split(address: &str) -> Result<(&str, u16), String> {
    let wrong = || {
        format!(
            "`{address}` is not HOST:PORT, such as db1.example:7400, 10.0.0.1:7400 or [2001:db8::1]:7400"
        )
    };
    let (host, port) = address.rsplit_once(':').ok_or_else(wrong)?;
    let is_part = |c: char| c.is_alphanumeric() || "-._".contains(c);
    let is_host = ip_of(host).is_some() || !host.is_empty() && host.chars().all(is_part);
    let port = port.parse().ok().filter(|_| is_host).ok_or_else(wrong)?;
    Ok((host, port))
}

/// Checks the form of an address that others are to dial. It does not resolve names.
///
/// # Errors
/// Says what is wrong.
pub fn check_public_address(address: &str) -> Result<(), String> {
    let (host, port) = split(address)?;
    if port == 0 || ip_of(host).is_some_and(|ip| ip.is_unspecified()) {
        return Err(format!(
            "`{address}` is only for listening: name the address at which others reach the node"
        ));
    }
    Ok(())
}

/// Returns the address to listen on for `host:port`. Blocks while it resolves a name.
///
/// Of a name's addresses, it prefers one that this machine has, then one that other machines can
/// reach, then IPv4. One is enough, because nodes and clients try them all.
///
/// # Errors
/// Says what is wrong.
pub fn listen_address(address: &str) -> Result<SocketAddr, String> {
    if let Ok(literal) = address.parse() {
        return Ok(literal);
    }
    let (host, port) = split(address)?;
    if host.contains(':') && !host.starts_with('[') {
        let example = "write IPv6 in brackets and then the port, such as [::]:7400";
        return Err(format!("`{address}` is ambiguous: {example}"));
    }
    let found = (host.trim_matches(['[', ']']), port).to_socket_addrs();
    let found = found.map_err(|error| format!("cannot resolve `{host}`: {error}"))?;
    let rank = |found: &SocketAddr| {
        let ip = found.ip();
        (!is_own(ip), ip.is_loopback(), ip.is_ipv6(), ip)
    };
    let best = found.min_by_key(rank);
    best.ok_or_else(|| format!("`{host}` has no address"))
}

/// Returns the unspecified address on which this machine hears those who dial `address`: `::`,
/// which includes IPv4, if it is needed or `preferred` and the machine has IPv6. Blocks while it
/// resolves a name.
pub fn wildcard_for(address: &str, preferred: IpAddr) -> IpAddr {
    let mut found = address.to_socket_addrs().into_iter().flatten();
    let both = Ipv6Addr::UNSPECIFIED.into();
    if (preferred == both || found.any(|found| found.is_ipv6())) && is_own(both) {
        both
    } else {
        Ipv4Addr::UNSPECIFIED.into()
    }
}

/// Returns whether this machine can listen on an address.
fn is_own(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

/// Parses a loopback address. Returns `None` for any other one.
pub(super) fn loopback(address: &str) -> Option<SocketAddr> {
    let (host, port) = split(address).ok()?;
    let ip = if host.eq_ignore_ascii_case("localhost") {
        Ipv4Addr::LOCALHOST.into()
    } else {
        ip_of(host)?
    };
    ip.is_loopback().then_some(SocketAddr::new(ip, port))
}

/// Reads a field with [`listen_address`].
pub(super) fn read_listen<'de, D: Deserializer<'de>, T: From<SocketAddr>>(
    from: D,
) -> Result<T, D::Error> {
    let address = listen_address(&String::deserialize(from)?);
    address.map(T::from).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_can_dial_names_and_both_families() {
        for good in [
            "db-1.example:7400",
            "10.0.0.1:1",
            "[fd00::1]:7400",
            "[fe80::1%2]:7400",
        ] {
            assert_eq!(check_public_address(good), Ok(()));
        }
        for (bad, part) in [
            ("fd00::1", "[2001:db8::1]:7400"),
            ("[fd00::1]", "HOST:PORT"),
            ("db1", "HOST:PORT"),
            (":7400", "HOST:PORT"),
            ("udp://db1:7400", "HOST:PORT"),
            ("db1 :7400", "HOST:PORT"),
            ("0.0.0.0:7400", "only for listening"),
            ("[::]:7400", "only for listening"),
            ("db1:0", "only for listening"),
        ] {
            let error = check_public_address(bad).expect_err(bad);
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn a_node_listens_on_names_and_on_both_families() {
        for (written, expected) in [("localhost:7400", "127.0.0.1:7400"), ("[::]:0", "[::]:0")] {
            let found = listen_address(written).expect(written);
            assert_eq!(found.to_string(), expected);
        }
        for bad in ["7400", "localhost", "::1:7400"] {
            listen_address(bad).expect_err(bad);
        }
        assert_eq!(loopback("LocalHost:1"), "127.0.0.1:1".parse().ok());
        assert_eq!(loopback("[::1]:1"), "[::1]:1".parse().ok());
        assert_eq!(loopback("[fd00::1]:1"), None);
    }
}
