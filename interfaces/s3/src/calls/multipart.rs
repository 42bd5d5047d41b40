//! The operations of a multipart upload.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use dunlin_client::boxed;
use dunlin_front::web::STREAM_BYTES;

use super::lists::{LIST_BYTES, MAX_ITEMS};
use super::response::{checksum_type, detached, empty, held, keeping_alive, set, stored};
use super::{Body, Call};
use crate::error::{Code, Result};
use crate::store::{
    Algorithm, Bucket, Checksum, ChecksumPlan, Completion, Digests, ListedPart, MAX_PARTS, Upload,
};
use crate::wire::dates;
use crate::wire::head::number;
use crate::wire::xml::{Element, Xml};

/// Memory for deleting the parts after a completion.
const DISCARD_BYTES: usize = 256 << 10;
/// A completion waits this long for that, because its upload is listed until then.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

impl Call {
    pub(super) async fn create_upload(&self, bucket: Bucket) -> Result<Response> {
        let plan = self.checksum_plan()?;
        let upload = bucket
            .create_upload(
                &self.head.key,
                self.head.metadata()?,
                plan,
                self.head.conditions(),
            )
            .await?;
        let mut xml = self.about_object("InitiateMultipartUploadResult");
        xml.field("UploadId", &upload.id);
        let mut response = xml.into_response();
        if let Some(plan) = plan {
            set(
                &mut response,
                "x-amz-checksum-algorithm",
                plan.algorithm.name(),
            );
            set(
                &mut response,
                "x-amz-checksum-type",
                checksum_type(plan.is_composite),
            );
        }
        Ok(response)
    }

    fn checksum_plan(&self) -> Result<Option<ChecksumPlan>> {
        let algorithm = self.head.algorithm()?;
        let is_composite = match self.head.header("x-amz-checksum-type") {
            None => algorithm != Some(Algorithm::Crc64Nvme),
            Some(kind @ ("COMPOSITE" | "FULL_OBJECT")) if algorithm.is_some() => {
                kind == "COMPOSITE"
            }
            Some(_) => {
                return Err(Code::InvalidRequest
                    .because("x-amz-checksum-type must be COMPOSITE or FULL_OBJECT, and needs x-amz-checksum-algorithm"));
            }
        };
        Ok(algorithm.map(|algorithm| ChecksumPlan {
            algorithm,
            is_composite,
        }))
    }

    pub(super) async fn upload_part(&self, bucket: Bucket, body: Body) -> Result<Response> {
        let (upload, number) = (self.open_upload(&bucket).await?, self.part_number()?);
        let (content, _reserved) = self.content(body).await?;
        Ok(stored(&upload.put_part(number, content).await?))
    }

    pub(super) async fn complete_upload(&self, bucket: Bucket, body: Body) -> Result<Response> {
        let upload = self.upload(&bucket)?;
        // Here, the checksum in the headers describes the object.
        let (document, reserved) = self.document(body, "CompleteMultipartUpload", None).await?;
        let completion = Completion {
            parts: document
                .all("Part")
                .map(listed_part)
                .collect::<Result<_>>()?,
            conditions: self.head.conditions(),
            checksum: self.head.checksum()?,
            len: number(
                "x-amz-mp-object-size",
                self.head.header("x-amz-mp-object-size"),
            )?,
        };
        drop(document);
        let mut xml = self.about_object("CompleteMultipartUploadResult");
        let is_secure =
            self.front.settings.tls || self.head.header("x-forwarded-proto") == Some("https");
        let scheme = if is_secure { "https" } else { "http" };
        let (host, path) = (self.head.host(), self.head.http.uri.path());
        xml.field("Location", &format!("{scheme}://{host}{path}"));
        let budget = self.budget.clone();
        keeping_alive(
            boxed(async move {
                upload.await_copy().await?;
                drop(reserved);
                let mut reserved = budget.reserve_for_transfer(2 * STREAM_BYTES).await?;
                let digests = detached(boxed(async move {
                let digests = upload.complete(&completion).await?;
                reserved.shrink(DISCARD_BYTES);
                let cleaning = tokio::spawn(async move {
                    let _reserved = reserved;
                    if let Err(error) = upload.clean_up(&completion).await {
                        tracing::debug!(%error, "a completed upload stays listed with its parts");
                    }
                });
                let _ = tokio::time::timeout(DISCARD_TIMEOUT, cleaning).await;
                Ok(digests)
            }))
            .await?;
                let checksum = digests.checksum.as_ref();
                xml.etag(&digests.etag).checksum(checksum);
                xml.optional(
                    "ChecksumType",
                    checksum.map(|it| checksum_type(it.is_composite())),
                );
                Ok(xml)
            }),
            None,
        )
        .await
    }

