//! The commands on hashes, and the format of a stored hash.
//!
//! A hash is one value: the byte [`FORMAT`], and then each field and its value in the order of the
//! fields. Both are prefixed with their length in LEB128.

use bytes::Bytes;
use dunlin_protocol::WHOLE_LEN;

use super::float::{self, Float};
use super::state::{HASH_TOO_LONG, State};
use super::table::Arguments;
use super::{OVERFLOW, Op, ScanOptions, wrong_arity};
use crate::resp::{Reply, integer};

/// No number begins with this byte, so the cluster's own increment fails on a hash.
const FORMAT: u8 = 1;
const DAMAGED: Reply =
    Reply::error("ERR the hash was changed through another interface, and cannot be decoded");

/// A field and its value.
type Pair<'a> = [&'a [u8]; 2];

#[derive(Clone, Debug)]
pub(crate) enum HashOp {
    Get(Bytes),
    GetMany(Vec<Bytes>),
    All,
    Fields,
    Values,
    Count,
    Exists(Bytes),
    Length(Bytes),
    Scan(Box<ScanOptions>),
    Set { pairs: Vec<Bytes>, counts: bool },
    SetIfAbsent(Bytes, Bytes),
    Delete(Vec<Bytes>),
    Increment(Bytes, i64),
    IncrementFloat(Bytes, Float),
}

impl HashOp {
    pub(super) fn parse_set(arguments: Arguments<'_>, counts: bool) -> Result<Op, Reply> {
        if !arguments.len().is_multiple_of(2) {
            return Err(wrong_arity(arguments.name));
        }
        Ok(Op::Hash(Self::Set {
            pairs: arguments.to_vec(),
            counts,
        }))
    }

    pub(super) fn parse_scan(arguments: Arguments<'_>) -> Result<Op, Reply> {
        Ok(Op::Hash(Self::Scan(
            ScanOptions::parse(&arguments, true)?.into(),
        )))
    }

    pub(super) fn parse_incrby(arguments: Arguments<'_>) -> Result<Op, Reply> {
        Ok(Op::Hash(Self::Increment(
            arguments[0].clone(),
            super::integer(&arguments[1])?,
        )))
    }

    pub(super) fn parse_incrbyfloat(arguments: Arguments<'_>) -> Result<Op, Reply> {
        match Float::parse(&arguments[1]).ok_or(float::INVALID)? {
            by if by.is_finite() => Ok(Op::Hash(Self::IncrementFloat(arguments[0].clone(), by))),
            _ => Err(Reply::error("ERR value is NaN or Infinity")),
        }
    }

    pub(super) fn is_read(&self) -> bool {
        !matches!(
            self,
            Self::Set { .. }
                | Self::SetIfAbsent(..)
                | Self::Delete(_)
                | Self::Increment(..)
                | Self::IncrementFloat(..)
        )
    }

