//! `Call`: an authenticated request. Each file has the handlers of one group of operations.

mod buckets;
mod copying;
mod cors;
mod lists;
mod multipart;
mod reading;
mod response;
mod writing;

use std::net::IpAddr;
use std::sync::Arc;

use axum::response::Response;
use dunlin_client::{Consistency, boxed};
use dunlin_front::web::{STREAM_BYTES, Source};
use dunlin_front::{Budget, Front, Pass, Reserved};
use dunlin_protocol::{Right, Rights};

use crate::error::{Code, Result};
use crate::store::{Bucket, Checksum, Content};
use crate::wire::head::Head;
use crate::wire::operation::Operation;
use crate::wire::payload::{self, Signing};
use crate::wire::xml::{self, Element};

pub(crate) use response::of_error;

/// Who has sent a request.
pub(crate) struct Caller {
    /// For the audit log.
    pub(crate) name: String,
    pub(crate) rights: Rights,
    pub(crate) pass: Pass,
}

pub(crate) struct Call {
    pub(crate) front: Arc<Front>,
    pub(crate) head: Head,
    pub(crate) caller: Caller,
    pub(crate) remote: IpAddr,
    pub(crate) budget: Budget,
    pub(crate) consistency: Option<Consistency>,
}

/// The unread body of a request.
pub(crate) struct Body {
    pub(crate) source: Source,
    pub(crate) signing: Signing,
}

impl Call {
    pub(crate) async fn run(&self, operation: Operation, body: Body) -> Result<Response> {
        let response = self.dispatch(operation, body).await;
        if (response.as_ref()).is_err_and(|it| it.code == Code::NoSuchBucket) {
            let (client, name) = (self.front.link.client()?, &self.head.bucket);
            if Bucket::is_being_deleted(&client, name) {
                let why = "a deletion of the bucket is undecided: try again";
                return Err(Code::SlowDown.because(why));
            }
            // A node that was stalled may have bound the name to an earlier bucket.
            let is_copy = self.head.header("x-amz-copy-source").is_some();
            if !is_copy && client.topology().keyspace_named(name).is_some() {
                return Err(Code::SlowDown.because("the bucket was replaced: try again"));
            }
        }
        response
    }

    async fn dispatch(&self, operation: Operation, body: Body) -> Result<Response> {
        match operation {
            Operation::ListBuckets => return boxed(self.list_buckets()).await,
            Operation::CreateBucket => return boxed(self.create_bucket(body)).await,
            Operation::DeleteBucket => return boxed(self.delete_bucket()).await,
            _ => {}
        }
        let mut bucket = self.bucket(&self.head.bucket, operation.right()).await?;
        let pass = self.caller.pass.clone();
        let pass = pass.bound_to(&bucket.client, operation.right());
        bucket.guard_with(move || Ok(pass.check()?));
        let handling = match operation {
            Operation::GetObject | Operation::HeadObject => boxed(self.get_object(bucket)),
            Operation::GetObjectTagging => boxed(self.get_tagging(bucket)),
            Operation::PutObject => boxed(self.put_object(bucket, body)),
            Operation::CopyObject => boxed(self.copy_object(bucket)),
            Operation::DeleteObject => boxed(self.delete_object(bucket)),
            Operation::DeleteObjects => boxed(self.delete_objects(bucket, body)),
            Operation::ListObjects => boxed(self.list_objects(bucket)),
            Operation::ListObjectsV2 => boxed(self.list_objects_v2(bucket)),
            Operation::ListObjectVersions => boxed(self.list_versions(bucket)),
            Operation::ListMultipartUploads => boxed(self.list_uploads(bucket)),
            Operation::CreateMultipartUpload => boxed(self.create_upload(bucket)),
            Operation::UploadPart => boxed(self.upload_part(bucket, body)),
            Operation::UploadPartCopy => boxed(self.copy_part(bucket)),
            Operation::CompleteMultipartUpload => boxed(self.complete_upload(bucket, body)),
            Operation::AbortMultipartUpload => boxed(self.abort_upload(bucket)),
            Operation::ListParts => boxed(self.list_parts(bucket)),
            Operation::GetBucketCors => boxed(cors::get(bucket)),
            Operation::PutBucketCors => boxed(self.put_cors(bucket, body)),
            Operation::DeleteBucketCors => boxed(self.delete_cors(bucket)),
            Operation::HeadBucket
            | Operation::GetBucketAcl
            | Operation::GetBucketLocation
            | Operation::GetBucketVersioning => boxed(buckets::describe(bucket, operation)),
            Operation::ListBuckets | Operation::CreateBucket | Operation::DeleteBucket => {
                unreachable!("they were handled above")
            }
        };
        handling.await
    }

    /// The only way to a keyspace's keys, which checks the caller's right.
    async fn bucket(&self, name: &str, needed: Right) -> Result<Bucket> {
        let client = self
            .front
            .link
            .keyspace(name, &self.caller.rights, needed)?;
        let bucket = Bucket::new(&client, self.consistency);
        if client.keyspace_id().is_none_or(|it| client.is_merging(it)) {
            boxed(bucket.client.resolve_keyspace()).await?;
        }
        Ok(bucket)
    }

    /// Returns the body of an object or a part, and the memory for storing it.
    async fn content(&self, body: Body) -> Result<(Content, Reserved)> {
        let is_framed = ["content-length", "transfer-encoding"]
            .iter()
            .any(|it| self.head.header(it).is_some());
        if !is_framed && self.head.http.version < axum::http::Version::HTTP_2 {
            return Err(Code::MissingContentLength.because("send Content-Length"));
        }
        let content =
            payload::content(&self.head, body.source, body.signing, self.head.checksum()?)?;
        let reserved = self.reserve(content.len.unwrap_or(u64::MAX), 1).await?;
        Ok((content, reserved))
    }

    /// Reserves the memory for this many concurrent streams of a value.
    async fn reserve(&self, len: u64, streams: usize) -> Result<Reserved> {
        // Buffers double as they fill.
        let bytes = len.saturating_mul(2).clamp(16 << 10, STREAM_BYTES as u64) as usize * streams;
        Ok(if bytes <= Budget::LITTLE {
            self.budget.reserve(bytes).await?
        } else {
            self.budget.reserve_for_transfer(bytes).await?
        })
    }

    /// Reads an XML body. An empty one counts as an empty root.
    async fn document(
        &self,
        body: Body,
        root: &str,
        checksum: Option<Checksum>,
    ) -> Result<(Element, Reserved)> {
        let content = payload::content(&self.head, body.source, body.signing, checksum)?;
        let len = content.len.unwrap_or(u64::MAX).min(xml::MAX_BYTES as u64);
        let reserved = self
            .budget
            .reserve(Element::memory_for(len as usize))
            .await?;
        let bytes = content.collect(xml::MAX_BYTES).await?;
        let element = if bytes.is_empty() {
            Element::default()
        } else {
            Element::parse(&bytes, root)?
        };
        Ok((element, reserved))
    }
}
