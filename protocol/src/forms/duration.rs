//! Durations such as `90s`, `1h30m`, `1.5h` and `1 day`.

use std::time::Duration;

use super::{FormError, is_word, unquote};

/// Longer times would overflow the 48 bits of a stamp's time.
const LONGEST: Duration = Duration::from_millis((1 << 47) - 1);
const TOO_LONG: &str = "the maximum is 4,000 years";

/// The error for text that is no duration.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(transparent)]
pub struct ParseDurationError(FormError);

/// Parses a time to live: a time above zero, or `never`, for which zero stands.
pub fn parse_ttl(text: &str) -> Result<Duration, ParseDurationError> {
    if is_word(text, "never") {
        Ok(Duration::ZERO)
    } else {
        parse_duration(text)
    }
}

/// Like [`parse_duration`], but takes `0`, too.
pub fn parse_duration_or_zero(text: &str) -> Result<Duration, ParseDurationError> {
    if unquote(text) == "0" || sum(text) == Ok(Duration::ZERO) {
        Ok(Duration::ZERO)
    } else {
        parse_duration(text)
    }
}

/// Parses a time of at least a millisecond, and rounds it up to whole milliseconds.
pub fn parse_duration(text: &str) -> Result<Duration, ParseDurationError> {
    let checked = sum(text).and_then(|time| match time.as_millis() {
        0 if time.is_zero() => Err(None),
        0 => Err(Some("the least is 1ms")),
        _ => Ok(Duration::from_millis(
            time.as_nanos().div_ceil(1_000_000) as u64
        )),
    });
    checked.map_err(|cause| {
        let error = FormError::new("a time above 0 such as 500ms, 10s, 1h30m or 7d", text);
        ParseDurationError(cause.into_iter().fold(error, FormError::because))
    })
}

/// Formats a time such as `1h 30m`, rounded up to whole seconds.
pub fn format_duration(time: Duration) -> String {
    let seconds = time
        .as_secs()
        .saturating_add((time.subsec_nanos() > 0).into());
    humantime::format_duration(Duration::from_secs(seconds)).to_string()
}

/// Adds up the terms of a duration, which may be zero. The error has the cause, if one is known.
///
/// humantime gets one term at a time. Given all of them, it reads `1 5s` as 15 s, and panics on
/// some sums that overflow.
pub(super) fn sum(text: &str) -> Result<Duration, Option<&'static str>> {
    let mut rest = unquote(text);
    let (mut sum, mut has_hours) = (Duration::ZERO, false);
    loop {
        let (number, after) = split(rest, |c| c.is_ascii_digit() || c == '.');
        let (unit, after) = split(after.trim_start(), char::is_alphabetic);
        if number.is_empty() {
            return Err(None);
        }
        if unit == "M" && !has_hours {
            return Err(Some("`M` may mean minutes or months, so write `m` or days"));
        }
        let unit = unit.to_lowercase();
        has_hours |= unit.starts_with('h');
        let term = match unit.as_str() {
            "" if after.starts_with(',') => {
                return Err(Some("a comma is ambiguous, so write 1.5h or 1500ms"));
            }
            "" => return Err(Some("a number needs its unit")),
            "mo" | "month" | "months" | "y" | "yr" | "yrs" | "year" | "years" => {
                return Err(Some(
                    "months and years differ in length, so write days such as 30d or 365d",
                ));
            }
            "millisecond" | "milliseconds" => term(number, "ms")?,
            unit => term(number, unit)?,
        };
        sum = sum.saturating_add(term);
        if sum > LONGEST {
            return Err(Some(TOO_LONG));
        }
        if after.is_empty() {
            return Ok(sum);
        }
        rest = after.strip_prefix(',').unwrap_or(after).trim_start();
    }
}

fn term(number: &str, unit: &str) -> Result<Duration, Option<&'static str>> {
    // humantime counts them in nanoseconds, which overflow long before `LONGEST`.
    if let ("ms", Ok(millis)) = (unit, number.parse()) {
        return Ok(Duration::from_millis(millis));
    }
    humantime::parse_duration(&format!("0{number}{unit}")).map_err(|error| match error {
        humantime::DurationError::NumberOverflow if number.contains('.') => {
            Some("it has too many digits")
        }
        humantime::DurationError::NumberOverflow => Some(TOO_LONG),
        humantime::DurationError::UnknownUnit { .. } => Some("the units are ms, s, m, h, d and w"),
        _ => None,
    })
}

/// Splits a text after the first characters that `is_part` accepts.
pub(super) fn split(text: &str, is_part: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !is_part(c)).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn durations_are_read_as_people_write_them() {
        for (texts, millis) in [
            (
                &["500ms", "0.5s", ".5s", "500 MS", "500 milliseconds"][..],
                500,
            ),
            (
                &[
                    "90m",
                    "1h30m",
                    "1.5h",
                    "1h 30min",
                    "1H30M",
                    "1 hour, 30 minutes",
                ],
                5_400_000,
            ),
            (
                &["1d", "1 day", "1 Day", " 24h\r\n", "\"1d\"", "1\u{a0}d"],
                86_400_000,
            ),
            (&["1w", "7 days"], 604_800_000),
            (&["1.5d"], 129_600_000),
            (&["1.2ms"], 2),
            (&["140737488355327ms"], (1 << 47) - 1),
        ] {
            for text in texts {
                assert_eq!(
                    parse_duration(text),
                    Ok(Duration::from_millis(millis)),
                    "{text}"
                );
            }
        }
        assert_eq!(parse_ttl("Never\n"), Ok(Duration::ZERO));
    }

    #[test]
    fn unclear_durations_are_refused_with_the_cause() {
        for (text, cause) in [
            ("10", "needs its unit"),
            ("1h30", "needs its unit"),
            ("1 5s", "needs its unit"),
            ("1,5h", "comma"),
            ("5M", "minutes or months"),
            ("1 month", "30d"),
            ("1y", "365d"),
            ("5 parsecs", "the units are"),
            // Cut to milliseconds, it would be `never`.
            ("500us", "the least"),
            ("0s", "above 0"),
            ("-1s", "above 0"),
            ("", "above 0"),
            ("140737488355328ms", "the maximum"),
            ("18446744073709551615s 1000ms", "the maximum"),
        ] {
            let error = parse_ttl(text).expect_err(text).to_string();
            assert!(error.contains(cause), "{error}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_refused_or_in_range(text in "([0-9]{0,21}[., ]?[0-9]{0,10}[a-zµM]{0,2}){1,3}") {
            if let Ok(time) = parse_duration(&text) {
                prop_assert!((Duration::from_millis(1)..=LONGEST).contains(&time));
            }
        }
    }
}
