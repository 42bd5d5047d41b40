//! `Conditions`: the headers `If-Match` and `If-None-Match` (RFC 9110, section 13).
//!
//! The ETag of a value is its version. Values have no date of their own, so the standard demands
//! that `If-Modified-Since` and `If-Unmodified-Since` are ignored.

use axum::http::HeaderMap;
use axum::http::header::{HeaderName, IF_MATCH, IF_NONE_MATCH, IF_RANGE};
use dunlin_client::{Condition, Stamp};

use crate::problem::{Problem, etag};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Conditions {
    matches: Option<Tags>,
    none_match: Option<Tags>,
}

/// What the conditions say about a version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Evaluation {
    /// The request can proceed.
    Holds,
    /// `If-Match` does not hold.
    Changed,
    /// `If-None-Match` does not hold: the user has this version already.
    Known,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Tags {
    /// `*`: any value.
    Any,
    /// The versions among the tags. Other tags match no value.
    These(Vec<Stamp>),
}

impl Conditions {
    pub(crate) fn of(headers: &HeaderMap) -> Result<Self, Problem> {
        Ok(Self {
            // A weak tag never matches here, because `If-Match` compares strongly.
            matches: Tags::of(headers, IF_MATCH, false)?,
            none_match: Tags::of(headers, IF_NONE_MATCH, true)?,
        })
    }

    /// Judges the version that a key has now, or `None` if it has no value.
    pub(crate) fn judge(&self, current: Option<Stamp>) -> Evaluation {
        let has = |tags: &Option<Tags>| tags.as_ref().map(|tags| tags.contain(current));
        match (has(&self.matches), has(&self.none_match)) {
            (Some(false), _) => Evaluation::Changed,
            (_, Some(true)) => Evaluation::Known,
            _ => Evaluation::Holds,
        }
    }

    /// Returns whether the conditions only allow to create a value.
    pub(crate) fn only_create(&self) -> bool {
        self.none_match == Some(Tags::Any)
    }

    /// Returns the condition with which a write is tried first. If it holds, so do the conditions
    /// of the request. If it fails, the answer brings the current version, and [`next`](Self::next)
    /// continues from there. Returns `None` for a write without conditions.
    pub(crate) fn first(&self) -> Option<Condition> {
        // No value has this version, so the condition only asks for the current one.
        let unknown = Condition::Version(Stamp::ZERO);
        match (&self.matches, &self.none_match) {
            (None, None) => None,
            // None of the tags is a version, so no value can have them.
            (None, Some(Tags::These(versions))) if versions.is_empty() => None,
            (None, Some(_)) => Some(Condition::Absent),
            (Some(Tags::Any), _) => Some(unknown),
            (Some(Tags::These(versions)), _) => {
                let mut versions = versions.iter().copied();
                let possible =
                    versions.find(|version| self.judge(Some(*version)) == Evaluation::Holds);
                Some(possible.map_or(unknown, Condition::Version))
            }
        }
    }

    /// Whether the request's conditions fail wherever [`first`](Self::first) does.
    pub(crate) fn is_first_final(&self) -> bool {
        match (&self.matches, &self.none_match) {
            (None, Some(Tags::These(versions))) => versions.is_empty(),
            (None, _) => true,
            (Some(Tags::These(versions)), None) => versions.len() <= 1,
            (Some(_), _) => false,
        }
    }

    /// Returns the condition with which a write is tried again after it met the version `current`,
    /// which is zero if the key has no value. Returns `None` if the request's conditions do not
    /// hold for it.
    pub(crate) fn next(&self, current: Stamp) -> Option<Condition> {
        let version = (!current.is_zero()).then_some(current);
        let exactly = version.map_or(Condition::Absent, Condition::Version);
        (self.judge(version) == Evaluation::Holds).then_some(exactly)
    }
}

/// Whether `If-Range` lets a `Range` apply to this version.
pub(crate) fn allow_range(headers: &HeaderMap, version: Stamp) -> bool {
    // A date never matches, because values have none.
    headers
        .get(IF_RANGE)
        .is_none_or(|tag| *tag == etag(version))
}

impl Tags {
    fn of(headers: &HeaderMap, name: HeaderName, take_weak: bool) -> Result<Option<Self>, Problem> {
        let lines: Vec<&[u8]> = headers
            .get_all(&name)
            .iter()
            .map(|line| line.as_bytes())
            .collect();
        if lines.is_empty() {
            return Ok(None);
        }
        let all = lines.join(&b","[..]);
        if all.trim_ascii() == b"*" {
            return Ok(Some(Self::Any));
        }
        // A version as JSON and the command line show it, without the quotes of its ETag.
        if let Some(version) = version_of(all.trim_ascii()) {
            return Ok(Some(Self::These(vec![version])));
        }
        let wrong = || {
            let message = format!(
                "the header {name} must be `*`, or a list of ETags in quotes, such as {:?}",
                Stamp::MAX.to_string()
            );
            Problem::invalid(message)
        };
        let (mut versions, mut count, mut rest) = (Vec::new(), 0, all.trim_ascii());
        while !rest.is_empty() {
            if let Some(after) = rest.strip_prefix(b",") {
                rest = after.trim_ascii_start();
                continue;
            }
            let strong = rest.strip_prefix(b"W/");
            let (is_weak, quoted) = (strong.is_some(), strong.unwrap_or(rest));
            let tag = quoted.strip_prefix(b"\"").ok_or_else(wrong)?;
            let end = tag
                .iter()
                .position(|byte| *byte == b'"')
                .ok_or_else(wrong)?;
            let (tag, after) = (&tag[..end], tag[end + 1..].trim_ascii_start());
            if !after.is_empty() && !after.starts_with(b",") {
                return Err(wrong());
            }
            count += 1;
            if (take_weak || !is_weak)
                && let Some(version) = version_of(tag)
            {
                versions.push(version);
            }
            rest = after;
        }
        if count == 0 {
            return Err(wrong());
        }
        Ok(Some(Self::These(versions)))
    }

