//! What a cluster can serve, given its topology and what its nodes report.
//!
//! `dunlin status`, the console and `/readyz` all take their answer from here. [`Reports`] says
//! which replicas a coordinator can use, [`Coverage`] counts the partitions that can serve a level,
//! and [`Availability`] puts that into words. [`Survival`] says which failures a keyspace survives.
//! Nothing here decides a request.

mod consequences;
mod coverage;
mod margin;
mod reports;
mod shortfalls;
mod survival;

pub use self::consequences::{Availability, Consequence, Impact, WorkingLevel};
pub use self::coverage::Coverage;
pub use self::margin::level_warning;
pub use self::reports::{Access, Report, Reports};
pub use self::shortfalls::shortfalls;
pub use self::survival::Survival;
