//! Who may do what: rights, the tokens and S3 keys that carry them, and certificates.

pub(crate) mod rights;
pub(crate) mod s3_keys;
pub(crate) mod tokens;
#[cfg(feature = "x509")]
pub mod x509;
