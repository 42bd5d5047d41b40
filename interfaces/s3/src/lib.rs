//! The S3 interface of a Dunlin cluster.
//!
//! | Module | Job |
//! |---|---|
//! | `server` | Starts the listener, and authenticates and dispatches each request |
//! | `calls` | Turns S3's calls into operations of the store, and their results into responses |
//! | `wire` | Addresses, signatures, bodies and XML |
//! | `store` | Objects, lists and multipart uploads over a client. The simulator runs it, too |
//!
//! Whatever Dunlin cannot keep is refused, never ignored.

#[cfg(feature = "server")]
mod calls;
mod error;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod fuzzing;
mod hex;
#[cfg(feature = "server")]
mod server;
#[doc(hidden)]
pub mod store;
#[cfg(feature = "server")]
mod wire;

#[doc(hidden)]
pub use error::{Code, Error};
#[cfg(feature = "server")]
pub use server::{OPEN_ACCESS_KEY, OPEN_SECRET_KEY, Options, start, start_live};
