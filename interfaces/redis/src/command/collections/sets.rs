//! The commands on sets.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::arguments::{pop_count, scan_page, symmetric};
use super::bulks;
use super::values::Values;
use crate::command::SYNTAX;
use crate::resp::Reply;

pub(crate) fn len(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::count(values.set(&words[0])?.len()))
}

pub(crate) fn members(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::Set(bulks(values.set(&words[0])?)))
}

pub(crate) fn contains(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    Ok(Reply::flag(values.set(&words[0])?.contains(&words[1])))
}

pub(crate) fn contains_each(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let set = values.set(&words[0])?;
    let flags = words[1..].iter().map(|it| Reply::flag(set.contains(it)));
    Ok(Reply::Array(flags.collect()))
}

pub(crate) fn add(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    edit(values, &words[0], &words[1..], |set, it| {
        set.insert(it.clone())
    })
}

pub(crate) fn remove(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    edit(values, &words[0], &words[1..], BTreeSet::remove)
}

/// Returns the number of members for which `change` has changed the set.
fn edit(
    values: &mut Values<'_>,
    key: &Bytes,
    members: &[Bytes],
    change: fn(&mut BTreeSet<Bytes>, &Bytes) -> bool,
) -> Result<Reply, Reply> {
    let mut set = values.set(key)?;
    let count = members.iter().filter(|it| change(&mut set, it)).count();
    if count > 0 {
        values.store_set(key, set)?;
    }
    Ok(Reply::count(count))
}

pub(crate) fn transfer(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let mut source = values.set(&words[0])?;
    if !source.is_empty() {
        values.set(&words[1])?;
    }
    let is_member = source.remove(&words[2]);
    if is_member && words[0] != words[1] {
        // It is written even if it has the member. A split move in the other direction then fails
        // to remove that.
        let mut destination = values.set(&words[1])?;
        destination.insert(words[2].clone());
        values.store_set(&words[1], destination)?;
        values.store_set(&words[0], source)?;
    }
    Ok(Reply::flag(is_member))
}

pub(crate) fn pop(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let count = pop_count(&words[1..])?;
    let all = Vec::from_iter(values.set(&words[0])?);
    let mut picked = values.pick(all, count.unwrap_or(1) as i64)?;
    edit(values, &words[0], &picked, BTreeSet::remove)?;
    Ok(match count {
        Some(_) => Reply::Set(bulks(picked)),
        None => picked.pop().map_or(Reply::Null, Reply::Bulk),
    })
}

pub(crate) fn random(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let pick = |count| values.pick(Vec::from_iter(values.set(&words[0])?), count);
    match &words[1..] {
        [] => Ok(pick(1)?.pop().map_or(Reply::Null, Reply::Bulk)),
        [count] => Ok(Reply::Array(bulks(pick(symmetric(count)?)?))),
        _ => Err(SYNTAX),
    }
}

pub(crate) fn scan(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let all = values.set(&words[0]);
    scan_page(values.name, words, all.map(Vec::from_iter), |it| (it, None))
}
