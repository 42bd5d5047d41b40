//! The network connections of a node: one QUIC endpoint for peers and clients.
//!
//! - **Peers.** There is one connection for each peer, with two streams. Frames up to 64 KiB use
//!   the first stream, larger ones the second. Both carry requests and replies in both directions.
//!   Datagrams carry the messages of the failure detector.
//! - **Clients.** A client opens any number of streams. It gets each reply on the stream of its
//!   request, in any order. A client in the node's own process has a direct link instead, with the
//!   same limits.
//! - **Refusals.** Each stream begins with a `Hello` and a `Welcome`. If the node refuses the other
//!   side, or receives something that is no frame, it closes the connection with a
//!   [`Status`](dunlin_protocol::Status) as the application error code ([`refusal`]).
//!
//! Everything runs on one thread, in a `LocalSet` of a current-thread runtime. The transport
//! decides nothing about operations. Start reading at [`Transport`].

mod abandoned;
mod audit;
mod budget;
mod carrier;
mod client;
mod congestion;
mod connection_limits;
#[cfg(feature = "daemon")]
mod direct;
mod emulation;
mod ending;
mod endpoint;
mod frames;
mod peer;
mod receiver;
mod regions;
mod requests;
mod socket;
mod table;
pub mod tls;
mod trust;
mod udp;
mod unanswered;
mod versions;

pub use crate::config::{ETHERNET_MTU, LARGEST_MTU, TransportSettings};
pub use carrier::{Local, Transport};
pub use connection_limits::TransportMetrics;
#[doc(hidden)]
pub use emulation::{Link, Links};
pub use ending::refusal;
pub use receiver::Receiver;

pub use crate::core::Membership;
pub use socket::Socket;
