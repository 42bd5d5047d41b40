//! Hooks for the simulation: planted bugs (`canary`), coverage marks (`mark`) and a cheaper key
//! exchange (`handshakes`).

pub(crate) mod canary;
pub(crate) mod handshakes;
pub(crate) mod mark;
