//! PutObject, DeleteObject and DeleteObjects.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use dunlin_client::{boxed, join_all};
use dunlin_front::{Budget, Deadline, Reserved};

use super::response::{empty, keeping_alive, stored};
use super::{Body, Call};
use crate::error::{Code, Error, Result};
use crate::store::{Bucket, Conditions};
use crate::wire::operation::check_version;
use crate::wire::xml::{Element, Xml};

/// Maximum number of keys in DeleteObjects.
const MAX_DELETES: usize = 1_000;
/// Number of them that are in flight at once.
const CONCURRENT_DELETES: usize = 128;
/// After this time, the remaining keys are refused, so that the client still gets an answer.
const DELETES_TIMEOUT: Duration = Duration::from_secs(25);

impl Call {
    pub(super) async fn put_object(&self, bucket: Bucket, body: Body) -> Result<Response> {
        let (metadata, conditions) = (self.head.metadata()?, self.head.conditions());
        let (content, _reserved) = self.content(body).await?;
        Ok(stored(
            &bucket
                .put(&self.head.key, content, metadata, &conditions)
                .await?,
        ))
    }

    pub(super) async fn delete_object(&self, bucket: Bucket) -> Result<Response> {
        let conditions = self.head.conditions();
        let _reserved = reserve_for(&self.budget, &conditions).await?;
        bucket.delete(&self.head.key, &conditions).await?;
        Ok(empty(StatusCode::NO_CONTENT))
    }

    pub(super) async fn delete_objects(&self, bucket: Bucket, body: Body) -> Result<Response> {
        let (document, reserved) = self.document(body, "Delete", self.head.checksum()?).await?;
        let objects = Vec::from_iter(document.all("Object"));
        if !(1..=MAX_DELETES).contains(&objects.len()) {
            return Err(Code::MalformedXML.because(format!("list 1 to {MAX_DELETES} objects")));
        }
        for object in &objects {
            object.require("Key")?;
            if let Some(it) = object
                .children
                .iter()
                .find(|it| !["Key", "VersionId", "ETag"].contains(&&*it.name))
            {
                return Err(Error::unsupported(format!(
                    "<{}> in DeleteObjects",
                    it.name
                )));
            }
        }
        boxed(bucket.client.resolve_keyspace()).await?;
        let budget = self.budget.clone();
        let deleting = boxed(async move { Ok(delete_all(&bucket, &document, &budget).await) });
        keeping_alive(deleting, Some(reserved)).await
    }
}

async fn delete_all(bucket: &Bucket, document: &Element, budget: &Budget) -> Xml {
    let is_quiet = matches!(document.get("Quiet").map(str::trim), Some("true" | "1"));
    let (mut xml, deadline) = (Xml::new("DeleteResult"), Deadline::after(DELETES_TIMEOUT));
    for batch in Vec::from_iter(document.all("Object")).chunks(CONCURRENT_DELETES) {
        let deletes = batch.iter();
        let deletes = deletes.map(|it| boxed(delete_listed(bucket, it, budget, deadline)));
        for (object, result) in batch.iter().zip(join_all(deletes.collect()).await) {
            match result {
                Ok(()) if is_quiet => continue,
                Ok(()) => xml.begin("Deleted"),
                // The bucket existed a moment ago, or a stalled node has found an earlier one.
                Err(error) if error.code == Code::NoSuchBucket => {
                    let why = "the bucket was deleted or replaced meanwhile: try again";
                    xml.begin("Error").error(&Code::SlowDown.because(why))
                }
                Err(error) => xml.begin("Error").error(&error),
            };
            xml.optional("Key", object.get("Key"))
                .optional("VersionId", object.get("VersionId"))
                .end();
        }
    }
    xml
}

async fn delete_listed(
    bucket: &Bucket,
    object: &Element,
    budget: &Budget,
    deadline: Deadline,
) -> Result<()> {
    if deadline.left().is_zero() {
        return Err(Code::SlowDown.because("the keys before this one took too long: try again"));
    }
    check_version(object.get("VersionId"))?;
    let conditions = Conditions {
        if_match: object.get("ETag").map(Into::into),
        if_none_match: None,
        version: None,
    };
    let _reserved = reserve_for(budget, &conditions).await?;
    bucket.delete(object.require("Key")?, &conditions).await
}

/// Reserves memory for the value that a condition reads.
async fn reserve_for(budget: &Budget, conditions: &Conditions) -> Result<Reserved> {
    let bytes = if conditions.is_empty() {
        1
    } else {
        Budget::LITTLE
    };
    Ok(budget.reserve(bytes).await?)
}
