//! The commands on hashes. [`hash`] has their format and their edits.

use bytes::Bytes;
use dunlin_protocol::CommandError;
use dunlin_protocol::hash::{self, HashEdit};

use super::float::{self, Float};
use super::state::{HASH_TOO_LONG, State};
use super::table::Arguments;
use super::{OVERFLOW, Op, ScanOptions, wrong_arity};
use crate::resp::Reply;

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
    /// An edit, whose result is the reply.
    Edit(HashEdit),
    /// The edit of `HMSET`, which replies `OK`.
    Store(HashEdit),
    IncrementFloat(Bytes, Float),
}

impl HashOp {
    pub(super) fn parse_set(arguments: Arguments<'_>, counts: bool) -> Result<Op, Reply> {
        if !arguments.len().is_multiple_of(2) {
            return Err(wrong_arity(arguments.name));
        }
        let edit = HashEdit::Set(arguments.as_chunks().0.to_vec());
        Ok(Op::Hash(if counts {
            Self::Edit(edit)
        } else {
            Self::Store(edit)
        }))
    }

    pub(super) fn parse_scan(arguments: Arguments<'_>) -> Result<Op, Reply> {
        Ok(Op::Hash(Self::Scan(
            ScanOptions::parse(&arguments, arguments.name)?.into(),
        )))
    }

    pub(super) fn parse_incrby(arguments: Arguments<'_>) -> Result<Op, Reply> {
        let edit = HashEdit::Increment(arguments[0].clone(), super::integer(&arguments[1])?);
        Ok(Op::Hash(Self::Edit(edit)))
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
            Self::Edit(_) | Self::Store(_) | Self::IncrementFloat(..)
        )
    }

    /// Returns the reply to an edit with this result.
    pub(crate) fn reply(&self, result: i64) -> Reply {
        match self {
            Self::Store(_) => Reply::OK,
            _ => Reply::Integer(result),
        }
    }

    pub(super) fn apply(&self, state: &mut State) -> Result<Reply, Reply> {
        if let Self::Edit(edit) | Self::Store(edit) = self {
            return Ok(self.reply(change(state, edit)?));
        }
        let stored = state.typed("hash")?.map(|it| it.value.clone());
        let old = hash::decode(stored.as_deref()).map_err(refusal)?;
        let find = |field: &[u8]| hash::find(&old, field);
        let share = |bytes: &[u8]| {
            stored
                .as_ref()
                .map_or_else(Bytes::new, |it| it.slice_ref(bytes))
        };
        let bulk = |bytes: &[u8]| Reply::Bulk(share(bytes));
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
            Self::Scan(options) => {
                let all = old.iter().map(|it| (share(it[0]), Some(share(it[1]))));
                options.only_page(all.collect())?
            }
            Self::IncrementFloat(field, by) => {
                let number = Float::parse(find(field).unwrap_or(b"0"));
                let sum = number
                    .ok_or(Reply::error("ERR hash value is not a float"))?
                    .plus(*by)?;
                change(state, &HashEdit::Set(vec![[field.clone(), sum.clone()]]))?;
                Reply::Bulk(sum)
            }
            Self::Edit(_) | Self::Store(_) => unreachable!("edits were applied"),
        })
    }
}

/// Applies an edit, and returns its result.
fn change(state: &mut State, edit: &HashEdit) -> Result<i64, Reply> {
    let (value, result) = match edit.apply(state.typed("hash")?.map(|it| &*it.value)) {
        Err(CommandError::Unmet) => return Ok(0),
        applied => applied.map_err(refusal)?,
    };
    match value {
        Some(value) => hash::mark(&mut state.edit(value).attributes),
        None => _ = state.delete(),
    }
    Ok(result)
}

fn refusal(error: CommandError) -> Reply {
    match error {
        CommandError::NotANumber => Reply::error("ERR hash value is not an integer"),
        CommandError::Overflow => OVERFLOW,
        CommandError::TooLarge => HASH_TOO_LONG,
        _ => Reply::error(
            "ERR the hash was changed through another interface, and cannot be decoded",
        ),
    }
}
