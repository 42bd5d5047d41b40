//! Writes JSON. The page needs so little of it that no library is worth its build time.

use std::fmt::Write as _;

/// A list in the making.
pub(crate) struct List {
    text: String,
}

impl List {
    pub(crate) fn new() -> Self {
        Self {
            text: "[".to_owned(),
        }
    }

    /// Adds a value that is JSON already, such as a number or another list.
    pub(crate) fn add(&mut self, value: impl std::fmt::Display) -> &mut Self {
        if self.text.len() > 1 {
            self.text.push(',');
        }
        let _ = write!(self.text, "{value}");
        self
    }

    pub(crate) fn add_text(&mut self, text: &str) -> &mut Self {
        self.add(quoted(text))
    }

    pub(crate) fn finish(&mut self) -> String {
        self.text.push(']');
        std::mem::take(&mut self.text)
    }
}

/// Returns a string literal. It holds no `<`, so it cannot end the element that embeds it.
fn quoted(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '<' | '\0'..' ' => {
                let _ = write!(quoted, "\\u{:04x}", u32::from(c));
            }
            _ => quoted.push(c),
        }
    }
    quoted.push('"');
    quoted
}
