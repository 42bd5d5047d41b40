//! The lists of objects and of multipart uploads.

use std::borrow::Cow;

use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dunlin_client::KeyspaceId;
use dunlin_front::Reserved;
use percent_encoding::utf8_percent_encode;

use super::Call;
use super::response::held;
use crate::error::{Code, Result};
use crate::store::{Bucket, Listing, Page, Summary};
use crate::wire::dates;
use crate::wire::head::PATH;
use crate::wire::xml::Xml;

/// Maximum number of items in a page.
pub(super) const MAX_ITEMS: usize = 1_000;
/// Memory for a scan page, the list, and its document.
pub(super) const LIST_BYTES: usize = 4 << 20;

impl Call {
    pub(super) async fn list_objects_v2(&self, mut bucket: Bucket) -> Result<Response> {
        let (mut listing, reserved) = self.listing("max-keys").await?;
        // Tests for a folder ask for so few keys, and ignore IsTruncated.
        listing.may_be_empty = listing.limit > 10;
        listing.start_after(self.head.text("start-after"));
        let token = self.head.parameter("continuation-token");
        if let Some(token) = token.filter(|it| !it.is_empty()) {
            let (keyspace, after) = parse_token(token).ok_or_else(|| {
                Code::InvalidArgument
                    .because("the continuation token is not from a list: pass it on unchanged")
            })?;
            // After a swap of names, the list must not continue in the other keyspace.
            bucket.client = bucket.client.pinned_to(keyspace);
            listing.after = after;
        }
        let page = bucket.list(&listing).await?;
        let mut xml = self.begin_objects("ListBucketResult", &listing, &page);
        xml.field("Prefix", &self.shown(listing.prefix))
            .field("KeyCount", &page.count());
        xml.optional(
            "StartAfter",
            self.head.parameter("start-after").map(|it| self.shown(it)),
        );
        xml.optional("ContinuationToken", token);
        let next = bucket.client.keyspace_id().zip(page.next.as_deref());
        xml.optional(
            "NextContinuationToken",
            next.map(|(id, after)| token_of(id, after)),
        );
        for (key, object) in &page.items {
            self.add_object(xml.begin("Contents"), key, object);
            if self.head.text("fetch-owner") == "true" {
                xml.owner("Owner");
            }
            xml.end();
        }
        Ok(self.end_list(xml, &page.prefixes, reserved))
    }

    pub(super) async fn list_objects(&self, bucket: Bucket) -> Result<Response> {
        let (mut listing, reserved) = self.listing("max-keys").await?;
        listing.start_after(self.head.text("marker"));
        let page = bucket.list(&listing).await?;
        let mut xml = self.begin_objects("ListBucketResult", &listing, &page);
        xml.field("Prefix", &self.shown(listing.prefix))
            .field("Marker", &self.shown(self.head.text("marker")));
        xml.optional("NextMarker", self.next_marker(&page));
        for (key, object) in &page.items {
            self.add_object(xml.begin("Contents"), key, object);
            xml.owner("Owner").end();
        }
        Ok(self.end_list(xml, &page.prefixes, reserved))
    }

    pub(super) async fn list_versions(&self, bucket: Bucket) -> Result<Response> {
        let (mut listing, reserved) = self.listing("max-keys").await?;
        listing.start_after(self.head.text("key-marker"));
        let page = bucket.list(&listing).await?;
        let mut xml = self.begin_objects("ListVersionsResult", &listing, &page);
        self.add_key_markers(&mut xml, &page);
        xml.field("VersionIdMarker", &self.head.text("version-id-marker"));
        xml.optional("NextVersionIdMarker", page.next.is_some().then_some("null"));
        for (key, object) in &page.items {
            self.add_object(xml.begin("Version"), key, object);
            xml.field("VersionId", &"null")
                .field("IsLatest", &true)
                .owner("Owner")
                .end();
        }
        Ok(self.end_list(xml, &page.prefixes, reserved))
    }

