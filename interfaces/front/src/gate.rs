//! [`Gate`]: where a chaos test cuts connections and loses replies. A TCP proxy could not find the
//! requests under TLS or in a pipeline.

use std::convert::Infallible;

use crate::Boxed;

/// Decides about each request of one connection.
pub trait Gate: Send + Sync {
    /// Takes an HTTP method and path, or a Redis command and its key. `len` is the size of the
    /// body or the arguments, if it is known.
    fn judge(
        &self,
        verb: &str,
        target: &[u8],
        is_write: bool,
        len: Option<u64>,
    ) -> Option<Disruption>;
}

/// What happens to a request that gets no reply.
#[non_exhaustive]
pub struct Disruption {
    /// Whether the request is carried out.
    pub runs: bool,
    /// Awaited in place of the reply. It ends the connection.
    pub end: Boxed<'static, Infallible>,
}

impl Disruption {
    /// Creates a disruption.
    pub fn new(runs: bool, end: Boxed<'static, Infallible>) -> Self {
        Self { runs, end }
    }
}
