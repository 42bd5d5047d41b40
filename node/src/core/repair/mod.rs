//! Background work between replicas. Each kind is a type of its own.
//!
//! | Type | Work |
//! |---|---|
//! | [`Transfers`] | copies the partitions that this node gets when the members change |
//! | [`ChunkFetcher`] | brings the chunks of large values that this node lacks |
//! | [`Healing`] | reports damaged partitions, and gives back the space of forgotten ones |

mod chunks;
mod healing;
mod transfer;

pub(crate) use chunks::ChunkFetcher;
pub(crate) use healing::Healing;
pub use transfer::LISTED_KEY_BYTES;
pub(crate) use transfer::Transfers;
