//! `Protocol`: what a listener must know about its front end.

/// What a listener must know about its front end.
#[derive(Debug)]
pub struct Protocol {
    pub(super) name: &'static str,
    pub(super) full: &'static [u8],
    pub(super) needs_tls: fn() -> Vec<u8>,
    pub(super) alpn: &'static [&'static str],
    pub(super) is_eager: bool,
    pub(super) has_s3_keys: bool,
}

impl Protocol {
    /// Describes a protocol such as `HTTP`. `full` is the answer at the connection limit, and
    /// `needs_tls` returns the answer to plain text on a TLS port.
    pub const fn new(name: &'static str, full: &'static [u8], needs_tls: fn() -> Vec<u8>) -> Self {
        Self {
            name,
            full,
            needs_tls,
            alpn: &[],
            is_eager: false,
            has_s3_keys: false,
        }
    }

    /// Offers these protocols in the TLS handshake.
    pub const fn with_alpn(self, alpn: &'static [&'static str]) -> Self {
        Self { alpn, ..self }
    }

    /// Connects to the cluster at startup, and never delays a client for that. Otherwise clients
    /// wait for the connection, and an open listener connects only when it gets its first client.
    pub const fn eager(self) -> Self {
        Self {
            is_eager: true,
            ..self
        }
    }

    /// Also caches the secrets of S3 access keys.
    pub const fn with_s3_keys(self) -> Self {
        Self {
            has_s3_keys: true,
            ..self
        }
    }
}
