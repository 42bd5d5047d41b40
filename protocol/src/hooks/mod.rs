//! What the simulation observes and plants in the code that it runs.

pub(crate) mod canary;
pub(crate) mod mark;
