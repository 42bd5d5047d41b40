//! Headers that are kept with a value, as its attributes.

use axum::http::header::{
    CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE, CONTENT_TYPE, HeaderName, HeaderValue,
};
use axum::http::{HeaderMap, Version};
use dunlin_client::Attributes;

use super::target::percent_decoded;
use crate::problem::Problem;

/// Headers that describe a value to everybody who reads it. The attribute has the same name.
const KEPT: [HeaderName; 4] = [
    CONTENT_TYPE,
    CONTENT_ENCODING,
    CONTENT_LANGUAGE,
    CONTENT_DISPOSITION,
];
/// Headers with this prefix are attributes with the rest of the name.
pub(super) const PREFIX: &str = "x-dunlin-attr-";
/// Lists all attributes as a form does: `name=value&name=value`, percent-encoded. Unlike separate
/// headers, it keeps order, case, white space and control characters.
pub(super) const EXACT: HeaderName = HeaderName::from_static("x-dunlin-exact-attrs");
/// The type that a response names for a value that has none.
pub(crate) const NO_TYPE: &str = "application/octet-stream";
/// Says how many attributes the headers of a response leave out.
const OMITTED: HeaderName = HeaderName::from_static("x-dunlin-attrs-omitted");
/// Maximum number of attributes as headers. Python's `http.client` and others read at most 100
/// headers, and a response has up to 18 others.
const MAX_COUNT: usize = 80;
/// Maximum size of the attributes as headers, behind a proxy. By default nginx reads 4 KiB of
/// headers, and the others take up to 750 bytes.
const MAX_PROXIED_BYTES: usize = 3_300;
/// Headers that proxies add to a request.
const FORWARDED: [&str; 5] = [
    "via",
    "forwarded",
    "x-forwarded-for",
    "x-forwarded-proto",
    "x-real-ip",
];

/// Returns the attributes in the headers of an upload.
pub(crate) fn of(headers: &HeaderMap) -> Result<Vec<(String, String)>, Problem> {
    let attributes = Attributes(match headers.get(EXACT) {
        None => separate(headers)?,
        Some(_) if headers.keys().any(|it| it.as_str().starts_with(PREFIX)) => {
            let message = format!("{EXACT} lists all attributes: omit either it or {PREFIX}*");
            return Err(Problem::invalid(message));
        }
        Some(list) => decode(list).ok_or_else(|| {
            Problem::invalid(format!(
                "{EXACT} must be `name=value&name=value` in percent-encoded UTF-8"
            ))
        })?,
    });
    let (len, most) = (attributes.byte_len(), Attributes::MAX_LEN);
    if len > most {
        let message = format!("the stored headers have {len} bytes, and the limit is {most}");
        return Err(Problem::invalid(message));
    }
    Ok(attributes.0)
}

/// Reads the header [`EXACT`].
fn decode(list: &HeaderValue) -> Option<Vec<(String, String)>> {
    let text = |part: &str| String::from_utf8(percent_decoded(&part.replace('+', " ")).ok()?).ok();
    let pair = |pair: &str| {
        let (name, value) = pair.split_once('=')?;
        text(name).zip(text(value))
    };
    list.to_str()
        .ok()?
        .split_terminator('&')
        .map(pair)
        .collect()
}

/// Writes the header [`EXACT`].
fn encode(attributes: &Attributes) -> String {
    let escaped = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-._/".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    let text = |part: &str| part.bytes().map(escaped).collect::<String>();
    let pairs = attributes.0.iter();
    let pairs = pairs.map(|(name, value)| format!("{}={}", text(name), text(value)));
    pairs.collect::<Vec<_>>().join("&")
}

/// Returns the attributes that have a header each.
fn separate(headers: &HeaderMap) -> Result<Vec<(String, String)>, Problem> {
    let mut attributes: Vec<(String, String)> = Vec::new();
    for (header, value) in headers {
        let name = match header.as_str().strip_prefix(PREFIX) {
            Some("") => return Err(Problem::invalid(format!("{PREFIX} needs a name after it"))),
            Some(name) => name,
            None if KEPT.contains(header) => header.as_str(),
            None => continue,
        };
        let Ok(value) = std::str::from_utf8(value.as_bytes()) else {
            return Err(Problem::invalid(format!(
                "the header {header} is not UTF-8"
            )));
        };
        let before = attributes.iter().find(|(known, _)| known == name);
        match before.filter(|_| is_single(name)) {
            None => attributes.push((name.to_owned(), value.to_owned())),
            Some((_, same)) if same == value => {}
            Some(_) => {
                return Err(Problem::invalid(format!("the header {name} appears twice")));
            }
        }
    }
    if attributes.len() > MAX_COUNT {
        let message = format!(
            "{} headers would be kept, and at most {MAX_COUNT} can be: many clients read no more",
            attributes.len()
        );
        return Err(Problem::invalid(message));
    }
    Ok(attributes)
}

