//! [`Json`]: reads objects, each on a line or indented, alone or in lists.

use std::mem::replace;

use serde_json::error::Category;

use super::fields::{Content, Mapping, Members, compact};
use super::input::{BOM, Input, NO_TEXT};
use super::objects::Place;
use super::options::ReadOptions;
use super::{Found, MAX_ROW_LEN, ReadError, Remark, is_fence, objects};

pub(super) struct Json {
    pub(super) mapping: Mapping,
    /// The list that the input is in, and the line at which it begins.
    list: Option<(List, u64)>,
    text: Vec<u8>,
    /// Whether a note has said that a list is only a page.
    has_told_page: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum List {
    Bare,
    /// The field `entries` of an object, as `dunlin scan --json` and HTTP have it.
    Entries,
}

impl Json {
    pub(super) fn new(options: &ReadOptions) -> Self {
        Self {
            mapping: Mapping::of(options),
            list: None,
            text: Vec::new(),
            has_told_page: false,
        }
    }

    pub(super) fn next(&mut self, input: &mut Input) -> Result<Option<Found>, ReadError> {
        loop {
            skip_gap(input)?;
            let line = input.line;
            self.text.clear();
            let is_own = matches!(self.mapping, Mapping::Own);
            match (input.peek()?, self.list) {
                (None, None) => return Ok(None),
                (None, Some((_, line))) => {
                    let why = "the list has no end: is the file cut off?";
                    return Err(ReadError::invalid(line, why));
                }
                (Some(b']'), Some((list, _))) => {
                    input.consume(1);
                    input.count_empty_row()?;
                    self.list = None;
                    if list == List::Entries
                        && let Some(note) = self.end_of_entries(input)?
                        && !replace(&mut self.has_told_page, true)
                    {
                        return Ok(Some(note));
                    }
                }
                (Some(b'['), None)
                    if is_next(input, &[b"[", b"{"])? || is_next(input, &[b"[", b"]"])? =>
                {
                    input.consume(1);
                    self.list = Some((List::Bare, line));
                }
                (Some(b'{'), None)
                    if is_own && is_next(input, &[b"{", b"\"entries\"", b":", b"["])? =>
                {
                    while !input.skip(b"[")? {
                        if input.line_end()?.is_none() {
                            input.consume(1);
                        }
                    }
                    self.list = Some((List::Entries, line));
                }
                (Some(_), list) => {
                    let place = list.as_ref().map_or(Place::TopLevel, |_| Place::InList);
                    objects::read(input, place, &mut self.text)?;
                    match self.parse(line)? {
                        Some(Found::Note(_)) if replace(&mut self.has_told_page, true) => {}
                        Some(found) => return Ok(Some(found)),
                        None => {}
                    }
                    input.count_empty_row()?;
                }
            }
        }
    }

