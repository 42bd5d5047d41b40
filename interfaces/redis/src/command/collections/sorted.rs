//! The commands on the members of sorted sets. `FRONT` starts at the lowest score.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::arguments::{self, has_flag, multiple_pop, pop_count, scan_page, symmetric, take};
use super::bulks;
use super::values::{Scored, Values};
use crate::command::{Keyword, SYNTAX, wrong_arity};
use crate::resp::{Reply, shortest};

fn pair((member, score): Scored) -> [Reply; 2] {
    [Reply::Bulk(member), Reply::double(score)]
}

pub(super) fn listing(all: Vec<Scored>, has_scores: bool) -> Reply {
    if has_scores {
        Reply::Pairs(all.into_iter().flat_map(pair).collect())
    } else {
        Reply::Array(bulks(all.into_iter().map(|it| it.0)))
    }
}

pub(crate) fn len(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::count(values.sorted(&words[0])?.len()))
}

/// `ZADD` and `ZINCRBY`.
pub(crate) fn add(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let (mut nx, mut xx, mut gt, mut lt, mut counts_changes) = Default::default();
    let (mut increments, mut rest) = (values.name == "zincrby", &words[1..]);
    while let [word, later @ ..] = rest {
        match Keyword::of(word).as_str() {
            "nx" => nx = true,
            "xx" => xx = true,
            "gt" => gt = true,
            "lt" => lt = true,
            "ch" => counts_changes = true,
            "incr" => increments = true,
            _ => break,
        }
        rest = later;
    }
    let (pairs @ [_, ..], []) = rest.as_chunks::<2>() else {
        return Err(SYNTAX);
    };
    if nx && xx {
        return Err(Reply::error(
            "ERR XX and NX options at the same time are not compatible",
        ));
    } else if nx && (gt || lt) || gt && lt {
        return Err(Reply::error(
            "ERR GT, LT, and/or NX options at the same time are not compatible",
        ));
    } else if increments && pairs.len() > 1 {
        return Err(Reply::error(
            "ERR INCR option supports a single increment-element pair",
        ));
    }
    let scores = pairs.iter().map(|it| arguments::score(&it[0]));
    let scores = scores.collect::<Result<Vec<_>, _>>()?;
    let mut all = BTreeMap::from_iter(values.sorted(&words[0])?);
    let (before, mut changed, mut latest) = (all.len(), 0, None);
    for ([_, member], score) in pairs.iter().zip(scores) {
        let old = all.get(member).copied();
        let score = old.filter(|_| increments).map_or(score, |it| it + score);
        if old.map_or(xx, |old| nx || gt && score <= old || lt && score >= old) {
            continue;
        } else if score.is_nan() {
            return Err(Reply::error("ERR resulting score is not a number (NaN)"));
        }
        latest = Some(score);
        changed += usize::from(all.insert(member.clone(), score) != latest);
    }
    let added = all.len() - before;
    if changed > 0 {
        values.store_sorted(&words[0], all)?;
    }
    Ok(if increments {
        latest.map_or(Reply::Null, Reply::double)
    } else {
        Reply::count(if counts_changes { changed } else { added })
    })
}

pub(crate) fn remove(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let (mut all, members) = (values.sorted(&words[0])?, BTreeSet::from_iter(&words[1..]));
    let count = all.extract_if(.., |it| members.contains(&it.0)).count();
    if count > 0 {
        values.store_sorted(&words[0], all)?;
    }
    Ok(Reply::count(count))
}

pub(crate) fn score(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let all = values.sorted(&words[0])?;
    let found = all.iter().find(|it| it.0 == words[1]);
    Ok(found.map_or(Reply::Null, |it| Reply::double(it.1)))
}

pub(crate) fn scores(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let all = BTreeMap::from_iter(values.sorted(&words[0])?);
    let score = |member: &Bytes| all.get(member).map_or(Reply::Null, |it| Reply::double(*it));
    Ok(Reply::Array(words[1..].iter().map(score).collect()))
}

pub(crate) fn rank<const FRONT: bool>(
    values: &mut Values<'_>,
    words: &[Bytes],
) -> Result<Reply, Reply> {
    if words.len() > 3 {
        return Err(wrong_arity(values.name));
    }
    let has_score = has_flag(&words[2..], "withscore")?;
    let all = values.sorted(&words[0])?;
    let rank = |at| Reply::count(if FRONT { at } else { all.len() - 1 - at });
    Ok(match all.iter().position(|it| it.0 == words[1]) {
        Some(at) if has_score => Reply::Array(vec![rank(at), Reply::double(all[at].1)]),
        Some(at) => rank(at),
        None if has_score => Reply::NullArray,
        None => Reply::Null,
    })
}

pub(crate) fn pop<const FRONT: bool>(
    values: &mut Values<'_>,
    words: &[Bytes],
) -> Result<Reply, Reply> {
    let count = pop_count(&words[1..])?;
    let popped = pop_from(values, &words[0], FRONT, count.unwrap_or(1))?;
    Ok(match count {
        Some(_) => Reply::Pairs(popped),
        None => Reply::Array(popped),
    })
}

pub(crate) fn pop_any(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let (keys, is_front, count) = multiple_pop(values.name, words, ["min", "max"])?;
    for key in keys {
        let popped = pop_from(values, key, is_front, count)?;
        if !popped.is_empty() {
            let key = Reply::Bulk(key.clone());
            return Ok(Reply::Array(vec![key, Reply::nested(&popped)]));
        }
    }
    Ok(Reply::NullArray)
}

/// Returns members and scores in turn.
fn pop_from(
    values: &mut Values<'_>,
    key: &Bytes,
    is_front: bool,
    count: usize,
) -> Result<Vec<Reply>, Reply> {
    let mut all = values.sorted(key)?;
    let popped = take(&mut all, is_front, count);
    if !popped.is_empty() {
        values.store_sorted(key, all)?;
    }
    Ok(popped.into_iter().flat_map(pair).collect())
}

pub(crate) fn random(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let pick = |count| values.pick(values.sorted(&words[0])?, count);
    let [_, count, rest @ ..] = words else {
        return Ok(pick(1)?.pop().map_or(Reply::Null, |it| Reply::Bulk(it.0)));
    };
    let (count, has_scores) = (symmetric(count)?, has_flag(rest, "withscores")?);
    Ok(listing(pick(count)?, has_scores))
}

pub(crate) fn scan(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let entry = |(member, score)| (member, Some(shortest(score).into()));
    scan_page(values.name, words, values.sorted(&words[0]), entry)
}
