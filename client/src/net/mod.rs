//! Connections to nodes: certificates, dials, one pooled connection per node, and the matching of
//! replies with requests. A node of the client's own process is reached through its `door`, by a
//! `direct` link without QUIC.
//!
//! Nothing here chooses a node, repeats a request, or knows what an operation means.

pub(crate) mod connection;
pub(crate) mod dial;
pub(crate) mod dialing;
pub(crate) mod direct;
pub(crate) mod door;
mod identity;
mod lane;
pub(crate) mod pool;
pub(crate) mod race;
pub(crate) mod tls;
