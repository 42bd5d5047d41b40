//! The forms in which people type values and save files (docs/input.md).
//!
//! Each kind of value has one parser, which the command line, HTTP and the configuration share.
//! Files arrive as readers: nothing here opens one.

mod duration;
pub mod field;
mod lines;
pub(crate) mod node_list;
mod number;
mod printable;
mod text;

pub use duration::{
    ParseDurationError, format_duration, parse_duration, parse_duration_or_zero, parse_ttl,
};
pub use lines::Lines;
pub use number::{Integer, parse_bool, parse_integer, parse_rate, parse_size};
pub use printable::{is_unprintable, printable};
pub use text::{MAX_FILE_LEN, clean_pem, decode, read_pem, read_text};

/// The error for text that is not of the expected kind. The message follows the name of the option
/// or field.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct FormError(String);

impl FormError {
    /// Maximum number of characters that the message repeats.
    const SHOWN: usize = 64;

    fn new(expected: &str, text: &str) -> Self {
        let shown: String = text.chars().take(Self::SHOWN).collect();
        let more = if shown.len() < text.len() { ".." } else { "" };
        let shown = printable(&shown);
        Self(format!("must be {expected}, not `{shown}{more}`"))
    }

    fn because(self, cause: &str) -> Self {
        Self(format!("{self}: {cause}"))
    }
}

/// Removes the white space and the byte order mark around a value.
pub fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}

/// Like [`trim`], and also removes a pair of quotes, as JSON, HTTP and word processors add them.
pub fn unquote(text: &str) -> &str {
    let text = trim(text);
    let pairs = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];
    let inner = |(open, close): (char, char)| text.strip_prefix(open)?.strip_suffix(close);
    pairs.into_iter().find_map(inner).map_or(text, trim)
}

/// Returns whether `text` is this keyword, in any case.
pub fn is_word(text: &str, word: &str) -> bool {
    unquote(text).eq_ignore_ascii_case(word)
}
