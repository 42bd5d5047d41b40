//! The three formats of time in S3. All have whole seconds.

use std::time::{Duration, UNIX_EPOCH};

use dunlin_client::Millis;
use time::{Date, OffsetDateTime};

/// The last second of the year 9999.
const LAST_SECOND: u64 = 253_402_300_799;

pub(crate) fn seconds(time: Millis) -> u64 {
    (time.0 / 1_000).min(LAST_SECOND)
}

/// Formats a time for a header.
pub(crate) fn http(time: Millis) -> String {
    httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(seconds(time)))
}

/// Formats a time for XML.
pub(crate) fn iso(time: Millis) -> String {
    let time = OffsetDateTime::UNIX_EPOCH + Duration::from_secs(seconds(time));
    let (hour, minute, second) = time.to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}.000Z", time.date())
}

/// Formats a time for a signature, as in `20130524T000000Z`.
pub(crate) fn basic(time: Millis) -> String {
    iso(time).replace(['-', ':'], "").replace(".000", "")
}

pub(crate) fn parse_http(text: &str) -> Option<Millis> {
    // Python writes UTC like this.
    let time = httpdate::parse_http_date(&text.replace("-0000", "GMT")).ok()?;
    Some(Millis(
        time.duration_since(UNIX_EPOCH).ok()?.as_secs() * 1_000,
    ))
}

pub(crate) fn parse_basic(text: &str) -> Option<Millis> {
    let digits = text
        .strip_suffix('Z')
        .filter(|it| it.len() == 15 && it.get(8..9) == Some("T"))?;
    let pair = |at: usize| digits.get(at..at + 2)?.parse::<u8>().ok();
    let date = Date::from_calendar_date(
        digits.get(..4)?.parse().ok()?,
        pair(4)?.try_into().ok()?,
        pair(6)?,
    );
    let time = date.ok()?.with_hms(pair(9)?, pair(11)?, pair(13)?).ok()?;
    Some(Millis(
        u64::try_from(time.assume_utc().unix_timestamp()).ok()? * 1_000,
    ))
}
