//! Tries a Lua pattern before Lua does, because nothing can interrupt its matcher.
//!
//! The trial takes the same steps as that matcher, and gives up at a deadline. Lua then produces
//! the captures, replacements and errors.

use tokio::time::Instant;

/// Both matchers recurse once for each item.
const MAX_LEN: usize = 4 << 10;
const MAX_CAPTURES: usize = 32;
/// Comparing or copying this many bytes counts as a step.
const BYTES_PER_STEP: usize = 16;
const MAX_STEPS: usize = 500_000_000;
const CHECK_EVERY: usize = 1 << 16;

/// Which function of Lua searches.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Search {
    First,
    /// `gmatch`, which has no anchor.
    Each,
    /// `gsub`, with the length of its replacement.
    Replace(usize),
}

enum Stop {
    TooSlow,
    /// Lua raises an error at this point.
    Malformed,
}

struct Trial<'a> {
    text: &'a [u8],
    /// The start of each capture, and its end once it is closed.
    captures: Vec<(usize, Option<usize>)>,
    steps: usize,
    checked: usize,
    deadline: Instant,
}

/// Returns whether a search from `start` ends in time.
pub(super) fn is_quick(
    text: &[u8],
    pattern: &[u8],
    mut start: usize,
    search: Search,
    deadline: Instant,
) -> bool {
    let (captures, is_short) = (Vec::new(), pattern.len() <= MAX_LEN);
    let mut trial = Trial {
        text,
        captures,
        steps: 0,
        checked: 0,
        deadline,
    };
    // Lua 5.1 reads a pattern up to its first zero byte.
    let pattern = pattern.split(|it| *it == 0).next().unwrap_or_default();
    let anchored = pattern
        .strip_prefix(b"^")
        .filter(|_| search != Search::Each);
    while is_short && start <= text.len() {
        trial.captures.clear();
        let end = match trial.end_of(start, anchored.unwrap_or(pattern)) {
            Ok(end) => end,
            Err(stop) => return matches!(stop, Stop::Malformed),
        };
        match search {
            _ if anchored.is_some() => break,
            Search::First if end.is_some() => break,
            Search::Replace(len) if end.is_some() => trial.steps += len,
            _ => {}
        }
        start = end.unwrap_or(0).max(start + 1);
    }
    is_short
}

