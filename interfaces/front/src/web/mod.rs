//! What the front ends that speak HTTP share: connections, bodies and ranges.

mod body;
mod connection;
mod host;
mod range;
mod value;

pub use body::{BodyError, Failure, Source, announced_len, receive};
pub use connection::{ALPN, FULL, Respond, bad_request, check_fields, handler};
pub use host::check_host;
pub use range::{Selected, select};
pub use value::{STREAM_BYTES, body_of, isolate};