    pub(super) fn apply(&self, state: &mut State) -> Result<Reply, Reply> {
        let stored = state
            .typed("hash")?
            .map_or(Bytes::from_static(&[FORMAT]), |it| it.value.clone());
        let old = decode(&stored).ok_or(DAMAGED)?;
        let place = |field: &[u8]| old.binary_search_by_key(&field, |it| it[0]).ok();
        let find = |field: &[u8]| place(field).map(|at| old[at][1]);
        let bulk = |bytes: &[u8]| Reply::Bulk(stored.slice_ref(bytes));
        let get = |field: &Bytes| find(field).map_or(Reply::Null, bulk);
        Ok(match self {
            Self::Get(field) => get(field),
            Self::GetMany(fields) => Reply::Array(fields.iter().map(get).collect()),
            Self::All => Reply::Map(old.as_flattened().iter().map(|it| bulk(it)).collect()),
            Self::Fields => Reply::Array(old.iter().map(|it| bulk(it[0])).collect()),
            Self::Values => Reply::Array(old.iter().map(|it| bulk(it[1])).collect()),
            Self::Count => Reply::count(old.len()),
            Self::Exists(field) => Reply::flag(find(field).is_some()),
            Self::Length(field) => Reply::count(find(field).map_or(0, <[u8]>::len)),
            // Redis also returns a small hash in one page.
            Self::Scan(options) => {
                options
                    .pattern
                    .check_cost(old.iter().map(|it| it[0].len()).sum())?;
                let found = old.iter().filter(|it| options.pattern.matches(it[0]));
                let found = found.flat_map(|it| &it[..=usize::from(options.has_values)]);
                Reply::Array(vec![
                    Reply::text(0),
                    Reply::Array(found.map(|it| bulk(it)).collect()),
                ])
            }
            Self::Set { pairs, counts } => {
                let new = pairs.chunks(2).map(|it| [&*it[0], &*it[1]]).collect();
                let added = insert(state, &old, new)?;
                if *counts { added } else { Reply::OK }
            }
            Self::SetIfAbsent(field, _) if find(field).is_some() => Reply::Integer(0),
            Self::SetIfAbsent(field, value) => insert(state, &old, vec![[field, value]])?,
            Self::Delete(fields) => {
                let mut kept = Vec::from_iter(old.iter().copied().map(Some));
                fields
                    .iter()
                    .filter_map(|it| place(it))
                    .for_each(|at| kept[at] = None);
                let kept = Vec::from_iter(kept.into_iter().flatten());
                if kept.is_empty() {
                    state.delete();
                } else if kept.len() < old.len() {
                    state.edit_hash(encode(&kept)?);
                }
                Reply::count(old.len() - kept.len())
            }
            Self::Increment(field, by) => {
                let number = find(field).map_or(Some(0), integer);
                let number = number.ok_or(Reply::error("ERR hash value is not an integer"))?;
                let sum = number.checked_add(*by).ok_or(OVERFLOW)?;
                insert(state, &old, vec![[field, sum.to_string().as_bytes()]])?;
                Reply::Integer(sum)
            }
            Self::IncrementFloat(field, by) => {
                let number = Float::parse(find(field).unwrap_or(b"0"));
                let sum = number
                    .ok_or(Reply::error("ERR hash value is not a float"))?
                    .plus(*by)?;
                insert(state, &old, vec![[field, &sum]])?;
                Reply::Bulk(sum)
            }
        })
    }
}

/// Stores the pairs, and returns how many fields are new.
fn insert<'a>(
    state: &mut State,
    old: &[Pair<'a>],
    mut pairs: Vec<Pair<'a>>,
) -> Result<Reply, Reply> {
    // The sort is stable, so the latest value of a field comes first, and stays.
    pairs.reverse();
    pairs.extend_from_slice(old);
    pairs.sort_by_key(|it| it[0]);
    pairs.dedup_by_key(|it| it[0]);
    state.edit_hash(encode(&pairs)?);
    Ok(Reply::count(pairs.len() - old.len()))
}

fn encode(pairs: &[Pair<'_>]) -> Result<Bytes, Reply> {
    let prefix_len = |part: &[u8]| part.len().max(1).ilog2() as usize / 7 + 1;
    let parts = pairs.as_flattened();
    let len = 1 + parts
        .iter()
        .map(|it| prefix_len(it) + it.len())
        .sum::<usize>();
    if len > WHOLE_LEN {
        return Err(HASH_TOO_LONG);
    }
    let mut bytes = Vec::with_capacity(len);
    bytes.push(FORMAT);
    for part in parts {
        let mut len = part.len();
        while len >= 0x80 {
            bytes.push(len as u8 | 0x80);
            len >>= 7;
        }
        bytes.push(len as u8);
        bytes.extend_from_slice(part);
    }
    Ok(bytes.into())
}

fn decode(bytes: &[u8]) -> Option<Vec<Pair<'_>>> {
    let mut rest = bytes
        .strip_prefix(&[FORMAT])
        .filter(|it| it.len() < WHOLE_LEN)?;
    let mut pairs = Vec::new();
    while !rest.is_empty() {
        pairs.push([take(&mut rest)?, take(&mut rest)?]);
    }
    pairs.is_sorted_by(|a, b| a[0] < b[0]).then_some(pairs)
}

fn take<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut len = 0;
    for shift in [0, 7, 14] {
        let byte = *rest.split_off_first()?;
        len |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return rest.split_off(..len);
        }
    }
    None
}
