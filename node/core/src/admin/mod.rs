//! What an operator does to a cluster, as operations over a [`Client`](dunlin_client::Client).
//!
//! The command line and the daemon both call them. An operation never prints, asks, or opens a
//! file, and it fails with an [`AdminError`]. A change that needs consent has two functions: one
//! checks it against a [`Plan`], and the other makes it.

pub mod abandoned;
pub mod chunks;
pub mod drain;
pub mod enrolment;
mod error;
pub mod failover;
pub mod invitations;
pub mod issuer;
mod join_token;
mod lags;
pub mod loss;
pub mod members;
mod obstacles;
mod plan;
pub mod reapply;
mod record;
pub mod recovery;
pub mod region_loss;
pub mod regions;
mod statuses;
mod survey;
pub mod tokens;
mod wording;

pub use dunlin_client::Moves;
pub use error::AdminError;
pub use join_token::JoinToken;
pub use lags::{KeyspaceLag, Lags};
pub use obstacles::Obstacles;
pub use plan::{Load, Plan, Site};
pub use statuses::Statuses;
pub use wording::counted;
