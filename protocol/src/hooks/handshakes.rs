//! `CheapHandshakes`: a faster key exchange for connections that are only simulated.

use std::cell::Cell;
use std::marker::PhantomData;

thread_local! {
    static GUARDS: Cell<usize> = const { Cell::new(0) };
}

/// While one exists, the nodes and clients that this thread sets up exchange keys only by X25519.
///
/// Real connections use P-384, which rustls prefers for its strength. That would take about 40% of
/// the CPU time of a simulation with faults, where it protects nothing.
#[derive(Debug)]
#[non_exhaustive]
pub struct CheapHandshakes(PhantomData<*const ()>);

impl CheapHandshakes {
    /// Switches them on for this thread, until the result is dropped.
    #[must_use]
    pub fn begin() -> Self {
        GUARDS.set(GUARDS.get() + 1);
        Self(PhantomData)
    }

    /// Whether they are on for this thread.
    pub fn are_on() -> bool {
        GUARDS.get() > 0
    }
}

impl Drop for CheapHandshakes {
    fn drop(&mut self) {
        GUARDS.set(GUARDS.get() - 1);
    }
}
