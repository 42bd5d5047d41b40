//! The commands that issue credentials: certificates, contexts and tokens.

pub(crate) mod certificate;
pub(crate) mod context;
mod revocation;
pub(crate) mod rights;
pub(crate) mod token;
