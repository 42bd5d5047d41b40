//! Who a client is, and which rights it has.

mod certified;
mod pass;
mod token_cache;

pub use certified::Certified;
pub(crate) use certified::Verifier;
pub use pass::{Credential, Pass};
pub use token_cache::TokenCache;
