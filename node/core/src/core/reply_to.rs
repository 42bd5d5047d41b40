//! `ReplyTo`: the request that a reply answers.

/// Names the request that a reply answers. Only the driver, which made it, looks inside.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ReplyTo {
    /// Number of the stream that the request came on. Never reused while the process lives.
    pub stream: u64,
    /// The sender's id of the request.
    pub request_id: u64,
}

impl ReplyTo {
    /// Names another request that came in the same frame.
    pub(crate) fn beside(self, request_id: u64) -> Self {
        Self { request_id, ..self }
    }
}
