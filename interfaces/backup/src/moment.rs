//! [`Moment`]: the time to which a restore goes back, as people write it.

use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use dunlin_protocol::forms::{is_word, unquote};
use dunlin_protocol::{Millis, Stamp, parse_duration};

/// The end of the year 9999.
const LAST_SECOND: u64 = 253_402_300_799;

/// Chooses a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Moment {
    /// The last run that had ended by this time.
    At(Millis),
    /// The last run that had ended this long ago.
    Ago(Duration),
    /// The run with this id.
    Run(Stamp),
}

/// The error for text that is no [`Moment`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "must be a time with its zone such as 2026-12-26T14:05Z or `2026-12-26 15:05:30+01:00`, an age such as 10m, or the id of a run, not `{0}`"
)]
pub struct ParseMomentError(String);

impl Moment {
    /// Returns a text that equal moments share.
    pub(crate) fn text(self) -> String {
        match self {
            Self::At(time) => format!("at {}", time.0),
            Self::Ago(age) => format!("ago {}", age.as_millis()),
            Self::Run(id) => format!("run {id}"),
        }
    }
}

impl FromStr for Moment {
    type Err = ParseMomentError;

    fn from_str(text: &str) -> Result<Self, ParseMomentError> {
        let text = unquote(text);
        if is_word(text, "now") {
            return Ok(Self::Ago(Duration::ZERO));
        }
        let age = || parse_duration(text.strip_suffix("ago").unwrap_or(text)).ok();
        (text.parse().ok().map(Self::Run))
            .or_else(|| time(text).map(Self::At))
            .or_else(|| age().map(Self::Ago))
            .ok_or_else(|| ParseMomentError(text.to_owned()))
    }
}

/// Parses a time. It needs a zone, because a guess could bring back the mistake that is undone.
fn time(text: &str) -> Option<Millis> {
    let text = text.to_ascii_uppercase();
    let (date, rest) = text.split_once(['T', ' '])?;
    let (clock, zone) = rest.split_at(rest.find(['Z', 'U', '+', '-'])?);
    let clock = clock.trim();
    let seconds = if clock.len() == 5 { ":00" } else { "" };
    let local = humantime::parse_rfc3339(&format!("{date}T{clock}{seconds}Z")).ok()?;
    let local = local.duration_since(UNIX_EPOCH).ok()?;
    let since_1970 = match zone.split_at_checked(1)? {
        ("Z", "") | ("U", "TC") => local,
        ("+", offset) => local.checked_sub(offset_of(offset)?)?,
        ("-", offset) => local + offset_of(offset)?,
        _ => return None,
    };
    Some(Millis::NONE + since_1970)
}

/// Parses `01`, `0130` or `01:30`.
fn offset_of(text: &str) -> Option<Duration> {
    let (hours, minutes) = match text.split_at_checked(2)? {
        (hours, "") => (hours, "00"),
        (hours, minutes) => (hours, minutes.strip_prefix(':').unwrap_or(minutes)),
    };
    let number = |digits: &str, end: u64| {
        let is_two = digits.len() == 2 && digits.bytes().all(|it| it.is_ascii_digit());
        digits.parse::<u64>().ok().filter(|it| is_two && *it < end)
    };
    Some(Duration::from_secs(
        number(hours, 24)? * 3_600 + number(minutes, 60)? * 60,
    ))
}

/// Formats a time in UTC. It is rounded up to the second, so the end of a run, as shown, chooses
/// that run.
pub fn utc(time: Millis) -> String {
    let seconds = Duration::from_secs(time.0.div_ceil(1_000).min(LAST_SECOND));
    humantime::format_rfc3339_seconds(UNIX_EPOCH + seconds).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_ages_and_ids_are_told_apart() {
        let noon = Millis(1_798_286_400_000);
        assert_eq!(utc(Millis(noon.0 - 999)), "2026-12-26T12:00:00Z");
        for text in [
            "2026-12-26T12:00:00Z",
            "2026-12-26t12:00z",
            "2026-12-26 12:00 UTC",
            "2026-12-26 13:30:00+01:30",
            "2026-12-26 13:00:00.000 +0100",
            "'2026-12-26T07:00-05'",
        ] {
            assert_eq!(text.parse(), Ok(Moment::At(noon)), "{text}");
        }
        for (text, seconds) in [("10m", 600), ("1 hour ago", 3_600), ("now", 0)] {
            assert_eq!(text.parse(), Ok(Moment::Ago(Duration::from_secs(seconds))));
        }
        let id = Stamp::new(noon, 1, 2);
        assert_eq!(id.to_string().parse(), Ok(Moment::Run(id)));
        for text in [
            "",
            "12:00",
            "2026-12-26",
            "2026-12-26 12:00",
            "2026-02-30 12:00Z",
            "2026-12-26 12:00+1",
            "2026-12-26 12:00+25:00",
        ] {
            assert!(text.parse::<Moment>().is_err(), "{text}");
        }
    }
}
