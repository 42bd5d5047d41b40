//! The header `Range` (RFC 9110, section 14).

use std::ops::Range;

/// What a `Range` header selects of a value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Selected {
    /// All of it: there is no range, or one that this server may ignore.
    All,
    /// These bytes.
    Part(Range<u64>),
    /// Nothing, because the range begins after the end.
    Nothing,
}

/// Reads the header for a value of `len` bytes. Several ranges at once, other units and mistakes
/// count as no range, as the standard allows.
pub fn select(header: Option<&str>, len: u64) -> Selected {
    let Some((unit, range)) = header.and_then(|header| header.split_once('=')) else {
        return Selected::All;
    };
    let Some((first, last)) = range.trim().split_once('-') else {
        return Selected::All;
    };
    let number = |text: &str| {
        let is_number = !text.is_empty() && text.bytes().all(|c| c.is_ascii_digit());
        // A number that is too large lies beyond every end.
        is_number.then(|| text.parse().unwrap_or(u64::MAX))
    };
    if !unit.trim().eq_ignore_ascii_case("bytes") {
        return Selected::All;
    }
    match (first, number(first), number(last)) {
        ("", _, Some(0)) => Selected::Nothing,
        ("", _, Some(_)) if len == 0 => Selected::All,
        ("", _, Some(suffix)) => Selected::Part(len.saturating_sub(suffix)..len),
        (_, Some(first), _) if !last.is_empty() && number(last).is_none_or(|last| last < first) => {
            Selected::All
        }
        (_, Some(first), _) if first >= len => Selected::Nothing,
        (_, Some(first), last) => {
            Selected::Part(first..last.map_or(len, |last| last.saturating_add(1).min(len)))
        }
        _ => Selected::All,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_selects_as_the_standard_says() {
        let part = |from, to| Selected::Part(from..to);
        for (header, len, expected) in [
            ("bytes=0-4", 10, part(0, 5)),
            ("bytes=9-9", 10, part(9, 10)),
            ("bytes=5-", 10, part(5, 10)),
            ("bytes=5-99", 10, part(5, 10)),
            ("bytes=0-99999999999999999999999", 10, part(0, 10)),
            ("bytes=-3", 10, part(7, 10)),
            ("bytes=-30", 10, part(0, 10)),
            ("Bytes = 1-2", 10, part(1, 3)),
            ("bytes=10-", 10, Selected::Nothing),
            ("bytes=10-12", 10, Selected::Nothing),
            ("bytes=99999999999999999999999-", 10, Selected::Nothing),
            ("bytes=-0", 10, Selected::Nothing),
            ("bytes=0-", 0, Selected::Nothing),
            ("bytes=-5", 0, Selected::All),
            ("bytes=5-4", 10, Selected::All),
            ("bytes=0-1,3-4", 10, Selected::All),
            ("bytes=", 10, Selected::All),
            ("bytes=-", 10, Selected::All),
            ("bytes=a-b", 10, Selected::All),
            ("bytes=+1-2", 10, Selected::All),
            ("lines=1-2", 10, Selected::All),
            ("0-4", 10, Selected::All),
        ] {
            assert_eq!(select(Some(header), len), expected, "{header} of {len}");
        }
        assert_eq!(select(None, 10), Selected::All);
    }
}
