//! The commands on lists. `FRONT` selects the left end.

use bytes::Bytes;

use super::arguments::{is_first, limit, multiple_pop, pop_count, span, symmetric, take};
use super::bulks;
use super::values::Values;
use crate::command::{Keyword, SYNTAX, integer, wrong_arity};
use crate::resp::Reply;

const ENDS: [&str; 2] = ["left", "right"];

pub(crate) fn len(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::count(values.list(&words[0])?.len()))
}

pub(crate) fn push<const FRONT: bool>(
    values: &mut Values<'_>,
    words: &[Bytes],
) -> Result<Reply, Reply> {
    let mut list = values.list(&words[0])?;
    if FRONT {
        list.splice(..0, words[1..].iter().rev().cloned());
    } else {
        list.extend_from_slice(&words[1..]);
    }
    values.store_list(&words[0], &list)?;
    Ok(Reply::count(list.len()))
}

pub(crate) fn extend<const FRONT: bool>(
    values: &mut Values<'_>,
    words: &[Bytes],
) -> Result<Reply, Reply> {
    if values.list(&words[0])?.is_empty() {
        return Ok(Reply::Integer(0));
    }
    push::<FRONT>(values, words)
}

pub(crate) fn pop<const FRONT: bool>(
    values: &mut Values<'_>,
    words: &[Bytes],
) -> Result<Reply, Reply> {
    if words.len() > 2 {
        return Err(wrong_arity(values.name));
    }
    let count = pop_count(&words[1..])?;
    let popped = pop_from(values, &words[0], FRONT, count.unwrap_or(1))?;
    Ok(match count {
        Some(_) => popped.map_or(Reply::NullArray, Reply::Array),
        None => popped.and_then(|mut it| it.pop()).unwrap_or(Reply::Null),
    })
}

pub(crate) fn pop_any(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let (keys, is_front, count) = multiple_pop(values.name, words, ENDS)?;
    for key in keys {
        if let Some(popped) = pop_from(values, key, is_front, count)? {
            let key = Reply::Bulk(key.clone());
            return Ok(Reply::Array(vec![key, Reply::Array(popped)]));
        }
    }
    Ok(Reply::NullArray)
}

/// Returns `None` if there is no list.
fn pop_from(
    values: &mut Values<'_>,
    key: &Bytes,
    is_front: bool,
    count: usize,
) -> Result<Option<Vec<Reply>>, Reply> {
    let mut list = values.list(key)?;
    if list.is_empty() {
        return Ok(None);
    }
    let popped = take(&mut list, is_front, count);
    if count > 0 {
        values.store_list(key, &list)?;
    }
    Ok(Some(bulks(popped)))
}

/// `LMOVE` and `RPOPLPUSH`.
pub(crate) fn transfer(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let (from_front, to_front) = match &words[2..] {
        [from, to] => (is_first(from, ENDS)?, is_first(to, ENDS)?),
        _ => (false, true),
    };
    let (from, to) = (&words[0], &words[1]);
    let mut source = values.list(from)?;
    let Some(element) = take(&mut source, from_front, 1).pop() else {
        return Ok(Reply::Null);
    };
    let mut target = if from == to {
        std::mem::take(&mut source)
    } else {
        values.list(to)?
    };
    target.insert(if to_front { 0 } else { target.len() }, element.clone());
    values.store_list(to, &target)?;
    if from != to {
        values.store_list(from, &source)?;
    }
    Ok(Reply::Bulk(element))
}

fn index(word: &[u8], len: usize) -> Result<Option<usize>, Reply> {
    integer(word).map(|it| span(it, it, len).next())
}

pub(crate) fn get(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let list = values.list(&words[0])?;
    if list.is_empty() {
        return Ok(Reply::Null);
    }
    Ok(index(&words[1], list.len())?.map_or(Reply::Null, |at| Reply::Bulk(list[at].clone())))
}

pub(crate) fn set(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let mut list = values.list(&words[0])?;
    if list.is_empty() {
        return Err(Reply::error("ERR no such key"));
    }
    let at = index(&words[1], list.len())?.ok_or(Reply::error("ERR index out of range"))?;
    list[at] = words[2].clone();
    values.store_list(&words[0], &list)?;
    Ok(Reply::OK)
}

pub(crate) fn insert(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let is_after = is_first(&words[1], ["after", "before"])?;
    let mut list = values.list(&words[0])?;
    let Some(pivot) = list.iter().position(|it| *it == words[2]) else {
        return Ok(Reply::Integer(if list.is_empty() { 0 } else { -1 }));
    };
    list.insert(pivot + usize::from(is_after), words[3].clone());
    values.store_list(&words[0], &list)?;
    Ok(Reply::count(list.len()))
}

/// Returns the elements between two indexes, and whether those are all.
fn slice(values: &Values<'_>, words: &[Bytes]) -> Result<(Vec<Bytes>, bool), Reply> {
    let (start, stop) = (integer(&words[1])?, integer(&words[2])?);
    let mut list = values.list(&words[0])?;
    let found = list.drain(span(start, stop, list.len())).collect();
    Ok((found, list.is_empty()))
}

pub(crate) fn range(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::Array(bulks(slice(values, words)?.0)))
}

pub(crate) fn trim(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    if let (kept, false) = slice(values, words)? {
        values.store_list(&words[0], &kept)?;
    }
    Ok(Reply::OK)
}

pub(crate) fn remove(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let count = symmetric(&words[1])?;
    let mut list = values.list(&words[0])?;
    let found = list.iter().filter(|it| **it == words[2]).count();
    let removed = match count {
        0 => span(0, -1, found),
        1.. => span(0, count - 1, found),
        _ => span(count, -1, found),
    };
    if !removed.is_empty() {
        let mut stays = (0..found).map(|it| !removed.contains(&it));
        list.retain(|it| *it != words[2] || stays.next() == Some(true));
        values.store_list(&words[0], &list)?;
    }
    Ok(Reply::count(removed.len()))
}

pub(crate) fn position(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let (mut rank, mut count, mut compared) = (1, None, usize::MAX);
    for option in words[2..].chunks(2) {
        match (Keyword::of(&option[0]).as_str(), option) {
            ("rank", [_, word]) => rank = symmetric(word)?,
            ("count", [_, word]) => count = Some(limit(word, "ERR COUNT can't be negative")?),
            ("maxlen", [_, word]) => compared = limit(word, "ERR MAXLEN can't be negative")?,
            _ => return Err(SYNTAX),
        }
        if rank == 0 {
            return Err(Reply::error(
                "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second \
                 ... or use negative to start from the end of the list",
            ));
        }
    }
    let list = values.list(&words[0])?;
    let mut found = (0..list.len().min(compared))
        .map(|it| if rank < 0 { list.len() - 1 - it } else { it })
        .filter(|at| list[*at] == words[1])
        .skip(rank.unsigned_abs() as usize - 1)
        .map(Reply::count);
    Ok(match count {
        Some(count) => Reply::Array(found.take(count).collect()),
        None => found.next().unwrap_or(Reply::Null),
    })
}
