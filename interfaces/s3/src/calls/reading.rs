//! GetObject, HeadObject and GetObjectTagging.

use std::ops::Range;

use axum::http::{Method, StatusCode};
use axum::response::Response;
use dunlin_front::Budget;
use dunlin_front::web::{Selected, body_of, isolate, select};

use super::Call;
use super::response::{set, set_checksum, set_etag, with_status_of};
use crate::error::{Code, Error, Result};
use crate::store::{Bucket, Object, attribute_of, header_of, matches_etag};
use crate::wire::dates;
use crate::wire::head::{Head, MAX_METADATA_FIELDS, number};
use crate::wire::xml::Xml;

/// The conditional headers of a read, in the order in which RFC 9110 evaluates them.
const CONDITIONS: [&str; 4] = [
    "if-match",
    "if-unmodified-since",
    "if-none-match",
    "if-modified-since",
];

/// Fails if the object has changed. Returns `false` if the client says that it has the object.
pub(super) fn is_wanted(head: &Head, names: [&str; 4], object: &Object) -> Result<bool> {
    let modified = dates::seconds(object.value.version.wall());
    let is_same = |by_etag, by_date| match head.header(by_etag) {
        Some(list) => Some(matches_etag(list, &object.digests.etag)),
        None => Some(modified <= dates::seconds(dates::parse_http(head.header(by_date)?)?)),
    };
    if is_same(names[0], names[1]) == Some(false) {
        return Err(Code::PreconditionFailed.because("the object has changed"));
    }
    Ok(is_same(names[2], names[3]) != Some(true))
}

impl Call {
    pub(super) async fn get_object(&self, bucket: Bucket) -> Result<Response> {
        // The size is not known yet. Larger values come in chunks.
        let reserved = self.budget.reserve(Budget::LITTLE).await?;
        let object = bucket
            .get(&self.head.key)
            .await?
            .ok_or_else(Error::no_such_key)?;
        let mut response = Response::default();
        set_etag(&mut response, &object.digests);
        set(
            &mut response,
            "last-modified",
            &dates::http(object.value.version.wall()),
        );
        if !is_wanted(&self.head, CONDITIONS, &object)? {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            for (name, value) in &object.value.attributes.0 {
                if ["cache-control", "expires"].contains(&&**name) {
                    set(&mut response, name, value);
                }
            }
            return Ok(response);
        }
        let len = object.value.len;
        let range: Range<u64> = match self.range(&object)? {
            Selected::All => 0..len,
            Selected::Part(part) => {
                *response.status_mut() = StatusCode::PARTIAL_CONTENT;
                set(
                    &mut response,
                    "content-range",
                    &format!("bytes {}-{}/{len}", part.start, part.end - 1),
                );
                part
            }
            Selected::Nothing => {
                let message = format!("the range starts after the object's {len} bytes");
                let error = Code::InvalidRange.because(message);
                let mut xml = Xml::of_error(&error);
                // The CRT needs the size to read an empty object.
                xml.optional("RangeRequested", self.head.header("range"))
                    .field("ActualObjectSize", &len);
                let mut response = with_status_of(&error, xml);
                set(&mut response, "content-range", &format!("bytes */{len}"));
                return Ok(response);
            }
        };
        if range == (0..len) && self.head.header("x-amz-checksum-mode") == Some("ENABLED") {
            // A part's checksum would have to match the part's bytes.
            let is_part = self.head.parameter("partNumber").is_some();
            let checksum = object.digests.checksum.as_ref();
            set_checksum(
                &mut response,
                checksum.filter(|it| !is_part || !it.is_composite()),
            );
        }
        if object.upload_id().is_some() && self.head.parameter("partNumber").is_some() {
            let count = object.part_len().map_or(1, |it| len.div_ceil(it));
            set(&mut response, "x-amz-mp-parts-count", &count.to_string());
        }
        self.set_metadata(&mut response, &object)?;
        response
            .headers_mut()
            .insert("content-length", (range.end - range.start).into());
        if self.head.http.method == Method::GET {
            let body = body_of(object.value, range, reserved, &self.budget).await?;
            *response.body_mut() = self.caller.pass.guard(body);
        }
        Ok(response)
    }

    fn range(&self, object: &Object) -> Result<Selected> {
        let etag = &object.digests.etag;
        if let Some(part) = number::<u16>("partNumber", self.head.parameter("partNumber"))? {
            if self.head.header("range").is_some() || part == 0 {
                return Err(Code::InvalidRequest.because("send a partNumber from 1, or a Range"));
            }
            // An object whose parts are unknown is served as one.
            let len = object.value.len;
            let part_len = object.part_len().unwrap_or(len).min(len);
            let start = u64::from(part - 1) * part_len;
            return match part {
                1 if len == 0 => Ok(Selected::All),
                _ if start < len => Ok(Selected::Part(start..len.min(start + part_len))),
                _ => Err(Code::InvalidPartNumber.because("the object has fewer parts")),
            };
        }
        let is_current = self
            .head
            .header("if-range")
            .is_none_or(|it| it.trim_matches('"') == etag);
        Ok(select(
            self.head.header("range").filter(|_| is_current),
            object.value.len,
        ))
    }

    fn set_metadata(&self, response: &mut Response, object: &Object) -> Result<()> {
        isolate(response.headers_mut());
        set(response, "accept-ranges", "bytes");
        set(response, "content-type", "application/octet-stream");
        let attributes = object.value.attributes.0.iter();
        let mut missing = 0_u32;
        // Other interfaces can store attributes that no header can carry.
        for (at, (name, value)) in attributes
            .filter_map(|(name, value)| Some((header_of(name)?, value)))
            .enumerate()
        {
            missing += u32::from(at >= MAX_METADATA_FIELDS || !set(response, &name, value));
        }
        if missing > 0 {
            response
                .headers_mut()
                .insert("x-amz-missing-meta", missing.into());
        }
        if object.value.expires_at.is_some() {
            let date = dates::http(object.value.expires_at);
            set(
                response,
                "x-amz-expiration",
                &format!("expiry-date=\"{date}\", rule-id=\"ttl\""),
            );
        }
        for (parameter, value) in &self.head.query {
            if let Some(name) = parameter
                .strip_prefix("response-")
                .filter(|_| !value.is_empty())
                && !(attribute_of(name) == Some(name) && set(response, name, value))
            {
                return Err(Code::InvalidArgument
                    .because(format!("{parameter} is not a valid header override")));
            }
        }
        Ok(())
    }

    pub(super) async fn get_tagging(&self, bucket: Bucket) -> Result<Response> {
        let _reserved = self.budget.reserve(Budget::LITTLE).await?;
        bucket
            .get(&self.head.key)
            .await?
            .ok_or_else(Error::no_such_key)?;
        let mut xml = Xml::new("Tagging");
        xml.begin("TagSet");
        Ok(xml.into_response())
    }
}
