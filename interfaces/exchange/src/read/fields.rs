//! [`Mapping`]: what the cells of a row, or the fields of an object, mean.

use std::borrow::Cow;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dunlin_protocol::forms::parse_integer;
use dunlin_protocol::{Attributes, Condition, Key, Millis, Stamp, parse_ttl};
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::options::ReadOptions;
use super::template::KeyTemplate;
use super::{excerpt, listed};
use crate::hex;
use crate::row::{COLUMNS, Expiry, Row};

/// The fields of Dunlin's other lists, and of the items of a batch.
const OTHER_FIELDS: [&str; 7] = [
    "key_base64",
    "value_base64",
    "value_omitted",
    "ttl",
    "op",
    "if_version",
    "if_absent",
];
/// What `dunlin get --json` adds. Without the last one, they are somebody's data.
const GET_FIELDS: [&str; 4] = ["code", "message", "len", "blake3"];
/// What `dunlin scan --json` adds in a merging keyspace. They repeat the parts of the key.
const CELL_FIELDS: [&str; 5] = ["type", "name", "name_hex", "field", "field_hex"];
/// A time of expiry before this one, in 1973, was most likely meant in seconds.
const EARLIEST_MILLIS: u64 = 100_000_000_000;

/// A row of the file. It may have only a part of its value.
pub(super) struct Piece {
    pub(super) row: Row,
    /// Where `row.value` lies in the whole value.
    pub(super) offset: u64,
    /// Whether the row has a time of expiry or a time to live.
    pub(super) names_expiry: bool,
    /// Whether the row is of an export, but was read by other columns than its own.
    pub(super) is_remapped: bool,
    /// Why the template may give another row the same key.
    pub(super) ambiguity: Option<String>,
}

/// The content of a cell or a field.
#[derive(Clone, Copy)]
pub(super) enum Content<'a> {
    Cell(&'a str),
    Json(&'a RawValue),
}

/// A cell or a field, with its name.
pub(super) type Field<'a> = (&'a str, Content<'a>);

/// The members of a JSON object in their order, repeated ones included.
pub(super) struct Members<'a>(pub(super) Vec<(String, &'a RawValue)>);

/// Where keys and values come from.
#[derive(Clone)]
pub(super) enum Mapping {
    /// The fields are Dunlin's own.
    Own,
    /// The user has named them. Without a value, the whole row is one.
    Named {
        key: KeyTemplate,
        value: Option<String>,
    },
}

impl Piece {
    pub(super) fn of(row: Row) -> Self {
        Self {
            row,
            offset: 0,
            names_expiry: false,
            is_remapped: false,
            ambiguity: None,
        }
    }
}

impl Mapping {
    pub(super) fn of(options: &ReadOptions) -> Self {
        let column = options.key.as_deref().map(KeyTemplate::of_column);
        match (
            options.key_template.clone().or(column),
            options.value.clone(),
        ) {
            (None, None) => Self::Own,
            (key, value) => Self::Named {
                key: key.unwrap_or_else(|| KeyTemplate::of_column("key")),
                value,
            },
        }
    }

    /// Returns the columns that the user has named.
    pub(super) fn columns(&self) -> impl Iterator<Item = &String> {
        let (key, value) = match self {
            Self::Own => (&[][..], None),
            Self::Named { key, value } => (&key.columns[..], value.as_ref()),
        };
        key.iter().chain(value)
    }

