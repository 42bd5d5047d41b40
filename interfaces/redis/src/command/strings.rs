//! The commands on strings and counters.

use bytes::Bytes;
use dunlin_protocol::number_in;

use super::expiry::Unit;
use super::float::{self, Float};
use super::state::{Change, Context, Entry, Expiry, State, TOO_LONG};
use super::table::Arguments;
use super::{Keyword, NOT_AN_INTEGER, OVERFLOW, Op, SYNTAX, integer};
use crate::resp::Reply;

/// `SET` and its relatives.
#[derive(Clone, Debug)]
pub(crate) struct Set {
    value: Bytes,
    pub(crate) guard: Guard,
    /// `None` keeps the expiry.
    expiry: Option<Expiry>,
    answer: Answer,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Guard {
    None,
    Absent,
    Present,
    Equal(Bytes),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Answer {
    OkOrNull,
    OneOrZero,
    OldValue,
}

impl Set {
    pub(crate) fn has_absolute_expiry(&self) -> bool {
        matches!(self.expiry, Some(Expiry::At(_)))
    }

    pub(super) fn new(value: &Bytes, guard: Guard, answer: Answer) -> Self {
        Self {
            value: value.clone(),
            guard,
            expiry: Some(Expiry::Default),
            answer,
        }
    }

    pub(super) fn parse(arguments: Arguments<'_>) -> Result<Op, Reply> {
        let mut set = Self::new(&arguments[0], Guard::None, Answer::OkOrNull);
        let (mut words, mut time) = (arguments[1..].iter(), None);
        while let Some(word) = words.next() {
            match (Keyword::of(word).as_str(), &set.guard) {
                ("nx", Guard::None | Guard::Absent) => set.guard = Guard::Absent,
                ("xx", Guard::None | Guard::Present) => set.guard = Guard::Present,
                ("ifeq", Guard::None) => {
                    set.guard = Guard::Equal(words.next().ok_or(SYNTAX)?.clone())
                }
                ("get", _) => set.answer = Answer::OldValue,
                ("keepttl", _) if time.is_none() => set.expiry = None,
                (option, _) if set.expiry.is_some() => take_time(option, words.next(), &mut time)?,
                _ => return Err(SYNTAX),
            }
        }
        if let Some((unit, word)) = time {
            set.expiry = Some(unit.parse(word, 1, arguments)?);
        }
        Ok(Op::Set(set))
    }

    pub(super) fn parse_expiring(arguments: Arguments<'_>, unit: Unit) -> Result<Op, Reply> {
        Ok(Op::Set(Self {
            expiry: Some(unit.parse(&arguments[0], 1, arguments)?),
            ..Self::new(&arguments[1], Guard::None, Answer::OkOrNull)
        }))
    }

    pub(super) fn needs_bytes(&self) -> bool {
        self.answer == Answer::OldValue || matches!(self.guard, Guard::Equal(_))
    }

    /// Returns whether it needs neither the old value nor its expiry.
    pub(crate) fn ignores_old(&self) -> bool {
        self.expiry.is_some() && !self.needs_bytes()
    }

    pub(super) fn apply(&self, state: &mut State, cx: &Context) -> Result<Reply, Reply> {
        let holds = match &self.guard {
            Guard::None => true,
            Guard::Absent => state.entry.is_none(),
            Guard::Present => state.entry.is_some(),
            Guard::Equal(value) => state.string()? == Some(value),
        };
        let reply = if self.answer == Answer::OldValue {
            get(state)?
        } else {
            self.reply(holds)
        };
        if holds {
            self.store(state, cx);
        }
        Ok(reply)
    }

    /// Stores the value, whatever the guard says.
    pub(crate) fn store(&self, state: &mut State, cx: &Context) {
        let kept = state.entry.as_ref().map_or(Expiry::Default, |it| it.expiry);
        (state.entry, state.change) = (Some(Entry::new(self.value.clone(), kept)), Change::Value);
        if let Some(expiry) = self.expiry {
            state.expire(expiry, cx);
        }
    }

    pub(crate) fn reply(&self, is_stored: bool) -> Reply {
        match self.answer {
            Answer::OneOrZero => Reply::flag(is_stored),
            _ if is_stored => Reply::OK,
            _ => Reply::Null,
        }
    }
}

/// Takes an option such as `EX 10`, which may be repeated only with the same unit.
fn take_time<'a>(
    option: &str,
    word: Option<&'a Bytes>,
    time: &mut Option<(Unit, &'a Bytes)>,
) -> Result<(), Reply> {
    let unit = Unit::of_option(option).filter(|unit| time.is_none_or(|it| it.0 == *unit));
    *time = Some(unit.zip(word).ok_or(SYNTAX)?);
    Ok(())
}

pub(super) fn parse_getex(arguments: Arguments<'_>) -> Result<Op, Reply> {
    let (mut words, mut time, mut persists) = (arguments.iter(), None, false);
    while let Some(word) = words.next() {
        match Keyword::of(word).as_str() {
            "persist" => persists = true,
            option => take_time(option, words.next(), &mut time)?,
        }
    }
    match (time, persists) {
        (None, false) => Ok(Op::Get),
        (None, true) => Ok(Op::GetExpire(Expiry::Never)),
        (Some((unit, word)), false) => unit.parse(word, 1, arguments).map(Op::GetExpire),
        (Some(_), true) => Err(SYNTAX),
    }
}

pub(super) fn parse_getrange(arguments: Arguments<'_>) -> Result<Op, Reply> {
    Ok(Op::GetRange(
        integer(&arguments[0])?,
        integer(&arguments[1])?,
    ))
}

pub(super) fn parse_setrange(arguments: Arguments<'_>) -> Result<Op, Reply> {
    let offset = usize::try_from(integer(&arguments[0])?);
    let offset = offset.map_err(|_| Reply::error("ERR offset is out of range"))?;
    Ok(Op::SetRange(offset, arguments[1].clone()))
}

pub(super) fn parse_decrby(arguments: Arguments<'_>) -> Result<Op, Reply> {
    let by = integer(&arguments[0])?.checked_neg();
    by.map(Op::Increment)
        .ok_or(Reply::error("ERR decrement would overflow"))
}

pub(super) fn get(state: &State) -> Result<Reply, Reply> {
    Ok(state.string()?.cloned().map_or(Reply::Null, Reply::Bulk))
}

pub(super) fn range(state: &State, start: i64, end: i64) -> Result<Reply, Reply> {
    let value = state.string()?.cloned().unwrap_or_default();
    let len = value.len() as i64;
    let place = |index: i64| {
        if index < 0 {
            (len + index).max(0)
        } else {
            index
        }
    };
    let (first, last) = (place(start), place(end).min(len - 1));
    if first > last || end < start && start < 0 {
        return Ok(Reply::Bulk(Bytes::new()));
    }
    Ok(Reply::Bulk(value.slice(first as usize..=last as usize)))
}

/// Writes bytes at an offset, and pads the string with zeros up to there.
pub(super) fn overlay(
    state: &mut State,
    offset: usize,
    bytes: &[u8],
    cx: &Context,
) -> Result<Reply, Reply> {
    let old = state.string()?.map_or(&[][..], |it| it);
    let end = offset.saturating_add(bytes.len());
    if end > cx.max_value_len {
        return Err(TOO_LONG);
    }
    let mut new = vec![0; end.max(old.len())];
    new[..old.len()].copy_from_slice(old);
    new[offset..end].copy_from_slice(bytes);
    Ok(Reply::count(state.edit(new.into()).len()))
}

/// By default, reads the number as the cluster's own increment does, which accepts more than Redis.
pub(super) fn increment(state: &mut State, by: i64, cx: &Context) -> Result<Reply, Reply> {
    let parse = if cx.has_strict_integers {
        crate::resp::integer
    } else {
        number_in
    };
    let old = state.string()?.map_or(Some(0), |it| parse(it));
    let sum = old.ok_or(NOT_AN_INTEGER)?.checked_add(by).ok_or(OVERFLOW)?;
    state.edit(sum.to_string().into());
    Ok(Reply::Integer(sum))
}

pub(super) fn increment_float(state: &mut State, by: &[u8]) -> Result<Reply, Reply> {
    let old = Float::parse(state.string()?.map_or(b"0", |it| it));
    let (old, by) = old.zip(Float::parse(by)).ok_or(float::INVALID)?;
    Ok(Reply::Bulk(state.edit(old.plus(by)?).value.clone()))
}
