//! The arguments that several commands on collections share, with Valkey's errors.

use std::ops::Range;

use bytes::Bytes;

use crate::command::{Keyword, SYNTAX, ScanOptions, float, integer};
use crate::resp::Reply;

pub(super) fn at_least(least: usize, word: &[u8], error: &'static str) -> Result<usize, Reply> {
    let number = integer(word).ok().and_then(|it| usize::try_from(it).ok());
    number.filter(|it| *it >= least).ok_or(Reply::error(error))
}

/// Parses the optional last argument of a pop.
pub(super) fn pop_count(words: &[Bytes]) -> Result<Option<usize>, Reply> {
    match words {
        [] => Ok(None),
        [word] => at_least(0, word, "ERR value is out of range, must be positive").map(Some),
        _ => Err(SYNTAX),
    }
}

/// Parses an integer that can be negated.
pub(super) fn symmetric(word: &[u8]) -> Result<i64, Reply> {
    match integer(word)? {
        i64::MIN => Err(Reply::err(format_args!(
            "value is out of range, value must between -{0} and {0}",
            i64::MAX
        ))),
        number => Ok(number),
    }
}

/// Parses a score. A number that would round to zero or infinity is an error.
pub(super) fn score(word: &[u8]) -> Result<f64, Reply> {
    let mut digits = word.iter().take_while(|it| !b"eE".contains(it));
    let has_digits = digits.any(|it| matches!(it, b'1'..=b'9'));
    let score = double(word).filter(|it| !has_digits || it.is_finite() && *it != 0.0);
    score.ok_or(float::INVALID)
}

pub(super) fn double(word: &[u8]) -> Option<f64> {
    let number = str::from_utf8(word).ok()?.parse().ok();
    number.filter(|it: &f64| !it.is_nan())
}

/// Returns whether a word is the first of two keywords.
pub(super) fn is_first(word: &[u8], keywords: [&str; 2]) -> Result<bool, Reply> {
    let word = Keyword::of(word);
    let at = keywords.iter().position(|it| *it == word.as_str());
    at.map(|it| it == 0).ok_or(SYNTAX)
}

/// Returns whether the last, optional argument is given.
pub(super) fn has_flag(words: &[Bytes], flag: &str) -> Result<bool, Reply> {
    match words {
        [] => Ok(false),
        [word] if Keyword::of(word).as_str() == flag => Ok(true),
        _ => Err(SYNTAX),
    }
}

/// Resolves two inclusive indexes, of which negative ones count from the end.
pub(super) fn span(start: i64, stop: i64, len: usize) -> Range<usize> {
    let len = len as i64;
    let place = |index| if index < 0 { index + len } else { index };
    let start = place(start).clamp(0, len);
    start as usize..place(stop).saturating_add(1).clamp(start, len) as usize
}

/// Removes up to `count` elements from one end, and returns the outermost first.
pub(super) fn take<T>(all: &mut Vec<T>, is_front: bool, count: usize) -> Vec<T> {
    let count = count.min(all.len());
    if is_front {
        all.drain(..count).collect()
    } else {
        all.drain(all.len() - count..).rev().collect()
    }
}

/// Splits `numkeys key...` from the words after it.
pub(super) fn counted_keys<'a>(
    name: &str,
    words: &'a [Bytes],
) -> Result<(&'a [Bytes], &'a [Bytes]), Reply> {
    if name.starts_with('z') && name != "zmpop" && integer(&words[0])? < 1 {
        return Err(Reply::err(format_args!(
            "at least 1 input key is needed for '{name}' command"
        )));
    }
    let count = at_least(1, &words[0], "ERR numkeys should be greater than 0")?;
    words[1..].split_at_checked(count).ok_or(match name {
        "sintercard" => Reply::error("ERR Number of keys can't be greater than number of args"),
        _ => SYNTAX,
    })
}

/// Parses `LMPOP` or `ZMPOP` into its keys, whether it takes from the front, and its count.
pub(super) fn multiple_pop<'a>(
    name: &str,
    words: &'a [Bytes],
    ends: [&str; 2],
) -> Result<(&'a [Bytes], bool, usize), Reply> {
    let (keys, rest) = counted_keys(name, words)?;
    let is_front = is_first(rest.first().ok_or(SYNTAX)?, ends)?;
    let mut count = None;
    for option in rest[1..].chunks(2) {
        let ("count", [_, word], None) = (Keyword::of(&option[0]).as_str(), option, count) else {
            return Err(SYNTAX);
        };
        count = Some(at_least(1, word, "ERR count should be greater than 0")?);
    }
    Ok((keys, is_front, count.unwrap_or(1)))
}

/// Answers `SSCAN` or `ZSCAN`, whose options count only if the key has members.
pub(super) fn scan_page<T>(
    name: &str,
    words: &[Bytes],
    all: Result<Vec<T>, Reply>,
    entry: fn(T) -> (Bytes, Option<Bytes>),
) -> Result<Reply, Reply> {
    let has_members = all.as_ref().is_ok_and(|it| !it.is_empty());
    let words = if has_members { words } else { &words[..2] };
    ScanOptions::parse(&words[1..], name)?.only_page(all?.into_iter().map(entry).collect())
}

/// Parses a limit in which zero means none.
pub(super) fn limit(word: &[u8], error: &'static str) -> Result<usize, Reply> {
    at_least(0, word, error).map(|it| if it == 0 { usize::MAX } else { it })
}
