//! Background work between replicas. Each kind is a type of its own.
//!
//! | Type | Work |
//! |---|---|
//! | [`CatchUp`] | gets what the other replicas have and this one lacks, and keeps the watermarks |
//! | [`Settler`] | has keys decided whose proposer is gone |
//! | [`TombstoneCollector`] | drops tombstones, stubs and old promises from all replicas |
//! | [`Transfers`] | copies the partitions that this node gets when the members change |
//! | [`ChunkFetcher`] | brings the chunks of large values that this node lacks |
//! | [`Relays`] | sends a chunk to each other region once, where it is passed on |
//! | [`Healing`] | checks, reports and salvages damaged partitions, and frees the space of forgotten ones |
//!
//! Catch-up, transfers, sweeps and repairs of chunks share one
//! [`Throttle`](crate::core::throttle::Throttle). Settling reads, and fetches that clients may wait
//! for, are bounded by windows alone.

mod catch_up;
mod chunks;
mod fallbacks;
mod healing;
mod neighbours;
mod rechecks;
mod relay;
mod requests;
mod salvage;
mod settling;
mod source_checks;
mod tombstones;
mod transfer;

pub(crate) use catch_up::CatchUp;
pub(crate) use chunks::ChunkFetcher;
pub(crate) use healing::Healing;

pub(crate) use relay::Relays;
pub(crate) use settling::Settler;
pub(crate) use tombstones::TombstoneCollector;
pub use transfer::LISTED_KEY_BYTES;
pub(crate) use transfer::Transfers;
