//! The guard against DNS rebinding.

use axum::http::header::HOST;
use axum::http::{HeaderMap, Uri};

/// The names by which a container reaches its host's ports. Nobody can register `.internal`.
const CONTAINER_HOSTS: [&str; 3] = [
    "host.docker.internal",
    "host.containers.internal",
    "host.testcontainers.internal",
];

/// Refuses requests that name a host which somebody else may have named.
///
/// A web page can make the name of its own host point to this machine. Its scripts could then read
/// and write keys through the user's browser. An interface that asks for tokens is safe from that.
/// `is_own` accepts the names that the operator has configured.
pub fn check_host(
    uri: &Uri,
    headers: &HeaderMap,
    is_own: impl Fn(&str) -> bool,
) -> Result<(), &'static str> {
    // HTTP/2 names the host in the address.
    let authority = uri.authority();
    let headers = headers.get_all(HOST).iter();
    let mut hosts = headers
        .map(|host| host.to_str().unwrap_or_default())
        .chain(authority.map(|authority| authority.as_str()));
    if hosts.all(|host| is_safe(host) || is_own(host)) {
        return Ok(());
    }
    let message = "an interface that is open to everybody answers only to `localhost`, \
        to IP addresses and to names without a dot";
    Err(message)
}

/// Whether a host, with or without a port, is an IP address, or a name that only the local network
/// can give.
fn is_safe(host: &str) -> bool {
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    let name = match host.rsplit_once(':') {
        Some((name, port)) if is_port(port) && !name.ends_with(':') => name,
        _ => host,
    };
    let address = name.trim_start_matches('[').trim_end_matches(']');
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    (!name.is_empty() && name.bytes().all(is_part))
        || address.parse::<std::net::IpAddr>().is_ok()
        || CONTAINER_HOSTS
            .iter()
            .any(|it| it.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_no_stranger_can_give_are_safe() {
        for host in [
            "localhost",
            "LocalHost:7480",
            "db-1:7480",
            "host.docker.internal:32768",
            "127.0.0.1:7480",
            "192.0.2.1",
            "[::1]:80",
            "[2001:db8::2]",
        ] {
            assert!(is_safe(host), "{host}");
        }
        for host in [
            "",
            ":7480",
            "evil.example",
            "evil.example:7480",
            "evil.",
            "host.docker.internal.evil.example",
            "bucket.host.docker.internal",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "user@localhost",
        ] {
            assert!(!is_safe(host), "{host}");
        }
    }
}
