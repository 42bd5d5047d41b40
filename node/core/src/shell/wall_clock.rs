//! The physical clock of this machine.

use std::time::Duration;

use dunlin_protocol::Millis;

/// Reads the physical clock.
pub fn system_time() -> Millis {
    Millis(u64::try_from(since_epoch().as_millis()).unwrap_or(u64::MAX))
}

/// Returns the time since 1970. Nothing else in production reads the physical clock.
#[allow(clippy::disallowed_methods)]
pub fn since_epoch() -> Duration {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap_or_default()
}

/// Returns how long this machine has been suspended since its boot, or zero where that is unknown.
pub fn time_suspended() -> Duration {
    #[cfg(target_os = "linux")]
    {
        use rustix::time::{ClockId, clock_gettime};
        let read = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
        read(ClockId::Boottime).saturating_sub(read(ClockId::Monotonic))
    }
    #[cfg(not(target_os = "linux"))]
    Duration::ZERO
}
