//! What can be sent as a key or a value, and what a value can be read as.

pub(crate) mod found;
mod from_bytes;
mod into_bytes;
#[cfg(feature = "json")]
mod json;

pub use from_bytes::FromBytes;
pub use into_bytes::IntoBytes;
#[cfg(feature = "json")]
pub use json::Json;

/// The error for a value that is not what was asked for.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ValueError {
    /// A scan did not bring the value, because it brings keys only, or the value is too large.
    #[error("the scan did not return this value: read it by its key")]
    NotBrought,
    /// The value is not UTF-8.
    #[error("the value is not UTF-8 text")]
    Text,
    /// The value is not a decimal number, or too large for the type.
    #[error("the value is not a decimal number of the type {0}")]
    Number(
        /// The name of the type.
        &'static str,
    ),
    /// The value is not JSON, or not that of the type.
    #[error("the value is not the expected JSON: {0}")]
    Json(
        /// What the parser says.
        String,
    ),
    /// What was to be stored cannot be written as JSON, such as a map whose keys are no strings.
    #[error("this cannot be written as JSON: {0}")]
    Unwritable(
        /// What the serializer says.
        String,
    ),
}
