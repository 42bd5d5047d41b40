//! The commands on ranges of sorted sets. A command's name says how it measures its range.

use std::ops::Range;

use bytes::Bytes;

use super::arguments::{double, span};
use super::sorted::listing;
use super::values::{Scored, Values};
use crate::command::{Keyword, SYNTAX, integer};
use crate::resp::Reply;

#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Member,
}

/// One end of a range. The flag says whether it lies after the entries that equal it.
enum Cut<'a> {
    Start,
    End,
    Score(f64, bool),
    Member(&'a [u8], bool),
}

impl By {
    fn of(name: &str) -> Self {
        if name.contains("lex") {
            Self::Member
        } else if name.ends_with("score") || name == "zcount" {
            Self::Score
        } else {
            Self::Rank
        }
    }
}

impl<'a> Cut<'a> {
    fn parse(word: &'a [u8], by: By, is_max: bool) -> Result<Self, Reply> {
        let score = |text: &[u8]| {
            let score = double(text.trim_ascii_start()).or(text.is_empty().then_some(0.0));
            score.ok_or(Reply::error("ERR min or max is not a float"))
        };
        Ok(match (by, word) {
            (By::Score, [b'(', text @ ..]) => Self::Score(score(text)?, !is_max),
            (By::Score, _) => Self::Score(score(word)?, is_max),
            (_, b"-") => Self::Start,
            (_, b"+") => Self::End,
            (_, [b'(', member @ ..]) => Self::Member(member, !is_max),
            (_, [b'[', member @ ..]) => Self::Member(member, is_max),
            _ => return Err(Reply::error("ERR min or max not valid string range item")),
        })
    }

    fn position(&self, all: &[Scored]) -> usize {
        all.partition_point(|(member, score)| match *self {
            Self::Start => false,
            Self::End => true,
            Self::Score(own, is_after) => *score < own || is_after && *score == own,
            Self::Member(own, is_after) => *member < own || is_after && *member == own,
        })
    }
}

/// Takes a key and two ends, and returns the sorted set with the positions between them.
fn locate(
    values: &Values<'_>,
    words: &[Bytes],
    by: By,
    is_reversed: bool,
) -> Result<(Vec<Scored>, Range<usize>), Reply> {
    let (min, max) = if is_reversed { (2, 1) } else { (1, 2) };
    if by == By::Rank {
        // The complement of an index counts from the other end.
        let index = |at: usize| integer(&words[at]).map(|it| if is_reversed { !it } else { it });
        let (start, stop, all) = (index(min)?, index(max)?, values.sorted(&words[0])?);
        let range = span(start, stop, all.len());
        return Ok((all, range));
    }
    let min = Cut::parse(&words[min], by, false)?;
    let max = Cut::parse(&words[max], by, true)?;
    let all = values.sorted(&words[0])?;
    let (start, end) = (min.position(&all), max.position(&all));
    Ok((all, start..end.max(start)))
}

pub(crate) fn count(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let (_, range) = locate(values, words, By::of(values.name), false)?;
    Ok(Reply::count(range.len()))
}

pub(crate) fn remove(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let (mut all, range) = locate(values, words, By::of(values.name), false)?;
    let count = all.drain(range).count();
    if count > 0 {
        values.store_sorted(&words[0], all)?;
    }
    Ok(Reply::count(count))
}

pub(crate) fn list(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    select(values, words).map(|(found, has_scores)| listing(found, has_scores))
}

pub(crate) fn store(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let (found, _) = select(values, &words[1..])?;
    let count = found.len();
    values.replace(&words[0], |it| it.store_sorted(&words[0], found))?;
    Ok(Reply::count(count))
}

/// Returns the entries that `ZRANGE` or a relative asks for, and whether it asks for scores.
fn select(values: &Values<'_>, words: &[Bytes]) -> Result<(Vec<Scored>, bool), Reply> {
    let (mut by, mut is_reversed) = (By::of(values.name), values.name.starts_with("zrev"));
    let stores = values.name == "zrangestore";
    let is_general = stores || values.name == "zrange";
    let (mut has_scores, mut offset, mut count) = (false, 0, -1);
    let mut options = words[3..].iter();
    while let Some(option) = options.next() {
        match Keyword::of(option).as_str() {
            "withscores" if !stores => has_scores = true,
            "limit" => {
                let limit = options.next().zip(options.next()).ok_or(SYNTAX)?;
                (offset, count) = (integer(limit.0)?, integer(limit.1)?);
            }
            "rev" if is_general && !is_reversed => is_reversed = true,
            "byscore" if is_general && by == By::Rank => by = By::Score,
            "bylex" if is_general && by == By::Rank => by = By::Member,
            _ => return Err(SYNTAX),
        }
    }
    match by {
        By::Rank if count != -1 => {
            return Err(Reply::error(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                 BYLEX",
            ));
        }
        By::Member if has_scores => {
            return Err(Reply::error(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        By::Rank => offset = 0,
        _ => {}
    }
    let (mut all, range) = locate(values, words, by, is_reversed)?;
    if is_reversed {
        all[range.clone()].reverse();
    }
    let [offset, count] = [offset, count].map(|it| usize::try_from(it).unwrap_or(usize::MAX));
    Ok((
        all.drain(range).skip(offset).take(count).collect(),
        has_scores,
    ))
}
