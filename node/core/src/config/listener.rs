//! What the sections of the front ends share. `[http]` provides the defaults of the others.

use std::net::SocketAddr;

use dunlin_protocol::forms::field;
use serde::Deserializer;

use super::{Config, ConfigProblem, HttpSection};

/// A front end of the process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum FrontEnd {
    /// The HTTP API.
    Http,
    /// The S3 API.
    S3,
    /// The Redis protocol.
    Redis,
}

impl FrontEnd {
    /// Returns the name of the protocol. Its section has that name in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "HTTP",
            Self::S3 => "S3",
            Self::Redis => "Redis",
        }
    }
}

impl Config {
    /// Returns the front ends with their effective addresses and limits, HTTP first.
    pub fn listeners(&self) -> Vec<(FrontEnd, HttpSection)> {
        let http = self.http.as_ref();
        let all = [
            http.map(|it| (FrontEnd::Http, it.clone())),
            self.s3.as_ref().map(|it| (FrontEnd::S3, it.listener(http))),
            self.redis
                .as_ref()
                .map(|it| (FrontEnd::Redis, it.listener(http))),
        ];
        all.into_iter().flatten().collect()
    }

    /// Fails if two front ends would bind the same port.
    pub(super) fn check_ports(&self) -> Result<(), ConfigProblem> {
        let listeners = self.listeners();
        for (at, (second, section)) in listeners.iter().enumerate() {
            let mut earlier = listeners[..at].iter();
            if let Some((first, _)) = earlier.find(|(_, it)| overlap(it.listen, section.listen)) {
                let [first, second] = [first, second].map(|it| it.name().to_ascii_lowercase());
                return Err(ConfigProblem::Syntax(format!(
                    "{first}.listen and {second}.listen both use TCP port {}: give each its own",
                    section.listen.port()
                )));
            }
        }
        Ok(())
    }
}

fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    // `[::]` includes IPv4.
    let covers = |a: SocketAddr, b: SocketAddr| {
        a == b || a.ip().is_unspecified() && (a.is_ipv6() || b.is_ipv4())
    };
    one.port() != 0 && one.port() == other.port() && (covers(one, other) || covers(other, one))
}

/// Returns the defaults of a listener. What is safe on one network may not be safe on another.
pub(super) fn defaults(listen: SocketAddr, http: Option<&HttpSection>) -> HttpSection {
    let mut section = http.cloned().unwrap_or(HttpSection::new(listen));
    if section.listen.ip() != listen.ip() && !listen.ip().is_loopback() {
        (section.tls, section.open_to_everybody) = (true, false);
    }
    HttpSection { listen, ..section }
}

/// Overrides the [`defaults`] with the fields that a section sets.
macro_rules! inherit {
    ($section:expr, $http:expr) => {
        super::listener::inherit!($section, $http; tls open_to_everybody max_connections
            max_connections_per_address memory_bytes stall_timeout_millis idle_timeout_millis)
    };
    ($section:expr, $http:expr; $($field:ident)*) => {{
        let defaults = super::listener::defaults($section.listen, $http);
        HttpSection { $($field: $section.$field.unwrap_or(defaults.$field),)* ..defaults }
    }};
}
pub(super) use inherit;

/// Returns an error from the calling function if a limit of the named section is out of range.
macro_rules! check_limits {
    ($name:literal, $listener:expr) => {
        super::listener::check_limits!($name, $listener;
            max_connections: 1, 1 << 20;
            max_connections_per_address: 1, 1 << 20;
            memory_bytes: 16 << 20, 1 << 40;
            stall_timeout_millis: 1_000, 600_000;
            idle_timeout_millis: 1_000, 86_400_000;
        )
    };
    ($name:literal, $listener:expr; $($field:ident: $least:expr, $most:expr;)*) => {$(
        let name = concat!($name, ".", stringify!($field));
        super::in_range(name, $listener.$field as u64, $least, $most)?;
    )*};
}
pub(super) use check_limits;

pub(super) fn optional_boolean<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<bool>, D::Error> {
    field::boolean(from).map(Some)
}

pub(super) fn optional_millis<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    field::millis(from).map(Some)
}

/// An optional consistency level, written as `--level` takes it.
pub(super) mod consistency {
    use dunlin_protocol::Consistency;
    use serde::{Deserializer, Serialize, Serializer, de::Error};

    pub(crate) fn serialize<S: Serializer>(
        level: &Option<Consistency>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        level.map(|it| it.to_string()).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Consistency>, D::Error> {
        let text: String = super::field::text(from)?;
        text.trim().parse().map(Some).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::S3Section;

    #[test]
    fn an_open_private_listener_opens_no_public_one() {
        let is_open = |http: &str, s3: &str, own| {
            let http = HttpSection {
                open_to_everybody: true,
                ..HttpSection::new(http.parse().unwrap())
            };
            let s3 = S3Section {
                open_to_everybody: own,
                ..S3Section::new(s3.parse().unwrap())
            };
            s3.listener(Some(&http)).open_to_everybody
        };
        assert!(is_open("127.0.0.1:1", "[::1]:2", None) && is_open("0.0.0.0:1", "0.0.0.0:2", None));
        assert!(!is_open("10.0.0.5:1", "0.0.0.0:2", None));
        assert!(is_open("127.0.0.1:1", "0.0.0.0:2", Some(true)));
        assert!(!is_open("127.0.0.1:1", "127.0.0.1:2", Some(false)));
    }
}
