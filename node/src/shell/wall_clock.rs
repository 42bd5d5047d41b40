//! The physical clock of this machine.

use std::time::Duration;

use dunlin_protocol::Millis;

/// Reads the physical clock.
pub fn system_time() -> Millis {
    Millis(u64::try_from(since_epoch().as_millis()).unwrap_or(u64::MAX))
}

/// Returns the time since 1970. Nothing else in production reads the physical clock.
#[allow(clippy::disallowed_methods)]
pub(crate) fn since_epoch() -> Duration {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap_or_default()
}