/// Whether a response can have only one header of this name.
fn is_single(name: &str) -> bool {
    name == CONTENT_TYPE || name == CONTENT_DISPOSITION
}

/// Whether a request seems to come through a proxy. nginx speaks HTTP/1.0 by default.
pub(crate) fn is_proxied(version: Version, request: &HeaderMap) -> bool {
    version < Version::HTTP_11 || FORWARDED.iter().any(|name| request.contains_key(*name))
}

/// Adds the attributes of a value to the headers of its response, as far as clients and proxies can
/// read them. A further header counts those that are left out. If none is, but the headers alter
/// some, [`EXACT`] is added. If that does not fit, the count is 0.
///
/// Other interfaces can store more attributes, and names or values that no header can have.
pub(crate) fn show(attributes: &Attributes, is_proxied: bool, headers: &mut HeaderMap) {
    let kept = |name: &str| KEPT.into_iter().find(|header| header.as_str() == name);
    let mut all: Vec<_> = attributes.0.iter().collect();
    // These say how to read the value, so they come first.
    all.sort_by_key(|(name, _)| kept(name).is_none());
    let token = headers.get(super::session::HEADER);
    let (mut count, mut bytes) = (
        0,
        token.map_or(0, |it| "x-dunlin-session: \r\n".len() + it.len()),
    );
    for (name, value) in all {
        let header = kept(name).or_else(|| format!("{PREFIX}{name}").parse().ok());
        // Clients of HTTP/2 refuse a response with space around a value.
        let value = HeaderValue::from_bytes(value.trim_matches([' ', '\t']).as_bytes());
        let (Some(header), Ok(value)) = (header, value) else {
            continue;
        };
        let len = header.as_str().len() + value.len() + ": \r\n".len();
        let fits = count < MAX_COUNT && (!is_proxied || bytes + len <= MAX_PROXIED_BYTES);
        if fits && !(is_single(name) && headers.contains_key(&header)) {
            (count, bytes) = (count + 1, bytes + len);
            headers.append(header, value);
        }
    }
    if count < attributes.0.len() {
        headers.insert(OMITTED, (attributes.0.len() - count).into());
    } else if count > 0 && !is_exact(attributes, headers) {
        let list = encode(attributes);
        let len = EXACT.as_str().len() + list.len() + ": \r\n".len();
        match HeaderValue::try_from(list) {
            Ok(list) if bytes + len <= MAX_PROXIED_BYTES => headers.insert(EXACT, list),
            _ => headers.insert(OMITTED, HeaderValue::from_static("0")),
        };
    }
}

/// Whether a reader can tell the attributes from their separate headers.
fn is_exact(attributes: &Attributes, headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_none_or(|it| it != NO_TYPE)
        && separate(headers).is_ok_and(|shown| shown == attributes.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_come_back_as_the_same_headers() {
        let mut sent = HeaderMap::new();
        let mut add = |name: &'static str, value: &'static [u8]| {
            sent.append(name, HeaderValue::from_bytes(value).expect("a value"));
        };
        add("content-type", b"text/plain");
        add("x-dunlin-attr-owner", "Ren\u{e9}e".as_bytes());
        add("x-dunlin-attr-tag", b"a");
        add("x-dunlin-attr-tag", b"b");
        let kept = sent.clone();
        sent.insert("accept", HeaderValue::from_static("*/*"));
        let attributes = Attributes(of(&sent).expect("valid"));
        assert_eq!(attributes.0.len(), 4);
        let mut shown = HeaderMap::new();
        show(&attributes, false, &mut shown);
        assert_eq!(shown, kept);
    }

    #[test]
    fn what_no_header_can_have_is_refused_or_left_out() {
        let mut sent = HeaderMap::new();
        let value = HeaderValue::from_bytes(b"\xff").expect("a value");
        sent.insert("x-dunlin-attr-a", value);
        assert!(of(&sent).is_err());
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let attributes = vec![pair("a b", "1"), pair("a", "1\n2"), pair("B", "3")];
        let mut shown = HeaderMap::new();
        show(&Attributes(attributes), false, &mut shown);
        assert_eq!(shown.len(), 2);
        assert_eq!(shown[OMITTED], "2");
        assert_eq!(shown["x-dunlin-attr-b"], "3");
    }
}
