//! How keys, values and attributes are written in JSON.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use dunlin_client::{Attributes, Millis};
use serde::Serialize;
use utoipa::ToSchema;

pub(crate) use crate::binary::write;
use crate::problem::Problem;

/// Reads the fields `name` and `name_base64`, of which one must be there.
pub(crate) fn read(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Bytes, Problem> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(base64)) => decode_base64(&base64).map(Bytes::from).map_err(|error| {
            Problem::invalid(format!("the field `{name}_base64` is wrong: {error}"))
        }),
        _ => {
            let message = format!("either `{name}` or `{name}_base64` is required");
            Err(Problem::invalid(message))
        }
    }
}

/// Decodes either alphabet, with or without padding, and wrapped as the program `base64` does.
fn decode_base64(text: &str) -> Result<Vec<u8>, base64::DecodeError> {
    let text = text.split_ascii_whitespace().collect::<String>();
    let text = text.replace('+', "-").replace('/', "_");
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('='))
}

/// Returns attributes as an object. The values of a repeated name are joined as in a header.
pub(crate) fn attributes(attributes: &Attributes) -> BTreeMap<String, String> {
    let mut object = BTreeMap::<String, String>::new();
    for (name, value) in &attributes.0 {
        let joined = object.entry(name.clone());
        joined
            .and_modify(|joined| joined.extend([", ", value]))
            .or_insert_with(|| value.clone());
    }
    object
}

/// An attribute of a value.
#[derive(Serialize, serde::Deserialize, ToSchema)]
pub(crate) struct Attribute {
    pub(crate) name: String,
    pub(crate) value: String,
}

/// Returns attributes as they are stored.
pub(crate) fn attribute_list(attributes: &Attributes) -> Vec<Attribute> {
    let all = attributes.0.iter().cloned();
    all.map(|(name, value)| Attribute { name, value }).collect()
}

/// Returns attributes as they are stored, if [`attributes`] would join some.
pub(crate) fn exact_attributes(attributes: &Attributes) -> Option<Vec<Attribute>> {
    let mut names = BTreeSet::new();
    let repeats = attributes.0.iter().any(|(name, _)| !names.insert(name));
    repeats.then(|| attribute_list(attributes))
}

/// Returns when a value expires, in milliseconds since 1970, or `None` if it never does.
pub(crate) fn expiry(at: Millis) -> Option<u64> {
    at.is_some().then_some(at.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_come_back() {
        for bytes in [&b""[..], b"a\0\"", b"\xff\0"] {
            let (text, base64) = write(bytes);
            assert_eq!(read("key", text, base64).expect("valid"), bytes);
        }
        for (text, base64) in [(None, None), (Some("a"), Some("YQ==")), (None, Some("a"))] {
            let (text, base64) = (text.map(str::to_owned), base64.map(str::to_owned));
            assert!(read("key", text, base64).is_err());
        }
        for base64 in ["+/8=", "-_8", "+/\r\n8=\n"] {
            let bytes = read("key", None, Some(base64.to_owned())).expect(base64);
            assert_eq!(bytes, &b"\xfb\xff"[..]);
        }
    }
}
