//! CopyObject and UploadPartCopy, which stream the source through this node.

use std::ops::Range;

use axum::response::Response;
use dunlin_client::boxed;
use dunlin_front::{Budget, Reserved, is_serial_off};
use dunlin_protocol::Right;

use super::Call;
use super::reading::is_wanted;
use super::response::keeping_alive;
use crate::error::{Code, Error, Result};
use crate::store::{Bucket, Content, Digests, Object};
use crate::wire::dates;
use crate::wire::head::decode;
use crate::wire::operation::check_version;
use crate::wire::xml::Xml;

const CONDITIONS: [&str; 4] = [
    "x-amz-copy-source-if-match",
    "x-amz-copy-source-if-unmodified-since",
    "x-amz-copy-source-if-none-match",
    "x-amz-copy-source-if-modified-since",
];

struct Original {
    object: Object,
    is_target: bool,
    /// The memory for the copy.
    reserved: Reserved,
}

impl Call {
    pub(super) async fn copy_object(&self, bucket: Bucket) -> Result<Response> {
        let Original {
            object,
            is_target,
            reserved,
        } = self.original().await?;
        let algorithm = self.head.algorithm()?;
        let metadata = match self.head.header("x-amz-metadata-directive") {
            Some("REPLACE") => object.with_type(self.head.metadata()?),
            None | Some("COPY") if is_target && algorithm.is_none() => {
                return Err(Code::InvalidRequest
                    .because("a copy onto itself needs x-amz-metadata-directive: REPLACE"));
            }
            None | Some("COPY") => object.metadata(),
            Some(_) => {
                return Err(Code::InvalidArgument
                    .because("x-amz-metadata-directive must be COPY or REPLACE"));
            }
        };
        let mut conditions = self.head.conditions();
        let is_guarded = is_target && conditions.is_empty() && !is_serial_off(&bucket.client);
        if is_guarded {
            // A change of metadata must not undo a concurrent write.
            conditions.if_match = Some(object.digests.etag);
            conditions.version = Some(object.value.version);
        }
        let (key, len) = (self.head.key.clone(), object.value.len);
        let mut content = Content::of_value(object.value, 0..len);
        content.algorithm = algorithm.or(object.digests.checksum.map(|it| it.algorithm));
        keeping_alive(
            boxed(async move {
                let _reserved = reserved;
                let digests = bucket.put(&key, content, metadata, &conditions).await;
                let digests = digests.map_err(|error| match error.code {
                    Code::PreconditionFailed if is_guarded => {
                        Code::SlowDown.because("the object changed during the copy: try again")
                    }
                    _ => error,
                })?;
                Ok(result("CopyObjectResult", &bucket, &digests))
            }),
            None,
        )
        .await
    }

    pub(super) async fn copy_part(&self, bucket: Bucket) -> Result<Response> {
        let (upload, number) = (self.open_upload(&bucket).await?, self.part_number()?);
        let Original {
            object, reserved, ..
        } = self.original().await?;
        let len = object.value.len;
        let range = self
            .head
            .header("x-amz-copy-source-range")
            .map_or(Some(0..len), parse_range);
        let range = range.ok_or_else(|| {
            Code::InvalidArgument.because("x-amz-copy-source-range must be bytes=FIRST-LAST")
        })?;
        if range.end > len {
            return Err(Code::InvalidRange.because(format!("the source has only {len} bytes")));
        }
        let content = Content::of_value(object.value, range);
        keeping_alive(
            boxed(async move {
                let _reserved = reserved;
                Ok(result(
                    "CopyPartResult",
                    &bucket,
                    &upload.put_part(number, content).await?,
                ))
            }),
            None,
        )
        .await
    }

    async fn original(&self) -> Result<Original> {
        let source = self.head.header("x-amz-copy-source").unwrap_or_default();
        let (path, version) = source.split_once("?versionId=").unwrap_or((source, ""));
        check_version(Some(version))?;
        // Go's SDK users encode it like a query, and Amazon reads it so.
        let path = decode(&path.replace('+', " "))?;
        let parts = path.strip_prefix('/').unwrap_or(&path).split_once('/');
        let (name, key) = parts
            .filter(|(_, key)| !key.is_empty())
            .ok_or_else(|| Code::InvalidArgument.because("x-amz-copy-source must be BUCKET/KEY"))?;
        let bucket = self.bucket(name, Right::Read).await?;
        let mut reserved = self.budget.reserve(Budget::LITTLE).await?;
        let object = bucket.source(key).await?.ok_or_else(Error::no_such_key)?;
        if !is_wanted(&self.head, CONDITIONS, &object)? {
            return Err(Code::PreconditionFailed.because("the source has not changed"));
        }
        if object.value.len > Budget::LITTLE as u64 / 4 {
            reserved = self.reserve(object.value.len, 2).await?;
        }
        Ok(Original {
            object,
            is_target: name == self.head.bucket && key == self.head.key,
            reserved,
        })
    }
}

fn parse_range(text: &str) -> Option<Range<u64>> {
    let (first, last) = text.strip_prefix("bytes=")?.split_once('-')?;
    Some(first.parse().ok()?..last.parse::<u64>().ok()?.checked_add(1)?).filter(|it| !it.is_empty())
}

fn result(root: &'static str, bucket: &Bucket, digests: &Digests) -> Xml {
    let mut xml = Xml::new(root);
    xml.optional("LastModified", bucket.client.cluster_time().map(dates::iso));
    xml.etag(&digests.etag).checksum(digests.checksum.as_ref());
    xml
}
