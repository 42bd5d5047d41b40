//! The XML of requests and responses.

use std::fmt::{self, Display, Write};

use axum::http::HeaderValue;
use axum::http::header::CONTENT_TYPE;
use axum::response::Response;
use quick_xml::Reader;
use quick_xml::escape::resolve_predefined_entity;
use quick_xml::events::Event;

use crate::error::{Code, Error, Result};
use crate::store::Checksum;

pub(crate) const DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";
/// Enough for 10,000 parts, or 1,000 keys of S3's greatest length.
pub(crate) const MAX_BYTES: usize = 2 << 20;
/// The longest list of parts has four elements for each.
const MAX_ELEMENTS: usize = 50_000;
const MAX_DEPTH: usize = 4;

/// An element of a request.
#[derive(Default, Debug)]
pub(crate) struct Element {
    pub(crate) name: String,
    /// Exactly as it was sent, since a key may begin or end with white space.
    pub(crate) text: String,
    pub(crate) children: Vec<Element>,
}

impl Element {
    /// Returns an upper bound of the memory for parsing a document of `len` bytes.
    pub(crate) fn memory_for(len: usize) -> usize {
        3 * len + (len / 4).min(MAX_ELEMENTS) * 2 * size_of::<Self>()
    }

    /// Parses a document whose root has this name.
    pub(crate) fn parse(bytes: &[u8], root: &str) -> Result<Self> {
        Self::read(bytes)
            .filter(|it| it.name == root)
            .ok_or_else(|| {
                Code::MalformedXML.because(format!(
                    "the body must be a well-formed <{root}> in UTF-8, without a DTD"
                ))
            })
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::from_str(str::from_utf8(bytes).ok()?);
        reader.config_mut().expand_empty_elements = true;
        let (mut parents, mut open, mut count) = (Vec::new(), Self::default(), 0);
        loop {
            match reader.read_event().ok()? {
                Event::Start(tag) if count < MAX_ELEMENTS && parents.len() < MAX_DEPTH => {
                    count += 1;
                    let name = tag.local_name().as_ref().to_owned();
                    parents.push(std::mem::replace(
                        &mut open,
                        Self {
                            name,
                            ..Self::default()
                        },
                    ));
                }
                Event::End(_) => {
                    let mut child = std::mem::replace(&mut open, parents.pop()?);
                    // Markup in a key must not be read as another key.
                    (child.children.is_empty() || child.text.trim().is_empty()).then_some(())?;
                    child.children.shrink_to_fit();
                    open.children.push(child);
                }
                Event::Text(text) => open.text += &text,
                Event::CData(text) => open.text += &text,
                Event::GeneralRef(name) => open.text.push(referenced(&name)?),
                Event::Decl(_) | Event::Comment(_) | Event::PI(_) => {}
                Event::Eof if parents.is_empty() && open.children.len() == 1 => {
                    return open.children.pop();
                }
                _ => return None,
            }
        }
    }

    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Self> {
        self.children.iter().filter(move |it| it.name == name)
    }

    pub(crate) fn get<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.all(name).next().map(|it| &*it.text)
    }

    pub(crate) fn require<'a>(&'a self, name: &'a str) -> Result<&'a str> {
        let text = self.get(name).filter(|it| !it.is_empty());
        text.ok_or_else(|| {
            Code::MalformedXML.because(format!("each <{}> needs a <{name}>", self.name))
        })
    }
}

/// Resolves a reference. Unlike XML 1.0, S3 allows control characters.
fn referenced(name: &str) -> Option<char> {
    match (name.strip_prefix("#x"), name.strip_prefix('#')) {
        (Some(digits), _) => char::from_u32(u32::from_str_radix(digits, 16).ok()?),
        (None, Some(digits)) => char::from_u32(digits.parse().ok()?),
        (None, None) => resolve_predefined_entity(name)?.chars().next(),
    }
}

/// Writes the document of a response. All values are escaped.
pub(crate) struct Xml {
    text: String,
    open: Vec<&'static str>,
}

