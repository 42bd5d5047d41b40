//! `Idempotency-Key` or `write_id` as the id of an operation (docs/protocol.md 2.1).

use std::time::{Duration, UNIX_EPOCH};

use axum::http::{HeaderMap, HeaderValue};
use dunlin_client::{Millis, OpId, Status, WriteId};
use dunlin_protocol::{Times, parse_idempotency_key};
use rustls::pki_types::UnixTime;

use super::Query;
use crate::id::Id;
use crate::problem::Problem;

const HEADER: &str = "idempotency-key";

/// Returns the operation id that the headers name, or `None` if there is none.
pub(crate) fn of(headers: &HeaderMap) -> Result<Option<OpId>, Problem> {
    let mut keys = headers.get_all(HEADER).iter();
    let Some(key) = keys.next() else {
        return Ok(None);
    };
    if keys.next().is_some() {
        return Err(Problem::invalid("there is more than one Idempotency-Key"));
    }
    let text = key.to_str().unwrap_or_default().trim();
    // The draft of the standard writes the key as a string in quotes.
    let text = text
        .strip_prefix('"')
        .and_then(|text| text.strip_suffix('"'))
        .unwrap_or(text);
    let id = parse_idempotency_key(text);
    id.map(Some)
        .map_err(|error| Problem::invalid(error.to_string()))
}

/// Takes the id of a single write.
pub(crate) fn of_write(headers: &HeaderMap, query: &mut Query) -> Result<Option<Id>, Problem> {
    let text = query.parsed::<String>("write_id")?;
    either(of(headers)?, text.as_deref(), elapsed(query)?)
}

/// Takes the age of the request's write ids.
pub(crate) fn elapsed(query: &mut Query) -> Result<Duration, Problem> {
    Ok(Duration::from_millis(
        query.integer("elapsed_millis")?.unwrap_or(0),
    ))
}

/// Returns whichever id a write has.
pub(crate) fn either(
    key: Option<OpId>,
    write_id: Option<&str>,
    elapsed: Duration,
) -> Result<Option<Id>, Problem> {
    match (key, write_id) {
        (key, None) => Ok(key.map(Id::Key)),
        (None, Some(text)) => Ok(Some(Id::Write(WriteId::parse(text, elapsed)?))),
        _ => Err(Problem::invalid(
            "give either `write_id` or an Idempotency-Key",
        )),
    }
}

/// Fails if a request has the header, although it deletes again each time that it is sent.
pub(crate) fn refuse(headers: &HeaderMap) -> Result<(), Problem> {
    let message = "this request cannot have an Idempotency-Key, because a repetition would also \
                   delete what was created in between: leave it out";
    if headers.contains_key(HEADER) {
        Err(Problem::invalid(message))
    } else {
        Ok(())
    }
}

/// Takes the id of the write that `?outcome=` asks about.
pub(crate) fn asked(query: &mut Query) -> Result<Option<OpId>, Problem> {
    let Some(text) = query.bytes("outcome") else {
        return Ok(None);
    };
    let text = std::str::from_utf8(&text).unwrap_or_default();
    let wrong = |error| Problem::invalid(format!("the parameter `outcome` is wrong: {error}"));
    parse_idempotency_key(text).map(Some).map_err(wrong)
}

/// Returns whether the cluster's time is farther from this machine's clock than skew explains.
pub(crate) fn deviates(now: Millis) -> bool {
    let seconds = (now.0 / 1_000).abs_diff(UnixTime::now().as_secs());
    Duration::from_secs(seconds) > Times::default().max_clock_skew / 2
}

/// Returns the header `Date` for the cluster's time, or else for the machine's. Clients whose ids
/// are refused take the time from there. hyper's own header stands still after a step back.
pub(crate) fn date(now: Option<Millis>) -> Option<HeaderValue> {
    /// The format ends with the year 9999.
    const LAST: u64 = 253_402_300_799;
    let seconds = now.map_or_else(|| UnixTime::now().as_secs(), |now| now.0 / 1_000);
    let time = UNIX_EPOCH + Duration::from_secs(seconds.min(LAST));
    httpdate::fmt_http_date(time).try_into().ok()
}

/// Fails if nodes refuse the id at this time of the cluster.
pub(crate) fn check(id: OpId, now: Millis) -> Result<(), Problem> {
    let refuse = |status| match status {
        status if deviates(now) => {
            let message = "the cluster's time differs from the clock of this node's machine: take the \
                           time for new operation ids from the header Date";
            Problem::of(status, message)
        }
        Status::ClockSkew => {
            let ahead = id.wall().since(now).as_secs();
            let message = format!(
                "the time in the operation id is {ahead} s ahead of the cluster: synchronize the \
                 clock of the machine that made it"
            );
            Problem::of(status, message)
        }
        status => Problem::of(status, ""),
    };
    // The cluster's time may be running slowly. A client that has learned it gets ever further
    // ahead, and must learn it again instead of waiting ever longer.
    if id.wall() > now + Times::default().redraw_window && deviates(now) {
        return Err(refuse(Status::ClockSkew));
    }
    Times::default().check_chosen(id, now).map_err(refuse)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_told_a_time_that_is_not_the_machines() {
        let right = Millis(UnixTime::now().as_secs() * 1_000);
        let wrong = Millis(4_102_444_800_000);
        assert!(deviates(wrong) && !deviates(right));
        assert_eq!(
            date(Some(wrong)).expect("set"),
            "Fri, 01 Jan 2100 00:00:00 GMT"
        );
        let early = |now| check(OpId::new(now + Duration::from_secs(2), 0, 1), now);
        assert!(early(right).is_ok() && early(wrong).is_err());
    }

    #[test]
    fn the_header_names_one_key_with_or_without_quotes() {
        let uuid = "017F22E2-79B0-7CC3-98C4-DC0C0C07398F";
        let mut headers = HeaderMap::new();
        assert_eq!(of(&headers).expect("valid"), None);
        for text in [uuid.to_owned(), format!("\"{uuid}\"")] {
            headers.insert(HEADER, text.parse().expect("a header"));
            let id = of(&headers).expect("valid").expect("there");
            assert_eq!(id.wall(), Millis(0x017F_22E2_79B0), "{text}");
        }
        headers.append(HEADER, uuid.parse().expect("a header"));
        assert!(of(&headers).is_err());
        for text in ["", "abc", "\""] {
            headers.insert(HEADER, text.parse().expect("a header"));
            assert!(of(&headers).is_err(), "{text}");
        }
    }
}
