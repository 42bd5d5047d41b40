//! `Head`: the address and headers of a request.

use std::str::FromStr;

use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue};
use dunlin_client::Attributes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str};

use crate::error::{Code, Error, Result};
use crate::store::{Algorithm, Checksum, Conditions, attribute_of};

/// The characters that S3 escapes in a query.
pub(crate) const QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
/// The characters that S3 escapes in a path.
pub(crate) const PATH: &AsciiSet = &QUERY.remove(b'/');
const MAX_PARAMETERS: usize = 100;
/// S3's limit on the names and values of user metadata.
const MAX_USER_METADATA: usize = 2_048;
/// The limit on all stored headers, which leaves space for the digests.
const MAX_METADATA: usize = Attributes::MAX_LEN - 256;
/// Maximum number of stored headers. Python's HTTP client reads at most 100 in all.
pub(crate) const MAX_METADATA_FIELDS: usize = 80;

/// A request without its body.
pub(crate) struct Head {
    pub(crate) http: Parts,
    /// Empty if the request names none.
    pub(crate) bucket: String,
    /// Empty if the request names none.
    pub(crate) key: String,
    pub(crate) query: Vec<(String, String)>,
}

pub(crate) fn decode(text: &str) -> Result<String> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded
        .map(Into::into)
        .map_err(|_| Code::InvalidURI.because("an address must be percent-encoded UTF-8"))
}

/// Returns the bucket that a host names under `domain`, or an empty one for the domain itself.
pub(crate) fn bucket_in<'a>(host: &'a str, domain: Option<&str>) -> Option<&'a str> {
    let (name, domain) = (host.split(':').next()?, domain?);
    let (bucket, rest) = name.split_at_checked(name.len().checked_sub(domain.len())?)?;
    let bucket = if bucket.is_empty() {
        bucket
    } else {
        bucket.strip_suffix('.')?
    };
    rest.eq_ignore_ascii_case(domain).then_some(bucket)
}

pub(crate) fn number<T: FromStr>(name: &str, text: Option<&str>) -> Result<Option<T>> {
    let invalid = |_| Code::InvalidArgument.because(format!("{name} is not a valid number"));
    text.map(|it| it.trim().parse().map_err(invalid))
        .transpose()
}

impl Head {
    pub(crate) fn parse(http: Parts, domain: Option<&str>) -> Result<Self> {
        let mut query = Vec::new();
        for pair in http
            .uri
            .query()
            .unwrap_or_default()
            .split('&')
            .filter(|it| !it.is_empty())
        {
            if query.len() == MAX_PARAMETERS {
                return Err(Code::InvalidURI
                    .because(format!("a query has at most {MAX_PARAMETERS} parameters")));
            }
            let pair = pair.replace('+', " ");
            let (name, value) = pair.split_once('=').unwrap_or((&pair, ""));
            query.push((decode(name)?, decode(value)?));
        }
        let mut head = Self {
            http,
            bucket: String::new(),
            key: String::new(),
            query,
        };
        let path = head.http.uri.path();
        let path = decode(path.strip_prefix('/').unwrap_or(path))?;
        let (bucket, key) = match bucket_in(head.host(), domain).filter(|it| !it.is_empty()) {
            Some(bucket) => (bucket, &*path),
            None => path.split_once('/').unwrap_or((&path, "")),
        };
        if bucket.is_empty() && !key.is_empty() {
            return Err(Code::InvalidURI.because("the path must begin with a bucket"));
        }
        (head.bucket, head.key) = (bucket.to_owned(), key.to_owned());
        head.check_headers()?;
        Ok(head)
    }

    /// Ensures that [`header`](Self::header) overlooks no condition or checksum.
    fn check_headers(&self) -> Result<()> {
        for (name, value) in &self.http.headers {
            let text = name.as_str();
            let is_stored = attribute_of(text).is_some();
            let is_read = ["x-amz-", "x-dunlin-", "if-", "content-md5"]
                .iter()
                .any(|it| text.starts_with(it));
            if (is_read || is_stored) && str::from_utf8(value.as_bytes()).is_err() {
                return Err(
                    Code::InvalidArgument.because(format!("the header {name} is not UTF-8"))
                );
            }
            if is_read && !is_stored && self.http.headers[name] != *value {
                return Err(
                    Code::InvalidArgument.because(format!("the header {name} appears twice"))
                );
            }
        }
        Ok(())
    }