    fn contain(&self, current: Option<Stamp>) -> bool {
        match self {
            Self::Any => current.is_some(),
            Self::These(versions) => current.is_some_and(|current| versions.contains(&current)),
        }
    }
}

/// Returns the version that a tag names. Tags are compared byte by byte, so only the usual spelling
/// of a version counts.
fn version_of(tag: &[u8]) -> Option<Stamp> {
    let text = std::str::from_utf8(tag).ok()?;
    let version: Stamp = text.parse().ok()?;
    (version.to_string() == text && !version.is_zero()).then_some(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "01M82BZ6HJ000B2V705TV9ADCX";
    const B: &str = "01M82BZ73Q0000000000000003";

    /// Headers, and the verdicts that they give.
    type Row<'a> = (&'a [(HeaderName, &'a str)], [Evaluation; 3]);

    fn stamp(text: &str) -> Stamp {
        text.parse().expect("a version")
    }

    fn conditions(lines: &[(HeaderName, &str)]) -> Result<Conditions, Problem> {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(name, value.parse().expect("a value"));
        }
        Conditions::of(&headers)
    }

    #[test]
    fn conditions_are_judged_in_the_order_of_the_standard() {
        use Evaluation::{Changed, Holds, Known};
        let (a, weak_a, list) = (
            format!("\"{A}\""),
            format!("W/\"{A}\""),
            format!("\"x,y\" ,\"{A}\""),
        );
        let both = [(IF_MATCH, "*"), (IF_NONE_MATCH, a.as_str())];
        // The verdicts are those for no value, for version A and for version B.
        let table: &[Row<'_>] = &[
            (&[], [Holds, Holds, Holds]),
            (&[(IF_MATCH, "*")], [Changed, Holds, Holds]),
            (&[(IF_MATCH, &a)], [Changed, Holds, Changed]),
            (&[(IF_MATCH, A)], [Changed, Holds, Changed]),
            (&[(IF_MATCH, &weak_a)], [Changed, Changed, Changed]),
            (&[(IF_MATCH, &list)], [Changed, Holds, Changed]),
            (
                &[(IF_MATCH, "\"x\""), (IF_MATCH, &a)],
                [Changed, Holds, Changed],
            ),
            (&[(IF_NONE_MATCH, "*")], [Holds, Known, Known]),
            (&[(IF_NONE_MATCH, &a)], [Holds, Known, Holds]),
            (&[(IF_NONE_MATCH, &weak_a)], [Holds, Known, Holds]),
            (&[(IF_NONE_MATCH, &list)], [Holds, Known, Holds]),
            (&[(IF_NONE_MATCH, "\"x\"")], [Holds, Holds, Holds]),
            (&both, [Changed, Known, Holds]),
        ];
        for (lines, expected) in table {
            let conditions = conditions(lines).expect("valid");
            let current = [None, Some(stamp(A)), Some(stamp(B))];
            let found = current.map(|current| conditions.judge(current));
            assert_eq!(found, *expected, "{lines:?}");
            // Whatever the key holds, a write ends as the conditions say.
            for current in current {
                let holds = |condition: &Condition| match condition {
                    Condition::Absent => current.is_none(),
                    Condition::Version(version) => current == Some(*version),
                    other => unreachable!("no header asks for {other:?}"),
                };
                let is_written = match conditions.first() {
                    None => true,
                    Some(first) if holds(&first) => true,
                    Some(_) => {
                        let next = conditions.next(current.unwrap_or(Stamp::ZERO));
                        next.is_some_and(|next| holds(&next))
                    }
                };
                let expected = conditions.judge(current) == Holds;
                assert_eq!(is_written, expected, "{lines:?} on {current:?}");
                let is_first = conditions.first().is_none_or(|first| holds(&first));
                assert!(is_first == expected || !conditions.is_first_final());
            }
        }
    }

    #[test]
    fn mistakes_are_refused_and_not_ignored() {
        for value in [
            "",
            ",",
            "x",
            "\"x",
            "x\"",
            "\"x\" \"y\"",
            "*, \"x\"",
            "w/\"x\"",
            "\"x\"y",
        ] {
            assert!(conditions(&[(IF_MATCH, value)]).is_err(), "{value}");
        }
        let lower = format!("\"{}\"", A.to_lowercase());
        let other = conditions(&[(IF_MATCH, &lower)]).expect("valid");
        assert_eq!(other.judge(Some(stamp(A))), Evaluation::Changed);
    }

    #[test]
    fn a_range_applies_only_to_the_version_that_is_named() {
        let (a, weak_a) = (format!("\"{A}\""), format!("W/\"{A}\""));
        let date = "Sat, 29 Oct 1994 19:43:31 GMT";
        let allows = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(IF_RANGE, value.parse().expect("a value"));
            allow_range(&headers, stamp(A))
        };
        assert!(allow_range(&HeaderMap::new(), stamp(A)) && allows(&a));
        assert!(!allows(&weak_a) && !allows(date) && !allows(&format!("\"{B}\"")));
    }
}
