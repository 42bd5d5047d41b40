//! Splits commands into words, by the quoting rules of POSIX shells.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

/// Splits a command. Returns `None` if the command continues on the next line, because a quote is
/// not closed, or because the line ends in a backslash.
pub(super) fn split(command: &[u8]) -> Option<Vec<OsString>> {
    let words = shlex::bytes::split(command)?;
    Some(words.into_iter().map(OsString::from_vec).collect())
}

/// Returns where the last word of an unfinished command begins, and the word without its quotes.
/// The word is empty after a space.
pub(super) fn last(command: &str) -> (usize, String) {
    let (mut start, mut word) = (None, String::new());
    let (mut quote, mut is_escaped) = (None, false);
    for (at, c) in command.char_indices() {
        if quote.is_none() && !is_escaped && c.is_ascii_whitespace() {
            start = None;
            word.clear();
            continue;
        }
        start.get_or_insert(at);
        match (quote, c) {
            _ if is_escaped => {
                word.push(c);
                is_escaped = false;
            }
            (None | Some('"'), '\\') => is_escaped = true,
            (None, '"' | '\'') => quote = Some(c),
            (Some(open), _) if open == c => quote = None,
            _ => word.push(c),
        }
    }
    (start.unwrap_or(command.len()), word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_split_and_may_be_unfinished() {
        for (command, words) in [
            ("get a", Some(&["get", "a"][..])),
            (
                " put 'a b' \"c d\" e\\ f # why",
                Some(&["put", "a b", "c d", "e f"]),
            ),
            ("put a ''", Some(&["put", "a", ""])),
            ("# nothing", Some(&[])),
            ("put a 'b", None),
            ("put a \\", None),
        ] {
            let words = words.map(|words| words.iter().map(OsString::from).collect());
            assert_eq!(split(command.as_bytes()), words, "{command}");
        }
        for (command, start, word) in [
            ("", 0, ""),
            ("ge", 0, "ge"),
            ("get ", 4, ""),
            ("get us", 4, "us"),
            ("get 'my k", 4, "my k"),
            ("get my\\ k", 4, "my k"),
            ("get \"it's", 4, "it's"),
            ("get 'a b' c", 10, "c"),
            ("get ä", 4, "ä"),
        ] {
            assert_eq!(last(command), (start, word.to_owned()), "{command}");
        }
    }
}