    /// Turns the `x-amz-` and `x-dunlin-` parameters of a presigned URL into headers.
    pub(crate) fn hoist_parameters(&mut self) -> Result<()> {
        for (name, value) in &self.query {
            let name = name.to_ascii_lowercase();
            // The JavaScript SDK presigns the checksum of an empty body, whatever is sent later.
            let is_placeholder = name == "x-amz-checksum-crc32" && value == "AAAAAA==";
            if (name.starts_with("x-amz-") || name.starts_with("x-dunlin-")) && !is_placeholder {
                let header = HeaderName::try_from(&name)
                    .ok()
                    .zip(HeaderValue::from_bytes(value.as_bytes()).ok());
                let (name, value) = header.ok_or_else(|| {
                    Code::InvalidArgument
                        .because(format!("the parameter {name:?} is not a valid header"))
                })?;
                self.http.headers.insert(name, value);
            }
        }
        Ok(())
    }

    pub(crate) fn host(&self) -> &str {
        // HTTP/2 names the host in the address.
        let authority = self.http.uri.authority().map(|it| it.as_str());
        self.header("host").or(authority).unwrap_or_default()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        str::from_utf8(self.http.headers.get(name)?.as_bytes()).ok()
    }

    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        self.query
            .iter()
            .find(|(it, _)| it == name)
            .map(|(_, value)| &**value)
    }

    /// Returns a parameter, which is empty if it is missing.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.parameter(name).unwrap_or_default()
    }

    /// Returns a numeric parameter, which is `most` if it is missing or greater.
    pub(crate) fn limit(&self, name: &str, most: usize) -> Result<usize> {
        let text = self.parameter(name).filter(|it| !it.is_empty());
        Ok(number(name, text)?.unwrap_or(most).min(most))
    }

    pub(crate) fn conditions(&self) -> Conditions {
        Conditions {
            if_match: self.header("if-match").map(Into::into),
            if_none_match: self.header("if-none-match").map(Into::into),
            version: None,
        }
    }

    /// Returns the checksum in a header such as `x-amz-checksum-crc32`.
    pub(crate) fn checksum(&self) -> Result<Option<Checksum>> {
        let mut found = None;
        for header in self.http.headers.keys().map(HeaderName::as_str) {
            let name = header.strip_prefix("x-amz-checksum-");
            if let Some(name) = name.filter(|it| !["algorithm", "mode", "type"].contains(it)) {
                let value = self.header(header).unwrap_or_default().to_owned();
                if found
                    .replace(Checksum {
                        algorithm: Algorithm::parse(name)?,
                        value,
                    })
                    .is_some()
                {
                    return Err(two_checksums());
                }
            }
        }
        Ok(found)
    }

    /// Returns the algorithm of a checksum that the server should compute.
    pub(crate) fn algorithm(&self) -> Result<Option<Algorithm>> {
        self.header("x-amz-checksum-algorithm")
            .map(Algorithm::parse)
            .transpose()
    }

    /// Returns the headers that are stored with an object.
    pub(crate) fn metadata(&self) -> Result<Attributes> {
        let (mut attributes, mut user_bytes) = (Attributes::default(), 0);
        for header in self.http.headers.keys() {
            let Some(name) = attribute_of(header.as_str()) else {
                continue;
            };
            let values = self.http.headers.get_all(header).iter();
            let mut value =
                Vec::from_iter(values.map(|it| String::from_utf8_lossy(it.as_bytes()))).join(",");
            if name == "content-encoding" {
                let codings = value.split(',').filter(|it| it.trim() != "aws-chunked");
                value = Vec::from_iter(codings).join(",").trim().to_owned();
            }
            match header.as_str().strip_prefix("x-amz-meta-") {
                Some(own) => user_bytes += own.len() + value.len(),
                None if value.is_empty() => continue,
                None => {}
            }
            attributes.0.push((name.to_owned(), value));
        }
        if user_bytes > MAX_USER_METADATA
            || attributes.byte_len() > MAX_METADATA
            || attributes.0.len() > MAX_METADATA_FIELDS
        {
            return Err(Code::MetadataTooLarge.because(format!(
                "user metadata has at most {MAX_USER_METADATA} bytes, and all stored headers at \
                 most {MAX_METADATA} bytes in {MAX_METADATA_FIELDS} fields"
            )));
        }
        Ok(attributes)
    }
}

pub(super) fn two_checksums() -> Error {
    Code::InvalidRequest.because("send only one x-amz-checksum header or trailer")
}
