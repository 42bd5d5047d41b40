//! What follows a failed or wrong read: confirming the damage, locating it, and getting over it.
//!
//! Nothing here drops a record that can be read.

mod confirm;
mod latent;
pub(super) mod locate;
mod recheck;
pub(super) mod rot;