    /// Returns what a record means, or why it is bad. `whole` returns it as JSON.
    pub(super) fn apply(
        &self,
        fields: &[Field<'_>],
        whole: impl FnOnce() -> Vec<u8>,
    ) -> Result<Piece, String> {
        let Self::Named { key, value } = self else {
            return own(fields);
        };
        let is_set = |name| matches!(text(fields, name), Ok(Some(_)));
        let is_part = is_set("offset") && is_set("value_len");
        let has = |name: &str| fields.iter().any(|field| field.0 == name);
        let is_export = has("key_hex") && has("value_hex")
            || is_part && fields.iter().all(|(name, _)| is_own(name))
            || (has("key") || has("key_hex"))
                && matches!(text(fields, "version"), Ok(Some(it)) if it.parse::<Stamp>().is_ok());
        if is_export {
            let keeps_value = value.as_ref().map_or(!key.is_plain(), |it| it == "value");
            if keeps_value && key.columns == ["key"] {
                // Somebody may have added columns.
                let known = fields.iter().filter(|(name, _)| is_own(name));
                let mut piece = own(&known.copied().collect::<Vec<_>>())?;
                piece.row.key = key.fill(&[piece.row.key])?;
                return Ok(piece);
            }
            if is_part {
                return Err(
                    "it is a part of an exported value: leave out --key and --value".into(),
                );
            }
            for name in self.columns() {
                check_form(fields, name)?;
            }
        }
        let required = |name: &str| match find(fields, name)? {
            Some(content) => Ok(content),
            None => {
                let names = listed(fields.iter().map(|(name, _)| *name));
                let advice = advice(name, fields);
                Err(format!(
                    "there is no field `{name}`. The row has {names}{advice}"
                ))
            }
        };
        let cells = key.columns.iter().map(|name| key_of(name, required(name)?));
        let cells = cells.collect::<Result<Vec<_>, _>>()?;
        let value = match value {
            Some(name) => value_of(name, required(name)?)?,
            None => whole(),
        };
        Ok(Piece {
            is_remapped: is_export,
            ambiguity: key.ambiguity(&cells),
            ..Piece::of(Row::new(key.fill(&cells)?, value))
        })
    }
}

/// Returns a sentence about the likely reason why a field is missing, or nothing.
fn advice(name: &str, fields: &[Field<'_>]) -> &'static str {
    let quoted = format!("\"{}\"", name.rsplit('.').next().unwrap_or(name));
    let is_around = |(_, content): &Field<'_>| match content {
        Content::Json(raw) => raw.get().starts_with(['[', '{']) && raw.get().contains(&quoted),
        Content::Cell(_) => false,
    };
    if name.contains('{') {
        ". For a template, use --key-template"
    } else if fields.iter().any(is_around) {
        ". Only top-level fields count: extract nested rows first, as with jq -c '.data[]'"
    } else {
        ""
    }
}

/// Fails if a field of an export is empty only because its other form has the bytes.
fn check_form(fields: &[Field<'_>], name: &str) -> Result<(), String> {
    let other = match name.to_ascii_lowercase().as_str() {
        "key" => "key_hex",
        "key_hex" => "key",
        "value" => "value_hex",
        "value_hex" => "value",
        _ => return Ok(()),
    };
    match (text(fields, name)?, text(fields, other)?) {
        (None, Some(_)) => Err(format!(
            "this row of an export has `{other}` instead of `{name}`: leave out --key and --value"
        )),
        _ => Ok(()),
    }
}

/// Returns whether Dunlin itself has a field of this name.
pub(super) fn is_own(name: &str) -> bool {
    COLUMNS.contains(&name) || OTHER_FIELDS.contains(&name)
}

/// The error for a name that is not one of Dunlin's.
pub(super) fn foreign(name: &str) -> String {
    let name = excerpt(name);
    format!("{name} is not a field of an export. For other files, name the keys with --key")
}

fn own(fields: &[Field<'_>]) -> Result<Piece, String> {
    let is_get = find(fields, "blake3")?.is_some();
    let is_cell = || {
        matches!(text(fields, "version"), Ok(Some(_)))
            && matches!(text(fields, "type"), Ok(Some(it)) if it == "map" || it == "set")
    };
    let is_known = |name: &str| {
        is_own(name)
            || CELL_FIELDS.contains(&name) && is_cell()
            || is_get && GET_FIELDS.contains(&name)
    };
    if let Some((name, _)) = fields.iter().find(|(name, _)| !is_known(name)) {
        return Err(foreign(name));
    }
    let version = text(fields, "version")?;
    if let Some(version) = version.as_ref().filter(|it| it.parse::<Stamp>().is_err()) {
        let version = excerpt(version);
        return Err(format!(
            "{version} is not a Dunlin version. For other files, name the keys with --key"
        ));
    }
    if let Some(op) = text(fields, "op")?.filter(|op| !op.eq_ignore_ascii_case("put")) {
        return Err(format!(
            "`op` is {}: use `dunlin batch` for that",
            excerpt(&op)
        ));
    }
    if text(fields, "value_omitted")?.is_some_and(|omitted| omitted != "false") {
        return Err("the list has left this large value out: use `dunlin export`".into());
    }
    let key = match bytes(fields, ["key", "key_hex", "key_base64"])? {
        Bytes::Plain(content) => key_of("key", content)?,
        Bytes::Decoded(bytes) => Key::new(bytes).map_err(|error| error.to_string())?,
    };
    let value = match bytes(fields, ["value", "value_hex", "value_base64"])? {
        Bytes::Plain(content) => value_of("value", content)?,
        Bytes::Decoded(bytes) => bytes,
    };
    let mut piece = Piece::of(Row::new(key, value));
    if let Some(offset) = number(fields, "offset")? {
        let len = number(fields, "value_len")?.ok_or("`offset` needs a `value_len`")?;
        if offset
            .checked_add(piece.row.value_len)
            .is_none_or(|end| end > len)
        {
            return Err(format!(
                "the part is beyond the end of a value of {len} bytes"
            ));
        }
        (piece.offset, piece.row.value_len) = (offset, len);
    }
    if let Some(json) = text(fields, "attributes")? {
        piece.row.attributes = attributes(&json)?;
    }
    let if_absent = text(fields, "if_absent")?.map(|it| it.trim().to_ascii_lowercase());
    match if_absent.as_deref() {
        Some("true") => piece.row.conditions.push(Condition::Absent),
        Some("false") | None => {}
        Some(other) => {
            return Err(format!(
                "`if_absent` is {}, not true or false",
                excerpt(other)
            ));
        }
    }
    if let Some(version) = text(fields, "if_version")? {
        let version = version
            .parse()
            .map_err(|error| format!("`if_version`: {error}"))?;
        piece.row.conditions.push(Condition::Version(version));
    }
    let expiry = expiry(fields)?;
    piece.names_expiry = expiry.is_some();
    // Dunlin lists a value with its version, and without a time if it never expires.
    let listed = version.map(|_| Expiry::Never);
    piece.row.expiry = expiry.or(listed).unwrap_or(Expiry::Unnamed);
    Ok(piece)
}

fn expiry(fields: &[Field<'_>]) -> Result<Option<Expiry>, String> {
    match (number(fields, "expires_at_millis")?, text(fields, "ttl")?) {
        (Some(_), Some(_)) => Err("it has both `expires_at_millis` and `ttl`".into()),
        (Some(time @ EARLIEST_MILLIS..), None) => Ok(Some(Expiry::At(Millis(time)))),
        (Some(time), None) => Err(format!(
            "`expires_at_millis` must be in milliseconds since 1970, not {time}"
        )),
        (None, Some(ttl)) => match parse_ttl(&ttl) {
            Ok(ttl) => Ok(Some(Expiry::of_ttl(ttl))),
            Err(error) => Err(format!("`ttl` {error}")),
        },
        (None, None) => Ok(None),
    }
}

/// A key or a value in one of its forms.
enum Bytes<'a> {
    Plain(Content<'a>),
    Decoded(Vec<u8>),
}

fn bytes<'a>(fields: &[Field<'a>], [plain, hex, base64]: [&str; 3]) -> Result<Bytes<'a>, String> {
    let (name, decoded) = match (text(fields, hex)?, text(fields, base64)?) {
        (Some(_), Some(_)) => return Err(format!("it has both `{hex}` and `{base64}`")),
        (Some(digits), None) => (hex, hex::decode(digits.trim())),
        (None, Some(text)) => {
            let text = text.split_ascii_whitespace().collect::<String>();
            let text = text.replace('+', "-").replace('/', "_");
            (
                base64,
                URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok(),
            )
        }
        (None, None) => {
            // An empty value may stand in any of the forms.
            let content = find(fields, plain)?
                .or(find(fields, hex)?)
                .or(find(fields, base64)?);
            return content
                .map(Bytes::Plain)
                .ok_or(format!("there is no `{plain}`"));
        }
    };
    if text(fields, plain)?.is_some() {
        return Err(format!("it has both `{plain}` and `{name}`"));
    }
    let decoded = decoded.map(Bytes::Decoded);
    decoded.ok_or_else(|| format!("`{name}` has a wrong character, or lacks one"))
}

fn key_of(name: &str, content: Content<'_>) -> Result<Key, String> {
    // 12, 12.0 and 1.2e1 are one number, but would be three keys.
    let is_plain = |json: &str| {
        json.starts_with(['"', 'n']) || json.bytes().all(|b| b == b'-' || b.is_ascii_digit())
    };
    if matches!(content, Content::Json(raw) if !is_plain(raw.get())) {
        return Err(format!(
            "the key `{name}` must be a string or a whole number"
        ));
    }
    match value_of(name, content)? {
        bytes if bytes.is_empty() => Err(format!("the key `{name}` is empty")),
        bytes => Key::new(bytes).map_err(|error| error.to_string()),
    }
}

fn value_of(name: &str, content: Content<'_>) -> Result<Vec<u8>, String> {
    match content.text(name)? {
        Some(text) => Ok(text.into_owned().into_bytes()),
        None => Err(format!("`{name}` is null")),
    }
}

/// Reads an object of strings, or a list of objects with `name` and `value`.
fn attributes(json: &str) -> Result<Attributes, String> {
    let wrong = || "`attributes` must be an object such as {\"type\":\"text/plain\"}".to_owned();
    let string = |raw: &RawValue| {
        if raw.get().starts_with(['{', '[']) {
            None
        } else {
            Some(Content::Json(raw).text("").ok()??.into_owned())
        }
    };
    // Even with an escape for each byte, attributes are shorter.
    if json.len() > 32 * Attributes::MAX_LEN {
        return Err(format!(
            "attributes have at most {} bytes",
            Attributes::MAX_LEN
        ));
    }
    let pairs: Option<Vec<_>> = match serde_json::from_str(json) {
        Ok(Members(all)) => all
            .into_iter()
            .map(|(name, raw)| Some((name, string(raw)?)))
            .collect(),
        Err(_) => {
            let list: Vec<Members<'_>> = serde_json::from_str(json).map_err(|_| wrong())?;
            let pair = |item: &Members<'_>| {
                Some((string(item.named("name")?)?, string(item.named("value")?)?))
            };
            list.iter().map(pair).collect()
        }
    };
    let attributes = Attributes(pairs.ok_or_else(wrong)?);
    match attributes.byte_len().max(attributes.0.len()) {
        ..=Attributes::MAX_LEN => Ok(attributes),
        len => Err(format!(
            "attributes have at most {} bytes, not {len}",
            Attributes::MAX_LEN
        )),
    }
}

fn find<'a>(fields: &[Field<'a>], name: &str) -> Result<Option<Content<'a>>, String> {
    let mut found = fields.iter().filter(|field| field.0 == name);
    match (found.next(), found.next()) {
        (_, Some(_)) => Err(format!("`{name}` appears twice")),
        (first, None) => Ok(first.map(|field| field.1)),
    }
}

