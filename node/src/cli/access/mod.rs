//! The commands that issue credentials: certificates, contexts and tokens.

pub(crate) mod certificate;
pub(crate) mod context;
pub(crate) mod rights;
pub(crate) mod token;