    pub(super) async fn list_uploads(&self, bucket: Bucket) -> Result<Response> {
        let (listing, reserved) = self.listing("max-uploads").await?;
        let (limit, id) = (listing.limit, self.head.text("upload-id-marker"));
        let page = bucket
            .uploads(listing, self.head.text("key-marker"), id)
            .await?;
        let mut xml = Xml::new("ListMultipartUploadsResult");
        xml.field("Bucket", &self.head.bucket)
            .field("MaxUploads", &limit);
        xml.field("IsTruncated", &page.next.is_some())
            .field("UploadIdMarker", &id);
        self.add_key_markers(&mut xml, &page);
        let last = page.items.last().filter(|_| page.next.is_some());
        xml.optional("NextUploadIdMarker", last.map(|(_, id)| id));
        for (key, id) in &page.items {
            xml.begin("Upload")
                .field("Key", &self.shown(key))
                .field("UploadId", id);
            xml.field("Initiated", &dates::iso(id.wall()))
                .field("StorageClass", &"STANDARD");
            xml.owner("Initiator").owner("Owner").end();
        }
        Ok(self.end_list(xml, &page.prefixes, reserved))
    }

    async fn listing(&self, limit: &str) -> Result<(Listing<'_>, Reserved)> {
        if !["", "url"].contains(&self.head.text("encoding-type")) {
            return Err(Code::InvalidArgument.because("encoding-type must be `url`"));
        }
        let listing = Listing {
            prefix: self.head.text("prefix"),
            delimiter: self.head.text("delimiter"),
            limit: self.head.limit(limit, MAX_ITEMS)?,
            ..Listing::default()
        };
        Ok((listing, self.budget.reserve(LIST_BYTES).await?))
    }

    /// Encodes a key or a prefix as the client has asked.
    fn shown<'a>(&self, key: &'a str) -> Cow<'a, str> {
        if self.head.text("encoding-type") == "url" {
            utf8_percent_encode(key, PATH).into()
        } else {
            key.into()
        }
    }

    fn next_marker<'a, T>(&self, page: &'a Page<T>) -> Option<Cow<'a, str>> {
        page.last()
            .filter(|_| page.next.is_some())
            .map(|it| self.shown(it))
    }

    fn begin_objects(
        &self,
        root: &'static str,
        listing: &Listing<'_>,
        page: &Page<Summary>,
    ) -> Xml {
        let mut xml = Xml::new(root);
        xml.field("Name", &self.head.bucket)
            .field("MaxKeys", &listing.limit)
            .field("IsTruncated", &page.next.is_some());
        xml
    }

    fn add_key_markers<T>(&self, xml: &mut Xml, page: &Page<T>) {
        xml.field("Prefix", &self.shown(self.head.text("prefix")));
        xml.field("KeyMarker", &self.shown(self.head.text("key-marker")));
        xml.optional("NextKeyMarker", self.next_marker(page));
    }

    fn add_object(&self, xml: &mut Xml, key: &str, object: &Summary) {
        xml.field("Key", &self.shown(key))
            .field("LastModified", &dates::iso(object.modified));
        xml.etag(&object.digests.etag)
            .field("Size", &object.len)
            .field("StorageClass", &"STANDARD");
    }

    fn end_list(&self, mut xml: Xml, prefixes: &[String], reserved: Reserved) -> Response {
        for prefix in prefixes {
            xml.begin("CommonPrefixes")
                .field("Prefix", &self.shown(prefix))
                .end();
        }
        let given = |name| self.head.parameter(name).filter(|it| !it.is_empty());
        xml.optional("Delimiter", given("delimiter").map(|it| self.shown(it)));
        xml.optional("EncodingType", given("encoding-type"));
        held(xml, reserved)
    }
}

fn token_of(keyspace: KeyspaceId, after: &[u8]) -> String {
    format!("{}.{}", keyspace.0, URL_SAFE_NO_PAD.encode(after))
}

fn parse_token(token: &str) -> Option<(KeyspaceId, Vec<u8>)> {
    let (keyspace, after) = token.split_once('.')?;
    Some((
        KeyspaceId(keyspace.parse().ok()?),
        URL_SAFE_NO_PAD.decode(after).ok()?,
    ))
}
