//! What the log shows: the levels that DUNLIN_LOG names, and fields that stay text.

use std::fmt::Debug;

use dunlin_protocol::forms::{is_word, printable, unquote};
use tracing::field::Field;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::{LevelFilter, ParseError, Targets};
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{Writer, debug_fn};

/// Parses levels such as `info, dunlin_node=debug`. Blank text means `info`.
pub(super) fn levels(text: &str) -> Result<Targets, ParseError> {
    let parts = unquote(text).split(',').map(str::trim);
    let parts = parts.filter(|part| !part.is_empty()).map(|part| {
        // The library would take the word for a module, and log nothing else.
        let words = part.split('=').map(str::trim);
        let words = words.map(|word| {
            if is_word(word, "warning") {
                "warn"
            } else {
                word
            }
        });
        words.collect::<Vec<_>>().join("=")
    });
    match parts.collect::<Vec<_>>().join(",").as_str() {
        "" => Ok(Targets::new().with_default(LevelFilter::INFO)),
        text => text.parse(),
    }
}

/// Formats the message and the fields of an event as one line without control characters.
pub(super) fn fields() -> impl for<'w> FormatFields<'w> + 'static {
    let field = |out: &mut Writer<'_>, field: &Field, value: &dyn Debug| {
        let value = format!("{value:?}");
        match field.name() {
            "message" => out.write_str(&printable(&value)),
            name => write!(out, "{name}={}", printable(&value)),
        }
    };
    debug_fn(field).delimited(" ")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn levels_are_read_as_people_write_them() {
        for (typed, clean) in [
            ("", "info"),
            ("WARNING\r", "warn"),
            ("\"info, dunlin_node = debug,\"", "info,dunlin_node=debug"),
        ] {
            assert_eq!(levels(typed).expect(typed), clean.parse().expect(clean));
        }
    }

    #[test]
    fn an_event_is_one_line_of_text() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let writer = Arc::new(file.reopen().expect("open"));
        let log = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_writer(writer);
        tracing::subscriber::with_default(log.fmt_fields(fields()).finish(), || {
            tracing::warn!(zone = %"a\x1b[2J\nb", node = 1, "from {}", "c\nd");
        });
        let line = std::fs::read_to_string(&file).expect("text");
        let end = "from c\\nd zone=a\\u{1b}[2J\\nb node=1\n";
        assert!(line.ends_with(end), "{line:?}");
    }
}