    /// Returns `None` for an object that only ends one of Dunlin's lists, and for a code fence.
    fn parse(&self, line: u64) -> Result<Option<Found>, ReadError> {
        let bad = |why: String| Ok(Some(Found::Bad(Remark::new(line, why))));
        let Ok(text) = str::from_utf8(&self.text) else {
            return bad(NO_TEXT.to_owned());
        };
        let members: Members<'_> = match serde_json::from_str(text) {
            Ok(members) => members,
            Err(_) if is_fence(&self.text) => return Ok(None),
            Err(_) if ["#", "//", "/*"].iter().any(|it| text.starts_with(it)) => {
                return bad("it is a comment, not a JSON object: remove it".to_owned());
            }
            Err(_) if !text.starts_with('{') => return bad("it is not a JSON object".to_owned()),
            Err(error) if error.classify() == Category::Eof => {
                return bad("the object lacks a closing quote or bracket".to_owned());
            }
            Err(error) => {
                let why = error.to_string();
                let why = why.split(" at line ").next().unwrap_or_default();
                let place = match error.line() as u64 {
                    0 | 1 => format!("at byte {} of the row", error.column()),
                    other => format!("in line {}", line + other - 1),
                };
                let rest = text.lines().nth(error.line().saturating_sub(1));
                let rest = rest.and_then(|it| it.get(error.column().saturating_sub(1)..));
                let advice =
                    if rest.is_some_and(|it| it.starts_with("NaN") || it.starts_with("Inf")) {
                        ". JSON has no NaN or Infinity: write null or a string"
                    } else {
                        ""
                    };
                return bad(format!("it is not valid JSON: {why} {place}{advice}"));
            }
        };
        let has = |name| members.named(name).is_some();
        let is_summary = has("complete") || has("code") && has("message");
        let has_row =
            |(name, _): &(String, _)| name.starts_with("key") || name.starts_with("value");
        if matches!(self.mapping, Mapping::Own) && is_summary && !members.0.iter().any(has_row) {
            return check_summary(&members, line);
        }
        let fields = members.0.iter();
        let fields = fields.map(|(name, raw)| (name.as_str(), Content::Json(raw)));
        let fields: Vec<_> = fields.collect();
        match self.mapping.apply(&fields, || compact(text).into_bytes()) {
            Ok(piece) => Ok(Some(Found::Piece(line, piece))),
            Err(why) => bad(why),
        }
    }

    /// Reads the fields after `entries`, which say whether the list is complete.
    fn end_of_entries(&mut self, input: &mut Input) -> Result<Option<Found>, ReadError> {
        skip_gap(input)?;
        let line = input.line;
        input.unread(b'{');
        objects::read(input, Place::InList, &mut self.text)?;
        match serde_json::from_slice(&self.text) {
            Ok(members) => check_summary(&members, line),
            Err(_) => Err(ReadError::invalid(
                line,
                "what follows `entries` is not valid JSON",
            )),
        }
    }
}

/// Fails if the end of a list says that it has failed. Returns a note if more keys follow.
fn check_summary(members: &Members<'_>, line: u64) -> Result<Option<Found>, ReadError> {
    let text = |name| Content::Json(members.named(name)?).text(name).ok()?;
    if let Some(code) = text("code").filter(|code| code != "OK") {
        let message = text("message").unwrap_or_default();
        let message: String = message.chars().take(500).collect();
        let why =
            format!("the list is incomplete, because it has failed with {code:.40}: {message}");
        return Err(ReadError::invalid(line, why));
    }
    let note = Remark::new(
        line,
        "the list is only a page: more keys follow its `cursor`",
    );
    Ok(text("cursor").map(|_| Found::Note(note)))
}

/// Consumes what may stand between two objects.
fn skip_gap(input: &mut Input) -> Result<(), ReadError> {
    let first = input.line;
    let (mut line, mut len) = (input.line, 0);
    loop {
        match input.peek()? {
            // The last two are DOS's end of a file, and the separator of RFC 7464.
            Some(b' ' | b'\t' | b',' | 0x1a | 0x1e) => input.consume(1),
            Some(b'\n' | b'\r') => {
                if line > first {
                    input.count_empty_row()?;
                }
                input.line_end()?;
                (line, len) = (input.line, 0);
            }
            Some(0xef) if input.skip(BOM)? => {}
            _ => return Ok(()),
        }
        len += 1;
        if len > MAX_ROW_LEN {
            return Err(ReadError::too_long(line));
        }
    }
}

/// Returns whether these tokens are next, with some white space between them.
fn is_next(input: &mut Input, tokens: &[&[u8]]) -> Result<bool, ReadError> {
    const MOST_SPACE: usize = 4096;
    let mut at = 0;
    for token in tokens {
        while at < MOST_SPACE
            && input
                .at_least(at + 1)?
                .get(at)
                .is_some_and(u8::is_ascii_whitespace)
        {
            at += 1;
        }
        for byte in *token {
            if input.at_least(at + 1)?.get(at) != Some(byte) {
                return Ok(false);
            }
            at += 1;
        }
    }
    Ok(true)
}
