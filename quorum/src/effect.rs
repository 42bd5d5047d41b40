//! What a machine asks its driver to do.

use dunlin_protocol::register::RegisterRequest;

/// What a machine asks its driver to do. The driver drains the effects after every call.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub enum Effect<Ending, Request = RegisterRequest> {
    /// Send a request to a replica and hand its answer back. A machine needs only the answer to its
    /// latest request to a replica, so a new request replaces one that is still in flight.
    Send {
        /// The replica's number.
        replica: usize,
        /// What is asked.
        request: Request,
    },
    /// The operation has ended. This comes exactly once. Repairs may follow it.
    Finish(Ending),
}
