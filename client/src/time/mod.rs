//! The client's clocks, and its delays between retries. None of them reads the wall clock.

pub(crate) mod backoff;
pub(crate) mod clock;
pub(crate) mod jitter;
pub(crate) mod ticks;
