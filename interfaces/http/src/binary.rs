//! How JSON shows bytes that may not be text.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// Splits bytes into the fields `name` and `name_base64`: text if they are UTF-8, or else base64.
pub(crate) fn write(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
    }
}
