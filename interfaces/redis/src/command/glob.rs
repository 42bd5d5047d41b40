//! `Glob`: the patterns of `KEYS` and `MATCH`.

use bytes::Bytes;

use crate::resp::Reply;

/// Matching takes the product of both lengths at worst.
const MAX_LEN: usize = 1 << 10;
const MAX_STEPS: usize = 1 << 24;

#[derive(Clone, Debug)]
pub(crate) struct Glob(Bytes);

impl Glob {
    pub(super) fn any() -> Self {
        Self(Bytes::from_static(b"*"))
    }

    pub(crate) fn new(pattern: &Bytes) -> Result<Self, Reply> {
        if pattern.len() > MAX_LEN {
            return Err(Reply::err(format_args!(
                "a pattern has at most {MAX_LEN} bytes"
            )));
        }
        Ok(Self(pattern.clone()))
    }

    /// Fails if matching this many bytes at once could block the listener.
    pub(super) fn check_cost(&self, bytes: usize) -> Result<(), Reply> {
        if self.0.len() * bytes > MAX_STEPS {
            return Err(Reply::error(
                "ERR the pattern is too long for a value of this size",
            ));
        }
        Ok(())
    }

    /// Returns how all matches begin.
    pub(crate) fn prefix(&self) -> Vec<u8> {
        let (mut prefix, mut pattern) = (Vec::new(), &self.0[..]);
        loop {
            match pattern {
                [] | [b'*' | b'?' | b'[', ..] => return prefix,
                [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
                    prefix.push(*byte);
                    pattern = rest;
                }
            }
        }
    }

    pub(crate) fn matches(&self, mut text: &[u8]) -> bool {
        // Only the last star ever has to take more.
        let (mut pattern, mut star) = (&self.0[..], None);
        while let [byte, after @ ..] = text {
            if let [b'*', rest @ ..] = pattern {
                (pattern, star) = (rest, Some((rest, text)));
            } else if let Some(rest) = step(pattern, *byte) {
                (pattern, text) = (rest, after);
            } else if let Some((rest, [_, later @ ..])) = star {
                (pattern, text, star) = (rest, later, Some((rest, later)));
            } else {
                return false;
            }
        }
        pattern.iter().all(|it| *it == b'*')
    }
}

/// Returns the rest of a pattern whose first item matches the byte.
fn step(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (mut class, is_wanted) = match pattern {
        [] => return None,
        [b'?', rest @ ..] => return Some(rest),
        [b'[', b'^', class @ ..] => (class, false),
        [b'[', class @ ..] => (class, true),
        [b'\\', own, rest @ ..] | [own, rest @ ..] => return (*own == byte).then_some(rest),
    };
    let mut is_in = false;
    loop {
        let (from, to, rest) = match class {
            [b']', rest @ ..] | rest @ [] => return (is_in == is_wanted).then_some(rest),
            [b'\\', own, rest @ ..] => (own, own, rest),
            [from, b'-', to, rest @ ..] => (from.min(to), from.max(to), rest),
            [own, rest @ ..] => (own, own, rest),
        };
        is_in |= (*from..=*to).contains(&byte);
        class = rest;
    }
}
