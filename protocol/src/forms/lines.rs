//! [`Lines`]: input of any length that is read line by line.

use std::collections::VecDeque;
use std::io::{self, BufRead, Read};

use super::text::{Encoding, invalid};

/// The lines of a file or a pipe in UTF-8 or UTF-16, converted to UTF-8, without their ends and
/// without byte order marks. Bytes that are not valid UTF-8 pass unchanged.
///
/// A line is returned as soon as it has arrived. The caller stops at the first error.
#[derive(Debug)]
pub struct Lines<R> {
    input: R,
    max_len: usize,
    /// Known after the first line.
    encoding: Option<Encoding>,
    /// The rest of an input whose lines end in `\r` alone.
    waiting: VecDeque<Vec<u8>>,
}

impl<R: BufRead> Lines<R> {
    /// Reads lines of at most `max_len` bytes, as the input has them.
    pub fn new(input: R, max_len: usize) -> Self {
        Self {
            input,
            max_len,
            encoding: None,
            waiting: VecDeque::new(),
        }
    }

    /// Returns the next line with its end, not yet converted. It is empty at the end of the input.
    fn read(&mut self) -> io::Result<(Vec<u8>, Encoding)> {
        let mut input = self.input.by_ref().take(self.max_len as u64 + 1);
        let mut line = Vec::new();
        loop {
            let is_end = input.read_until(b'\n', &mut line)? == 0;
            let encoding = self.encoding.unwrap_or_else(|| Encoding::of(&line));
            // In UTF-16, the byte may be half of any character.
            if encoding != Encoding::Utf8 && line.len() % 2 == 1 {
                input.by_ref().take(1).read_to_end(&mut line)?;
            }
            if line.len() > self.max_len {
                return Err(invalid(format!("it is longer than {} bytes", self.max_len)));
            }
            let end: &[u8] = match encoding {
                Encoding::Utf8 => b"\n",
                Encoding::Utf16Le => b"\n\0",
                Encoding::Utf16Be => b"\0\n",
            };
            if is_end || line.ends_with(end) {
                return Ok((line, encoding));
            }
        }
    }

    fn next_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        if let Some(line) = self.waiting.pop_front() {
            return Ok(Some(line));
        }
        let (line, encoding) = self.read()?;
        if line.is_empty() {
            return Ok(None);
        }
        let is_first = self.encoding.replace(encoding).is_none();
        let line = encoding.convert(&line)?;
        if is_first && let Some(all) = line.strip_suffix(b"\r") {
            self.waiting = all.split(|b| *b == b'\r').map(Vec::from).collect();
            return Ok(self.waiting.pop_front());
        }
        let line = line.strip_suffix(b"\n").unwrap_or(&line);
        Ok(Some(line.strip_suffix(b"\r").unwrap_or(line).to_vec()))
    }
}

impl<R: BufRead> Iterator for Lines<R> {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_line().transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::forms::text::tests::saved;

    fn lines(bytes: &[u8]) -> Vec<Vec<u8>> {
        // A pipe may deliver single bytes.
        let lines = Lines::new(io::BufReader::with_capacity(1, bytes), 100);
        lines.collect::<Result<_, _>>().expect("lines")
    }

    #[test]
    fn lines_are_the_same_however_they_were_saved() {
        // In UTF-16, these characters contain the byte of a line feed.
        for bytes in saved("a\n\n上ਅĀ ä\n") {
            assert_eq!(
                lines(&bytes),
                ["a", "", "上ਅĀ ä"].map(Vec::from),
                "{bytes:?}"
            );
        }
        assert_eq!(lines(b"\xe4\rb\nc"), [&b"\xe4\rb"[..], b"c"]);
    }

    #[test]
    fn an_endless_line_is_refused() {
        let mut lines = Lines::new(io::BufReader::new(io::repeat(0)), 100);
        let error = lines.next().expect("an error").expect_err("too long");
        assert!(error.to_string().contains("100 bytes"), "{error}");
    }
}
