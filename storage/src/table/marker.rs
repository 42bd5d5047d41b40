//! The delete marker of a forgotten key: the body of an entry that hides what older tables hold.

/// The body of a forgotten key, or of one that never existed.
pub(crate) const MARKER: [u8; 1] = [0];

/// Whether the body is the marker of a forgotten key.
pub(crate) fn is_marker(body: &[u8]) -> bool {
    body == MARKER
}