    pub(super) async fn abort_upload(&self, bucket: Bucket) -> Result<Response> {
        let _reserved = self.budget.reserve(DISCARD_BYTES).await?;
        self.open_upload(&bucket).await?.abort().await?;
        Ok(empty(StatusCode::NO_CONTENT))
    }

    pub(super) async fn list_parts(&self, bucket: Bucket) -> Result<Response> {
        let (upload, limit) = (
            self.upload(&bucket)?,
            self.head.limit("max-parts", MAX_ITEMS)?,
        );
        let marker = self
            .head
            .parameter("part-number-marker")
            .filter(|it| !it.is_empty());
        let after = number("part-number-marker", marker)?.unwrap_or(0);
        let reserved = self.budget.reserve(LIST_BYTES).await?;
        let (plan, page) = upload.parts(after, limit).await?;
        let mut xml = self.about_object("ListPartsResult");
        xml.field("UploadId", &upload.id)
            .owner("Initiator")
            .owner("Owner")
            .field("StorageClass", &"STANDARD");
        xml.field("PartNumberMarker", &after)
            .field("MaxParts", &limit)
            .field("IsTruncated", &page.next.is_some());
        xml.optional(
            "NextPartNumberMarker",
            page.last().map(|it| it.trim_start_matches('0')),
        );
        xml.optional("ChecksumAlgorithm", plan.map(|it| it.algorithm.name()));
        xml.optional(
            "ChecksumType",
            plan.map(|it| checksum_type(it.is_composite)),
        );
        for (number, part) in &page.items {
            xml.begin("Part")
                .field("PartNumber", &number.trim_start_matches('0'));
            xml.field("LastModified", &dates::iso(part.modified))
                .field("Size", &part.len);
            xml.etag(&part.digests.etag)
                .checksum(part.digests.checksum.as_ref())
                .end();
        }
        Ok(held(xml, reserved))
    }

    /// Like [`upload`](Self::upload), for a call that cannot enforce a condition itself.
    pub(super) async fn open_upload(&self, bucket: &Bucket) -> Result<Upload> {
        let upload = self.upload(bucket)?;
        boxed(upload.check_conditions(&self.head.conditions())).await?;
        Ok(upload)
    }

    fn upload(&self, bucket: &Bucket) -> Result<Upload> {
        bucket.upload(&self.head.key, self.head.text("uploadId"))
    }

    pub(super) fn part_number(&self) -> Result<u16> {
        part_number(self.head.text("partNumber"))
    }

    fn about_object(&self, root: &'static str) -> Xml {
        let mut xml = Xml::new(root);
        xml.field("Bucket", &self.head.bucket)
            .field("Key", &self.head.key);
        xml
    }
}

fn part_number(text: &str) -> Result<u16> {
    let number = text
        .trim()
        .parse()
        .ok()
        .filter(|it| (1..=MAX_PARTS).contains(it));
    number
        .ok_or_else(|| Code::InvalidArgument.because(format!("a part number is 1 to {MAX_PARTS}")))
}

fn listed_part(part: &Element) -> Result<ListedPart> {
    let mut checksum = None;
    for child in part.children.iter().filter(|it| !it.text.is_empty()) {
        if let Some(name) = child.name.strip_prefix("Checksum") {
            let sent = Checksum {
                algorithm: Algorithm::parse(name)?,
                value: child.text.trim().to_owned(),
            };
            if checksum.replace(sent).is_some() {
                return Err(Code::InvalidPart.because("a part has only one checksum"));
            }
        }
    }
    let etag = part
        .require("ETag")?
        .trim()
        .trim_matches('"')
        .to_ascii_lowercase();
    Ok(ListedPart {
        number: part_number(part.require("PartNumber")?)?,
        digests: Digests { etag, checksum },
    })
}