/// Returns the text of a field, or `None` if the field is missing, null or empty.
fn text<'a>(fields: &[Field<'a>], name: &str) -> Result<Option<Cow<'a, str>>, String> {
    let text = find(fields, name)?.map(|content| content.text(name));
    Ok(text.transpose()?.flatten().filter(|text| !text.is_empty()))
}

fn number(fields: &[Field<'_>], name: &str) -> Result<Option<u64>, String> {
    let number = text(fields, name)?.map(|text| parse_integer(&text));
    number
        .transpose()
        .map_err(|error| format!("`{name}` {error}"))
}

impl<'a> Content<'a> {
    /// Returns a string's characters, `None` for null, and other JSON as it is written. So a number
    /// keeps all its digits.
    pub(super) fn text(self, name: &str) -> Result<Option<Cow<'a, str>>, String> {
        let json = match self {
            Self::Cell(text) => return Ok(Some(text.into())),
            Self::Json(raw) => raw.get(),
        };
        Ok(
            match json
                .strip_prefix('"')
                .and_then(|rest| rest.strip_suffix('"'))
            {
                Some(text) if !text.contains('\\') => Some(text.into()),
                Some(_) => match serde_json::from_str::<String>(json) {
                    Ok(text) => Some(text.into()),
                    Err(_) => return Err(format!("`{name}` has half of a surrogate pair")),
                },
                None if json == "null" => None,
                None => Some(compact(json).into()),
            },
        )
    }
}