impl Trial<'_> {
    fn spend(&mut self, steps: usize) -> Result<(), Stop> {
        self.steps += steps;
        if self.steps - self.checked >= CHECK_EVERY {
            self.checked = self.steps;
            if self.steps > MAX_STEPS || Instant::now() > self.deadline {
                return Err(Stop::TooSlow);
            }
        }
        Ok(())
    }

    /// Returns where a match that begins at `at` ends.
    fn end_of(&mut self, mut at: usize, mut pattern: &[u8]) -> Result<Option<usize>, Stop> {
        loop {
            self.spend(1)?;
            let rest = &self.text[at..];
            let (len, next) = match pattern {
                [] => return Ok(Some(at)),
                b"$" => return Ok(rest.is_empty().then_some(at)),
                [b'(', next @ ..] if self.captures.len() < MAX_CAPTURES => {
                    // A position has no text, so a reference to it never matches.
                    let position = next.strip_prefix(b")");
                    self.captures.push((at, position.map(|_| usize::MAX)));
                    let end = self.end_of(at, position.unwrap_or(next))?;
                    self.captures.pop();
                    return Ok(end);
                }
                [b')', next @ ..] => {
                    let open = self.captures.iter().rposition(|it| it.1.is_none());
                    let open = open.ok_or(Stop::Malformed)?;
                    self.captures[open].1 = Some(at);
                    let end = self.end_of(at, next)?;
                    self.captures[open].1 = None;
                    return Ok(end);
                }
                [b'%', b'b', open, close, next @ ..] => (self.balanced(rest, *open, *close)?, next),
                [b'%', b'f', b'[', ..] => {
                    let (set, next) = split_item(&pattern[2..])?;
                    self.spend(set.len())?;
                    let has = |it: Option<&u8>| matches(set, it.copied().unwrap_or(0));
                    let is_frontier = !has(self.text[..at].last()) && has(rest.first());
                    (is_frontier.then_some(0), next)
                }
                [b'%', digit @ b'1'..=b'9', next @ ..] => {
                    let Some(&(start, Some(end))) = self.captures.get(usize::from(digit - b'1'))
                    else {
                        return Err(Stop::Malformed);
                    };
                    let earlier = self.text.get(start..end);
                    self.spend(earlier.map_or(0, <[u8]>::len) / BYTES_PER_STEP)?;
                    (
                        earlier.filter(|it| rest.starts_with(it)).map(<[u8]>::len),
                        next,
                    )
                }
                [b'(', ..] | [b'%', b'b' | b'f' | b'0', ..] => return Err(Stop::Malformed),
                _ => match split_item(pattern)? {
                    (item, [mark @ (b'?' | b'*' | b'+' | b'-'), next @ ..]) => {
                        return self.repeat(at, item, *mark, next);
                    }
                    (item, next) => (self.has(at, item)?.then_some(1), next),
                },
            };
            let Some(len) = len else {
                return Ok(None);
            };
            (at, pattern) = (at + len, next);
        }
    }

    fn has(&mut self, at: usize, item: &[u8]) -> Result<bool, Stop> {
        self.spend(item.len())?;
        Ok(self.text.get(at).is_some_and(|it| matches(item, *it)))
    }

    fn repeat(
        &mut self,
        at: usize,
        item: &[u8],
        mark: u8,
        next: &[u8],
    ) -> Result<Option<usize>, Stop> {
        let mut last = at;
        if mark == b'-' {
            loop {
                let end = self.end_of(last, next)?;
                if end.is_some() || !self.has(last, item)? {
                    return Ok(end);
                }
                last += 1;
            }
        }
        while (mark != b'?' || last == at) && self.has(last, item)? {
            last += 1;
        }
        for from in (at + usize::from(mark == b'+')..=last).rev() {
            if let Some(end) = self.end_of(from, next)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn balanced(&mut self, text: &[u8], open: u8, close: u8) -> Result<Option<usize>, Stop> {
        let Some(inner) = text.strip_prefix(&[open]) else {
            return Ok(None);
        };
        let mut depth = 1;
        let last = inner.iter().position(|it| {
            depth += if *it == close {
                -1
            } else {
                i64::from(*it == open)
            };
            depth == 0
        });
        self.spend(last.unwrap_or(inner.len()))?;
        Ok(last.map(|it| it + 2))
    }
}

/// Splits off what matches a single byte.
fn split_item(pattern: &[u8]) -> Result<(&[u8], &[u8]), Stop> {
    let width = |at: usize| 1 + usize::from(pattern.get(at) == Some(&b'%'));
    let mut len = width(0);
    if pattern[0] == b'[' {
        len += usize::from(pattern.get(1) == Some(&b'^'));
        // The first member may be a bracket.
        len += width(len);
        while *pattern.get(len).ok_or(Stop::Malformed)? != b']' {
            len += width(len);
        }
        len += 1;
    }
    pattern.split_at_checked(len).ok_or(Stop::Malformed)
}

fn matches(item: &[u8], byte: u8) -> bool {
    match item {
        b"." => true,
        [b'%', class] => is_of(*class, byte),
        [b'[', b'^', members @ .., _] => !contains(members, byte),
        [b'[', members @ .., _] => contains(members, byte),
        _ => item[0] == byte,
    }
}

fn contains(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (has, rest) = match members {
            [] => return false,
            // Lua takes the closing bracket for the escaped character here.
            b"%" => return byte == b']',
            [b'%', class, rest @ ..] => (is_of(*class, byte), rest),
            [first, b'-', last, rest @ ..] => ((*first..=*last).contains(&byte), rest),
            [one, rest @ ..] => (*one == byte, rest),
        };
        if has {
            return true;
        }
        members = rest;
    }
}

fn is_of(class: u8, byte: u8) -> bool {
    let is_member = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 0x0b,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_member != class.is_ascii_uppercase()
}