impl Xml {
    pub(crate) fn new(root: &'static str) -> Self {
        let text =
            format!("{DECLARATION}<{root} xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">");
        Self {
            text,
            open: vec![root],
        }
    }

    pub(crate) fn of_error(error: &Error) -> Self {
        let mut xml = Self {
            text: DECLARATION.to_owned(),
            open: Vec::new(),
        };
        xml.begin("Error").error(error);
        xml
    }

    pub(crate) fn begin(&mut self, name: &'static str) -> &mut Self {
        self.text.extend(["<", name, ">"]);
        self.open.push(name);
        self
    }

    pub(crate) fn end(&mut self) -> &mut Self {
        self.text
            .extend(["</", self.open.pop().expect("an element is open"), ">"]);
        self
    }

    pub(crate) fn field(&mut self, name: &str, value: &dyn Display) -> &mut Self {
        self.text.extend(["<", name, ">"]);
        write!(Escaped(&mut self.text), "{value}").expect("writing to memory cannot fail");
        self.text.extend(["</", name, ">"]);
        self
    }

    pub(crate) fn optional(&mut self, name: &str, value: Option<impl Display>) -> &mut Self {
        match value {
            Some(value) => self.field(name, &value),
            None => self,
        }
    }

    pub(crate) fn error(&mut self, error: &Error) -> &mut Self {
        // Messages may quote the request, and must stay readable for a strict parser.
        let message =
            String::from_iter(error.to_string().chars().take(1_000)).replace(needs_reference, "?");
        self.field("Code", &format_args!("{:?}", error.code))
            .field("Message", &message)
    }

    pub(crate) fn etag(&mut self, etag: &str) -> &mut Self {
        self.field("ETag", &format_args!("\"{etag}\""))
    }

    pub(crate) fn checksum(&mut self, checksum: Option<&Checksum>) -> &mut Self {
        match checksum {
            Some(it) => self.field(&format!("Checksum{}", it.algorithm.name()), &it.value),
            None => self,
        }
    }

    /// Adds an `Owner` or `Initiator`. Everything belongs to the cluster.
    pub(crate) fn owner(&mut self, role: &'static str) -> &mut Self {
        self.begin(role)
            .field("ID", &"dunlin")
            .field("DisplayName", &"dunlin")
            .end()
    }

    /// Adds the owner as the `Grantee` of an ACL.
    pub(crate) fn grantee(&mut self) -> &mut Self {
        self.text += "<Grantee xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" \
                      xsi:type=\"CanonicalUser\">";
        self.open.push("Grantee");
        self.field("ID", &"dunlin")
            .field("DisplayName", &"dunlin")
            .end()
    }

    pub(crate) fn finish(mut self) -> String {
        while !self.open.is_empty() {
            self.end();
        }
        self.text
    }

    pub(crate) fn into_response(self) -> Response {
        response_of(self.finish().into())
    }
}

pub(crate) fn response_of(document: axum::body::Body) -> Response {
    let mut response = Response::new(document);
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    response
}

/// Parsers normalize or reject these characters.
fn needs_reference(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}' | '\u{fffe}' | '\u{ffff}')
}

struct Escaped<'a>(&'a mut String);

impl Write for Escaped<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        text.chars().try_for_each(|character| match character {
            '&' => self.0.write_str("&amp;"),
            '<' => self.0.write_str("&lt;"),
            '>' => self.0.write_str("&gt;"),
            '"' => self.0.write_str("&quot;"),
            _ if needs_reference(character) => write!(self.0, "&#x{:X};", u32::from(character)),
            _ => self.0.write_char(character),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_stay_text() {
        for key in [
            " ",
            " a\r\n",
            "</Key><Key>b",
            "&amp;\"'",
            "]]>",
            "\0\u{1}\u{85}ü",
        ] {
            let mut xml = Xml::new("R");
            xml.field("Key", &key);
            let root = Element::parse(xml.finish().as_bytes(), "R").unwrap();
            assert_eq!((root.children.len(), root.get("Key")), (1, Some(key)));
        }
    }

    #[test]
    fn malformed_and_oversized_documents_are_refused() {
        let wide = format!("<R>{}</R>", "<a/>".repeat(MAX_ELEMENTS));
        let deep = "<R>".repeat(9) + &"</R>".repeat(9);
        for text in [
            "",
            "<R>",
            "<S/>",
            "<R/><R/>",
            "<R></S>",
            "<R>&e;</R>",
            "<R>a<b/></R>",
            "<!DOCTYPE R []><R/>",
            &wide,
            &deep,
        ] {
            assert_eq!(
                Element::parse(text.as_bytes(), "R").unwrap_err().code,
                Code::MalformedXML
            );
        }
        assert!(
            Element::parse(
                "\u{feff}<?xml version='1.0'?>\r\n<s:R/>\r\n".as_bytes(),
                "R"
            )
            .is_ok()
        );
    }
}