/// Returns valid JSON in one spelling: without white space between its tokens, and without the
/// escapes that only some programs write.
pub(super) fn compact(json: &str) -> String {
    let mut compact = String::with_capacity(json.len());
    let (mut is_escaped, mut has_optional, mut copied) = (false, false, 0);
    // Where the present string begins.
    let mut string = None;
    for (at, byte) in json.bytes().enumerate() {
        match (byte, string) {
            _ if is_escaped => {
                has_optional |= matches!(byte, b'u' | b'/');
                is_escaped = false;
            }
            (b'\\', _) => is_escaped = true,
            (b'"', None) => (string, has_optional) = (Some(at), false),
            (b'"', Some(start)) => {
                string = None;
                if has_optional && let Ok(text) = serde_json::from_str::<String>(&json[start..=at])
                {
                    compact.push_str(&json[copied..start]);
                    compact.push_str(&serde_json::Value::from(text).to_string());
                    copied = at + 1;
                }
            }
            (b' ' | b'\t' | b'\n' | b'\r', None) => {
                compact.push_str(&json[copied..at]);
                copied = at + 1;
            }
            _ => {}
        }
    }
    compact + &json[copied..]
}

impl<'a> Members<'a> {
    /// Maximum number of members. Each takes much more memory than its text.
    pub(super) const MOST: usize = 100_000;

    pub(super) fn named(&self, name: &str) -> Option<&'a RawValue> {
        let found = self.0.iter().find(|member| member.0 == name);
        found.map(|member| member.1)
    }
}

impl<'a> Deserialize<'a> for Members<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Members(Vec::new()))
    }
}

impl<'a> Visitor<'a> for Members<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'a>>(mut self, mut map: M) -> Result<Self, M::Error> {
        while let Some(member) = map.next_entry()? {
            if self.0.len() == Self::MOST {
                return Err(serde::de::Error::custom("too many fields"));
            }
            self.0.push(member);
        }
        Ok(self)
    }
}
