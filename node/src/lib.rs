//! A node of a Dunlin cluster.
//!
//! [`Node`] is the whole node as one synchronous state machine. [`Server`] runs it on a disk, a
//! clock and a [`transport`], as its [`config`] says.
//!
//! The feature `admin` adds what an operator does to a cluster, and `daemon` the server process.

#[cfg(feature = "daemon")]
pub mod daemon;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;

#[doc(inline)]
pub use dunlin_node_core::*;
