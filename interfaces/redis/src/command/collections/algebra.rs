//! Unions, intersections and differences of sets and of sorted sets.
//!
//! A command's name has the operation, and ends in `store` or `card` unless it returns the members.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::arguments::{counted_keys, limit, score};
use super::bulks;
use super::sorted::listing;
use super::values::{Scored, Values, by_score};
use crate::command::{Keyword, SYNTAX};
use crate::resp::Reply;

struct Options {
    weights: Vec<f64>,
    aggregate: fn(f64, f64) -> f64,
    has_scores: bool,
    limit: usize,
}

fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

impl Options {
    fn parse(name: &str, key_count: usize, words: &[Bytes]) -> Result<Self, Reply> {
        let sum = |a, b| or_zero(a + b);
        let mut options = Self {
            weights: vec![1.0; key_count],
            aggregate: sum,
            has_scores: false,
            limit: usize::MAX,
        };
        let counts = name.ends_with("card");
        let (merges, mut words) = (!counts && !name.contains("diff"), words.iter());
        while let Some(word) = words.next() {
            match Keyword::of(word).as_str() {
                "weights" if merges && words.len() >= key_count => {
                    for (weight, word) in options.weights.iter_mut().zip(&mut words) {
                        *weight =
                            score(word).or(Err(Reply::error("ERR weight value is not a float")))?;
                    }
                }
                "aggregate" if merges => {
                    options.aggregate = match Keyword::of(words.next().ok_or(SYNTAX)?).as_str() {
                        "sum" => sum,
                        "min" => |a, b| if b < a { b } else { a },
                        "max" => |a, b| if b > a { b } else { a },
                        _ => return Err(SYNTAX),
                    }
                }
                "withscores" if !counts && !name.ends_with("store") => options.has_scores = true,
                "limit" if counts => {
                    options.limit =
                        limit(words.next().ok_or(SYNTAX)?, "ERR LIMIT can't be negative")?;
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(options)
    }
}

/// Returns the entries of a source. The members of a set have the score 1.
fn source(values: &Values<'_>, key: &Bytes) -> Result<Vec<Scored>, Reply> {
    match values.set(key) {
        Err(_) if values.name.starts_with('z') => values.sorted(key),
        set => Ok(set?.into_iter().map(|it| (it, 1.0)).collect()),
    }
}

/// Checks the types of the sources, and returns their sizes.
fn sizes(values: &Values<'_>, keys: &[Bytes]) -> Result<Vec<usize>, Reply> {
    keys.iter()
        .map(|it| Ok(source(values, it)?.len()))
        .collect()
}

/// Decodes one source at a time, which saves memory.
fn combine(
    values: &Values<'_>,
    keys: &[Bytes],
    order: impl IntoIterator<Item = usize>,
    options: &Options,
) -> Result<BTreeMap<Bytes, f64>, Reply> {
    let mut result = BTreeMap::new();
    for (turn, at) in order.into_iter().enumerate() {
        let entries = source(values, &keys[at])?.into_iter();
        let entries = entries.map(|(member, score)| (member, score * options.weights[at]));
        if turn == 0 || values.name.contains("union") {
            for (member, score) in entries.map(|it| (it.0, or_zero(it.1))) {
                let merge = |old: &mut f64| *old = (options.aggregate)(*old, score);
                result.entry(member).and_modify(merge).or_insert(score);
            }
        } else if values.name.contains("inter") {
            let merge = |(member, score): Scored| {
                let old = *result.get(&member)?;
                Some((member, (options.aggregate)(old, score)))
            };
            result = entries.filter_map(merge).collect();
        } else {
            entries.for_each(|it| _ = result.remove(&it.0));
        }
    }
    Ok(result)
}

pub(crate) fn of_sets(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let (name, stores) = (values.name, values.name.ends_with("store"));
    let (keys, rest) = match name {
        "sintercard" => counted_keys(name, words)?,
        _ => (&words[stores.into()..], &[][..]),
    };
    let options = Options::parse(name, keys.len(), rest)?;
    values.check_total(keys)?;
    let members = combine(values, keys, 0..keys.len(), &options)?.into_keys();
    let count = members.len().min(options.limit);
    if stores {
        values.replace(&words[0], |it| it.store_set(&words[0], members))?;
    } else if name != "sintercard" {
        return Ok(Reply::Set(bulks(members)));
    }
    Ok(Reply::count(count))
}

pub(crate) fn of_sorted(values: &mut Values<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let (name, stores) = (values.name, values.name.ends_with("store"));
    let (keys, rest) = counted_keys(name, &words[stores.into()..])?;
    values.check_total(keys)?;
    let (sizes, mut order) = (sizes(values, keys)?, Vec::from_iter(0..keys.len()));
    let options = Options::parse(name, keys.len(), rest)?;
    if !name.contains("diff") {
        // The order decides how sums are rounded, and Valkey begins with the smallest source.
        order.sort_by_key(|at| sizes[*at]);
    }
    let mut all = Vec::from_iter(combine(values, keys, order, &options)?);
    let count = all.len().min(options.limit);
    if stores {
        values.replace(&words[0], |it| it.store_sorted(&words[0], all))?;
    } else if name != "zintercard" {
        all.sort_by(by_score);
        return Ok(listing(all, options.has_scores));
    }
    Ok(Reply::count(count))
}
