//! The operations on buckets, which are keyspaces.

use axum::http::StatusCode;
use axum::response::Response;
use dunlin_client::{Status, boxed};
use dunlin_front::{AuditEntry, Boxed, authorize};
use dunlin_protocol::Right;

use super::response::{detached, empty, set};
use super::{Body, Call};
use crate::error::{Code, Error, Result};
use crate::store::Bucket;
use crate::wire::dates;
use crate::wire::operation::Operation;
use crate::wire::xml::Xml;

const MAX_BUCKETS: usize = 10_000;

/// Answers the questions whose answer is the same for every bucket.
pub(super) async fn describe(bucket: Bucket, operation: Operation) -> Result<Response> {
    bucket.client.resolve_keyspace().await?;
    let mut response = match operation {
        Operation::GetBucketLocation => Xml::new("LocationConstraint").into_response(),
        Operation::GetBucketVersioning => Xml::new("VersioningConfiguration").into_response(),
        Operation::GetBucketAcl => {
            let mut xml = Xml::new("AccessControlPolicy");
            xml.owner("Owner").begin("AccessControlList").begin("Grant");
            xml.grantee().field("Permission", &"FULL_CONTROL");
            xml.into_response()
        }
        _ => Response::default(),
    };
    set(&mut response, "x-amz-bucket-region", "us-east-1");
    Ok(response)
}

impl Call {
    pub(super) async fn list_buckets(&self) -> Result<Response> {
        let limit = self.head.limit("max-buckets", MAX_BUCKETS)?.max(1);
        let client = self.front.link.client()?;
        let topology = client.refresh_topology().await?;
        let buckets = topology
            .live_keyspaces()
            .filter(|it| !client.is_merging(it.id));
        let mut names = Vec::from_iter(buckets.map(|it| &*it.name).filter(|name| {
            authorize(&self.caller.rights, name, Right::Read).is_ok()
                && name.starts_with(self.head.text("prefix"))
                && *name > self.head.text("continuation-token")
        }));
        names.sort_unstable();
        let mut xml = Xml::new("ListAllMyBucketsResult");
        xml.owner("Owner")
            .optional("Prefix", self.head.parameter("prefix"));
        xml.optional(
            "ContinuationToken",
            (names.len() > limit).then(|| names[limit - 1]),
        );
        xml.begin("Buckets");
        for name in names.iter().take(limit) {
            let created = topology
                .keyspace_named(name)
                .and_then(|it| client.created_at(it.id));
            let created = created.or(client.cluster_time()).unwrap_or_default();
            xml.begin("Bucket")
                .field("Name", name)
                .field("CreationDate", &dates::iso(created))
                .end();
        }
        Ok(xml.into_response())
    }

    pub(super) async fn create_bucket(&self, body: Body) -> Result<Response> {
        let (name, client) = (&self.head.bucket, self.front.link.client()?);
        let exists = || Code::BucketAlreadyOwnedByYou.because("the bucket exists already");
        let may_write = authorize(&self.caller.rights, name, Right::Write);
        // Tools create their bucket before each run, which is no attempt at a change.
        if may_write.is_ok()
            && client
                .refresh_topology()
                .await?
                .keyspace_named(name)
                .is_some()
        {
            // This refuses a merging keyspace.
            self.bucket(name, Right::Write).await?;
            return Err(exists());
        }
        self.audited(
            "keyspace.create",
            boxed(async {
                may_write?;
                authorize(&self.caller.rights, "*", Right::Admin)?;
                check_name(name)?;
                if Bucket::is_being_deleted(&client, name) {
                    return Err(Code::OperationAborted.because("it is being deleted: try again"));
                }
                let (document, _reserved) = self
                    .document(body, "CreateBucketConfiguration", self.head.checksum()?)
                    .await?;
                if let Some(it) = document.children.iter().find(|it| !it.children.is_empty()) {
                    return Err(Error::unsupported(format!("<{}> in CreateBucket", it.name)));
                }
                match client.create_keyspace(name, &[]).await {
                    Err(error)
                        if error.status() == Status::PreconditionFailed
                            && client.topology().keyspace_named(name).is_some() =>
                    {
                        Err(exists())
                    }
                    created => Ok(created?),
                }
            }),
        )
        .await?;
        let mut response = Response::default();
        set(&mut response, "location", &format!("/{name}"));
        Ok(response)
    }

    pub(super) async fn delete_bucket(&self) -> Result<Response> {
        let name = &self.head.bucket;
        self.audited(
            "keyspace.drop",
            boxed(async {
                let bucket = self.bucket(name, Operation::DeleteBucket.right()).await?;
                // A disconnect must not leave the bucket without its name.
                detached(boxed(async move { bucket.delete_if_empty().await })).await
            }),
        )
        .await?;
        Ok(empty(StatusCode::NO_CONTENT))
    }

    pub(super) async fn audited(
        &self,
        action: &'static str,
        change: Boxed<'_, Result<()>>,
    ) -> Result<()> {
        let entry = AuditEntry::begin(
            "s3",
            action,
            &self.head.bucket,
            &self.caller.name,
            Some(self.remote),
        );
        let result = change.await;
        match &result {
            Ok(()) => entry.succeed(),
            Err(error) => entry.fail(error.status.code(), &error.message),
        }
        result
    }
}

/// Applies S3's rules, which are stricter than the rules for keyspaces.
fn check_name(name: &str) -> Result<()> {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.trim_matches('-') == label
            && label
                .bytes()
                .all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    if (3..=63).contains(&name.len())
        && name.split('.').all(is_label)
        && name.parse::<std::net::Ipv4Addr>().is_err()
    {
        return Ok(());
    }
    Err(Code::InvalidBucketName.because(
        "a bucket name is a DNS name of 3 to 63 lowercase letters, digits, hyphens and dots",
    ))
}
