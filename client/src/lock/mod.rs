//! Locks with leases and fencing tokens, and elections on top of them.
//!
//! A lock is one serial key, `lock:NAME`. Every write of it has a condition. The holder renews its
//! lease by writing the key again, so each version stands for one lease.
//!
//! No lease is judged by a wall clock. The holder counts it from before it sent the write. A waiter
//! counts it from after it saw the version, and then replaces exactly that version. So the holder
//! gives up first, as long as the monotonic clocks run at about the same rate. The key also
//! expires, for clients that do not wait, but only a margin for wrong clocks after the lease.
//!
//! The watch only wakes a waiter. Who holds the lock is always decided by a serial operation.

mod acquiring;
mod claim;
mod election;
mod follower;
mod held;
mod remote;
mod request;

pub use election::{Election, Leader, Leaders};
pub use held::{Lock, LockLost};
pub use remote::RemoteLock;
pub use request::LockRequest;
