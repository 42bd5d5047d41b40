//! [`Format`]: the kinds of files.

/// How a file holds its rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Format {
    /// One JSON object a line. A reader also takes lists and indented objects.
    JsonLines,
    /// A table with commas. A reader also finds other delimiters.
    Csv,
    /// A table with tabs.
    Tsv,
}

impl Format {
    /// Returns the format that this word or file extension names.
    pub fn named(word: &str) -> Option<Self> {
        match word.to_ascii_lowercase().as_str() {
            "jsonl" | "ndjson" | "json" => Some(Self::JsonLines),
            "csv" => Some(Self::Csv),
            "tsv" | "tab" => Some(Self::Tsv),
            _ => None,
        }
    }

    /// Returns the format that a file's name tells, and whether the name ends in `.gz`.
    pub fn of_file(name: &str) -> (Option<Self>, bool) {
        let name = name.to_ascii_lowercase();
        let plain = name.strip_suffix(".gz");
        let extension = plain.unwrap_or(&name).rsplit_once('.');
        let format = extension.and_then(|(_, extension)| Self::named(extension));
        (format, plain.is_some())
    }
}
