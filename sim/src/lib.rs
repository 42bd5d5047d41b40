//! Tests your code against a Dunlin cluster that fails on purpose.
//!
//! [`Cluster`] runs a test against real nodes over real QUIC, but with simulated disks, clocks and
//! networks, and in virtual time. Nodes crash, disks fail and networks break as the seed says, so
//! that every failure can be repeated:
//!
//! ```
//! use dunlin_sim::{Cluster, Faults};
//!
//! # fn main() {
//! Cluster::new(3).seeds(0..2).faults(Faults::random()).run(async |net| {
//!     let client = net.client().await?;
//!     // Run your own code here, with this client.
//!     net.healed().await;
//!     client.put("state", "good").await?;
//!     Ok(())
//! });
//! # }
//! ```
//!
//! Begin with the [`guide`].

#![cfg_attr(
    not(feature = "trial"),
    allow(
        dead_code,
        unused_imports,
        reason = "only the trial uses some faults and facts"
    )
)]

#[cfg(feature = "trial")]
mod checker;
mod clock;
mod cluster;
mod faults;
#[doc = include_str!("../guide.md")]
pub mod guide {}
pub mod history;
pub mod invariants;
mod local;
mod machine;
mod network;
mod random;
mod search;
mod site;
mod trace;
#[cfg(feature = "trial")]
#[doc(hidden)]
pub mod trial;
mod world;

pub use cluster::{Cluster, Error, Failure, Group, Net, Result};
#[doc(inline)]
pub use dunlin_timeline as timeline;
pub use faults::{Fault, Faults, Kind, Noise};
pub use history::History;
pub use local::{Local, LocalError};
pub use site::Site;
pub use timeline::Timeline;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
