//! `Object`: a value as S3 sees it, and the attributes that hold its metadata.

use std::borrow::Cow;

use dunlin_client::{Attributes, Consistency, Download, Entry, IntoBytes, Stamp, Write};
use serde::{Deserialize, Serialize};

use super::{Algorithm, Bucket, Checksum};
use crate::error::Result;
use crate::hex;

const REDIS_TYPE: &str = "redis-type";
/// Holds `ETAG LENGTH HASH`, optionally followed by `ALGORITHM CHECKSUM` and by `PART LENGTH`. The
/// length and the start of the BLAKE3 tie the digests to their value.
const DIGESTS: &str = Attributes::S3_DIGESTS;
const PART: &str = " PART ";
/// Holds the id of the multipart upload that created the object.
pub(super) const UPLOAD: &str = "s3-upload";
/// Headers that are stored under their own names.
const KEPT: [&str; 6] = [
    "content-type",
    "content-encoding",
    "content-language",
    "content-disposition",
    "cache-control",
    "expires",
];
const META: &str = "x-amz-meta-";

/// The ETag, without quotes, and the checksum of a value.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Digests {
    pub etag: String,
    pub checksum: Option<Checksum>,
}

/// An object that was found.
#[derive(Debug)]
pub struct Object {
    pub digests: Digests,
    pub value: Download,
}

impl Digests {
    /// Reads the digests of a listed key. A list has no hashes, but writes drop stale digests.
    pub fn of_entry(entry: &Entry) -> Self {
        Self::stored(&entry.attributes, entry.value_len, None)
            .unwrap_or_else(|| Self::of_version(entry.version))
    }

    /// The suffix keeps clients from taking this ETag for an MD5.
    fn of_version(version: Stamp) -> Self {
        Self {
            etag: format!("{:032x}-1", version.to_bits()),
            checksum: None,
        }
    }

    fn stored(attributes: &Attributes, len: u64, hash: Option<&[u8; 32]>) -> Option<Self> {
        let mut words = attribute(attributes, DIGESTS)?.split(' ');
        let etag = words.next()?.to_owned();
        let has_len = words.next()?.parse() == Ok(len);
        let start = hex::decode::<12>(words.next()?)?;
        let checksum = words.next().zip(words.next()).and_then(|(name, value)| {
            Some(Checksum {
                algorithm: Algorithm::parse(name).ok()?,
                value: value.to_owned(),
            })
        });
        let is_valid = has_len
            && hash.is_none_or(|it| it.starts_with(&start))
            && etag.bytes().all(|it| it.is_ascii_hexdigit() || it == b'-');
        is_valid.then_some(Self { etag, checksum })
    }

    /// Adds the digests and `metadata` to the put of their value, and the length of its parts.
    pub(super) fn attach(
        &self,
        write: Write,
        metadata: Attributes,
        part_len: Option<u64>,
    ) -> Write {
        let (len, hash) = write.value_digest().expect("it is a put");
        let mut text = format!("{} {len} {}", self.etag, hex::encode(&hash[..12]));
        if let Some(Checksum { algorithm, value }) = &self.checksum {
            text = format!("{text} {} {value}", algorithm.name());
        }
        text.extend(part_len.map(|it| format!("{PART}{it}")));
        let write = metadata
            .0
            .into_iter()
            .fold(write, |write, (name, value)| write.attribute(name, value));
        write.attribute(DIGESTS, text)
    }
}

impl Object {
    /// Returns the id of the multipart upload that created it.
    pub fn upload_id(&self) -> Option<&str> {
        attribute(&self.value.attributes, UPLOAD)
    }

    /// Returns the length of all parts but the last, if it was uploaded in such parts.
    pub fn part_len(&self) -> Option<u64> {
        let text = attribute(&self.value.attributes, DIGESTS)?;
        let (_, len) = text.strip_prefix(&self.digests.etag)?.split_once(PART)?;
        len.parse().ok().filter(|it| *it > 0)
    }

    /// Adds the type of a Redis collection, which S3 clients cannot see, to a copy's new metadata.
    pub fn with_type(&self, mut metadata: Attributes) -> Attributes {
        let all = self.value.attributes.0.iter();
        (metadata.0).extend(all.filter(|(name, _)| name == REDIS_TYPE).cloned());
        metadata
    }

    /// Returns the attributes that a copy inherits.
    pub fn metadata(&self) -> Attributes {
        let all = self.value.attributes.0.iter();
        Attributes(
            all.filter(|(name, _)| ![DIGESTS, UPLOAD, Attributes::LOCK_HOLDER].contains(&&**name))
                .cloned()
                .collect(),
        )
    }
}

impl Bucket {
    /// Finds an object. The chunks of a large one are fetched only when it is read.
    pub async fn get(&self, key: &str) -> Result<Option<Object>> {
        self.read(key, self.levels.read(&self.client)).await
    }

    /// Like [`get`](Self::get), for the source of a copy.
    pub async fn source(&self, key: &str) -> Result<Option<Object>> {
        self.read(key, self.levels.read_before_write(&self.client))
            .await
    }

    pub(super) async fn read(
        &self,
        key: impl IntoBytes,
        level: Option<Consistency>,
    ) -> Result<Option<Object>> {
        let found = self.client.get_stream(key).consistency(level).await?;
        Ok(found.map(|value| Object {
            digests: Digests::stored(&value.attributes, value.len, Some(&value.hash))
                .unwrap_or_else(|| Digests::of_version(value.version)),
            value,
        }))
    }
}

pub(super) fn attribute<'a>(attributes: &'a Attributes, name: &str) -> Option<&'a str> {
    attributes
        .0
        .iter()
        .find(|(it, _)| it == name)
        .map(|(_, value)| &**value)
}

/// Returns the attribute that stores a header, if any. User metadata loses its prefix, unless the
/// rest means something else.
pub fn attribute_of(header: &str) -> Option<&str> {
    match header.strip_prefix(META) {
        Some(name) if name.is_empty() || is_internal(name) || has_own_name(name) => Some(header),
        Some(name) => Some(name),
        None => KEPT.contains(&header).then_some(header),
    }
}

/// The inverse of [`attribute_of`].
pub fn header_of(attribute: &str) -> Option<Cow<'_, str>> {
    if has_own_name(attribute) {
        return Some(attribute.into());
    }
    (!is_internal(attribute)).then(|| format!("{META}{attribute}").into())
}

fn has_own_name(attribute: &str) -> bool {
    KEPT.contains(&attribute) || attribute.starts_with(META)
}

fn is_internal(attribute: &str) -> bool {
    [DIGESTS, UPLOAD, Attributes::LOCK_HOLDER, REDIS_TYPE].contains(&attribute)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_metadata_survives_and_never_poses_as_something_else() {
        for name in [
            "a",
            "",
            "content-type",
            "s3-etag",
            "lock-holder",
            "x-amz-meta-a",
        ] {
            let header = format!("{META}{name}");
            let attribute = attribute_of(&header).unwrap();
            assert_eq!(attribute == name, name == "a");
            assert_eq!(header_of(attribute).unwrap(), header);
        }
    }
}
