//! [`Pending`]: a command that is put together from its lines.

use std::ffi::OsString;

use super::words;

/// The lines of a command so far. A command continues on the next line if a quote is not closed, or
/// if the line ends in a backslash.
#[derive(Default, Debug)]
pub(super) struct Pending {
    bytes: Vec<u8>,
    /// The quote that is open.
    quote: Option<u8>,
    is_in_word: bool,
}

impl Pending {
    /// Adds a line without its end. Returns the words if the command is complete.
    pub(super) fn push(&mut self, line: &[u8]) -> Option<Vec<OsString>> {
        let mut bytes = line.iter().copied();
        while let Some(byte) = bytes.next() {
            match (self.quote, byte) {
                (None, b'#') if !self.is_in_word => break,
                (None | Some(b'"'), b'\\') => {
                    let escaped = bytes.next()?;
                    self.bytes.extend([byte, escaped]);
                    self.is_in_word = true;
                    continue;
                }
                (None, b'"' | b'\'') => self.quote = Some(byte),
                (Some(open), _) if open == byte => self.quote = None,
                _ => {}
            }
            self.is_in_word = !matches!(byte, b' ' | b'\t');
            self.bytes.push(byte);
        }
        if self.quote.is_some() {
            self.bytes.push(b'\n');
            return None;
        }
        words::split(&std::mem::take(self).bytes)
    }

    /// Returns the number of bytes of the command so far.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_may_have_several_lines() {
        for (lines, words) in [
            (&["put a 1 # it's one \\"][..], &["put", "a", "1"][..]),
            (&["put a \\", "  1"], &["put", "a", "1"]),
            (&["put a 1\\", "#2"], &["put", "a", "1#2"]),
            (&["put a 'x\\", "", "# y'"], &["put", "a", "x\\\n\n# y"]),
            (&["put a \"x\\\"\\", "y\""], &["put", "a", "x\"y"]),
            (&["put a \\\\"], &["put", "a", "\\"]),
        ] {
            let mut pending = Pending::default();
            let (last, first) = lines.split_last().expect("a line");
            assert!(first.iter().all(|l| pending.push(l.as_bytes()).is_none()));
            let found = pending.push(last.as_bytes()).expect("complete");
            assert_eq!(found, words, "{lines:?}");
        }
    }
}
