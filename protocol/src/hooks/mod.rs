//! What the simulation observes and plants in the code that it runs.

pub(crate) mod canary;
pub(crate) mod handshakes;
pub(crate) mod mark;
