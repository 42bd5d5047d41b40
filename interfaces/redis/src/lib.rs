//! The Redis interface of a Dunlin cluster (docs/redis.md).
//!
//! `resp/` parses requests and encodes replies. In `command/`, each command is a pure function of
//! one key's state. `store/` applies such functions to the cluster, and `session/` holds what
//! belongs to a connection. All of that runs on a plain client and in tokio's time, so the
//! simulator drives it through [`Service::connect`]. Only `listener` and `lua/` use sockets and
//! threads.
//!
//! This crate is internal to Dunlin, and has no stable API.

mod command;
mod config;
mod connection;
mod failure;
#[doc(hidden)]
pub mod fuzzing;
mod host;
#[cfg(feature = "listener")]
mod listener;
mod loopback;
#[cfg(feature = "listener")]
mod lua;
mod memory;
mod resp;
mod script;
mod session;
mod socket;
mod store;

pub use command::value_created_by;
pub use config::Config;
#[cfg(feature = "listener")]
pub use listener::{start, start_live};
pub use loopback::Caller;
pub use session::Service;

fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}
