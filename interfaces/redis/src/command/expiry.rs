//! The commands that read and change when a key expires.

use bytes::Bytes;

use super::state::{Context, Expiry, State};
use super::table::Arguments;
use super::{Keyword, Op, integer};
use crate::resp::{Reply, quoted};

/// How a command gives a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Unit {
    Seconds,
    Millis,
    UnixSeconds,
    UnixMillis,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Expire {
    pub(crate) expiry: Expiry,
    /// `NX`, `XX`, `GT` and `LT`.
    pub(crate) conditions: [bool; 4],
}

impl Unit {
    pub(super) fn of_option(option: &str) -> Option<Self> {
        match option {
            "ex" => Some(Self::Seconds),
            "px" => Some(Self::Millis),
            "exat" => Some(Self::UnixSeconds),
            "pxat" => Some(Self::UnixMillis),
            _ => None,
        }
    }

    fn millis(self) -> i64 {
        if matches!(self, Self::Seconds | Self::UnixSeconds) {
            1_000
        } else {
            1
        }
    }

    fn is_relative(self) -> bool {
        matches!(self, Self::Seconds | Self::Millis)
    }

    /// Parses a time of at least `least`.
    pub(super) fn parse(
        self,
        word: &Bytes,
        least: i64,
        of: Arguments<'_>,
    ) -> Result<Expiry, Reply> {
        match integer(word)?
            .checked_mul(self.millis())
            .filter(|it| *it >= least)
        {
            Some(time) if !self.is_relative() => Ok(Expiry::At(time)),
            Some(ttl) if ttl.checked_add(of.now).is_some() => Ok(Expiry::After(ttl)),
            _ => Err(Reply::err(format_args!(
                "invalid expire time in '{}' command",
                of.name
            ))),
        }
    }
}

impl Expire {
    pub(super) fn parse(arguments: Arguments<'_>, unit: Unit) -> Result<Op, Reply> {
        let mut conditions = [false; 4];
        for word in &arguments[1..] {
            let option = Keyword::of(word);
            let known = ["nx", "xx", "gt", "lt"]
                .iter()
                .position(|it| *it == option.as_str());
            let unknown = || Reply::err(format_args!("Unsupported option {}", quoted(word)));
            conditions[known.ok_or_else(unknown)?] = true;
        }
        let clash = match conditions {
            [true, xx, gt, lt] if xx || gt || lt => "NX and XX, GT or LT",
            [_, _, true, true] => "GT and LT",
            _ => {
                let expiry = unit.parse(&arguments[0], i64::MIN, arguments)?;
                return Ok(Op::Expire(Self { expiry, conditions }));
            }
        };
        Err(Reply::err(format_args!(
            "{clash} options at the same time are not compatible"
        )))
    }

    pub(super) fn apply(self, state: &mut State, cx: &Context) -> bool {
        let Some(entry) = &state.entry else {
            return false;
        };
        let (old, new) = (entry.expiry.time(cx), self.expiry.time(cx));
        let facts = [
            old.is_none(),
            old.is_some(),
            old.is_some() && new > old,
            old.is_none() || new < old,
        ];
        let holds = self
            .conditions
            .into_iter()
            .zip(facts)
            .all(|(is_asked, is_so)| is_so || !is_asked);
        if holds {
            state.expire(self.expiry, cx);
        }
        holds
    }
}

pub(super) fn ttl(state: &State, unit: Unit, cx: &Context) -> i64 {
    let millis = match state.entry.as_ref().map(|it| it.expiry.time(cx)) {
        None => return -2,
        Some(None) => return -1,
        // The cluster found the value alive, whatever the time is here.
        Some(Some(time)) if unit.is_relative() => (time - cx.now).max(1),
        Some(Some(time)) => time,
    };
    millis.saturating_add(unit.millis() / 2) / unit.millis()
}
