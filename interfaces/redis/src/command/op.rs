//! `Op`: a parsed command on one key.

use std::sync::Arc;

use bytes::Bytes;

use super::collections::Request;
use super::expiry::{self, Expire, Unit};
use super::hashes::HashOp;
use super::state::{Context, Expiry, State, type_name};
use super::strings::{self, Guard, Set};
use crate::resp::Reply;

#[derive(Clone, Debug)]
pub(crate) enum Op {
    Exists,
    Type,
    Delete,
    Ttl(Unit),
    Expire(Expire),
    Persist,
    Get,
    /// One key of `MGET`, for which another type is no error.
    GetIfString,
    Length,
    GetRange(i64, i64),
    GetDelete,
    GetExpire(Expiry),
    DeleteIfEqual(Bytes),
    Set(Set),
    Append(Bytes),
    SetRange(usize, Bytes),
    Increment(i64),
    IncrementFloat(Bytes),
    Hash(HashOp),
    Collection(Arc<Request>),
}

/// What a command needs from the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Read,
    /// Neither the new state nor the reply depends on the old state.
    Overwrite,
    /// Only the reply depends on the old state.
    Delete,
    Update,
}

impl Op {
    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::Exists
            | Self::Type
            | Self::Ttl(_)
            | Self::Get
            | Self::GetIfString
            | Self::Length
            | Self::GetRange(..) => Kind::Read,
            Self::Hash(op) if op.is_read() => Kind::Read,
            Self::Collection(request) if !request.writes => Kind::Read,
            Self::Set(set) if set.guard == Guard::None && set.ignores_old() => Kind::Overwrite,
            Self::Delete => Kind::Delete,
            _ => Kind::Update,
        }
    }

    /// Returns whether a large string has to be fetched.
    pub(crate) fn needs_bytes(&self) -> bool {
        match self {
            Self::Exists
            | Self::Type
            | Self::Delete
            | Self::Ttl(_)
            | Self::Expire(_)
            | Self::Persist
            | Self::Length
            | Self::Hash(_)
            | Self::Collection(_) => false,
            Self::Set(set) => set.needs_bytes(),
            _ => true,
        }
    }

    /// Applies the command. An error leaves the state as it was.
    pub(crate) fn apply(&self, state: &mut State, cx: &Context) -> Reply {
        self.try_apply(state, cx).unwrap_or_else(|error| error)
    }

    fn try_apply(&self, state: &mut State, cx: &Context) -> Result<Reply, Reply> {
        let entry = state.entry.as_ref();
        Ok(match self {
            Self::Exists => Reply::flag(entry.is_some()),
            Self::Type => Reply::status(entry.map_or("none", |it| type_name(&it.attributes))),
            Self::Delete => Reply::flag(state.delete()),
            Self::Ttl(unit) => Reply::Integer(expiry::ttl(state, *unit, cx)),
            Self::Expire(expire) => Reply::flag(expire.apply(state, cx)),
            Self::Persist => {
                let expires = entry.is_some_and(|it| it.expiry.time(cx).is_some());
                state.expire(Expiry::Never, cx);
                Reply::flag(expires)
            }
            Self::GetIfString if state.typed("string").is_err() => Reply::Null,
            Self::Get | Self::GetIfString => strings::get(state)?,
            Self::Length => Reply::count(state.typed("string")?.map_or(0, |it| it.len())),
            Self::GetRange(start, end) => strings::range(state, *start, *end)?,
            Self::GetDelete => strings::get(state).inspect(|_| _ = state.delete())?,
            Self::GetExpire(expiry) => {
                strings::get(state).inspect(|_| state.expire(*expiry, cx))?
            }
            Self::DeleteIfEqual(value) => {
                Reply::flag(state.string()? == Some(value) && state.delete())
            }
            Self::Set(set) => set.apply(state, cx)?,
            Self::Append(bytes) => {
                let end = entry.map_or(0, |it| it.len());
                strings::overlay(state, end, bytes, cx)?
            }
            Self::SetRange(_, bytes) if bytes.is_empty() => Self::Length.try_apply(state, cx)?,
            Self::SetRange(offset, bytes) => strings::overlay(state, *offset, bytes, cx)?,
            Self::Increment(by) => strings::increment(state, *by, cx)?,
            Self::IncrementFloat(by) => strings::increment_float(state, by)?,
            Self::Hash(op) => op.apply(state)?,
            Self::Collection(request) => request.apply(std::slice::from_mut(state), cx)?,
        })
    }
}
