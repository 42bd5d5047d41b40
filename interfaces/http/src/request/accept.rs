//! The header `Accept` (RFC 9110, section 12.5.1).

use std::cmp::Reverse;

use axum::http::HeaderMap;
use axum::http::header::ACCEPT;

/// Returns whether the client names this type, and likes it better than JSON. Of two that it likes
/// equally, the first one counts.
pub(crate) fn prefers(headers: &HeaderMap, kind: &str) -> bool {
    let lines = headers.get_all(ACCEPT).iter();
    let ranges = lines.flat_map(|line| line.to_str().unwrap_or_default().split(','));
    let weighed: Vec<(&str, u16)> = ranges.map(weigh).collect();
    let rank = |kind: &str| {
        let at = (weighed.iter()).position(|(other, _)| other.eq_ignore_ascii_case(kind))?;
        Some((weighed[at].1, Reverse(at)))
    };
    let json = ["application/json", "application/*", "*/*"];
    let json = json.into_iter().find_map(rank);
    rank(kind).filter(|(weight, _)| *weight > 0) > json
}

/// Returns a type with its weight in thousandths.
fn weigh(range: &str) -> (&str, u16) {
    let mut parts = range.split(';').map(str::trim);
    let kind = parts.next().unwrap_or_default();
    let weight = parts.find_map(|part| part.strip_prefix("q=").or(part.strip_prefix("Q=")));
    let weight = weight.and_then(|weight| weight.parse::<f32>().ok());
    (kind, (weight.unwrap_or(1.0) * 1_000.0) as u16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_decide_and_then_the_order() {
        let table: [(&[&str], bool); 9] = [
            (&[], false),
            (&["*/*"], false),
            (&["A/B"], true),
            (&["a/b, */*"], true),
            (&["application/json, a/b"], false),
            (&["application/json;q=0.5, a/b"], true),
            (&["text/plain", "a/b; charset=utf-8"], true),
            (&["a/b;q=0"], false),
            (&["a/b; q=0.2, */*;q=0.3"], false),
        ];
        for (lines, expected) in table {
            let mut headers = HeaderMap::new();
            for line in lines {
                headers.append(ACCEPT, line.parse().expect("a header"));
            }
            assert_eq!(prefers(&headers, "a/b"), expected, "{lines:?}");
        }
    }
}
