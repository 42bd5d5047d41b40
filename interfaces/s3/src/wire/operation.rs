//! `Operation`: which call a request is, and whether Dunlin can do all that it asks.

use dunlin_protocol::Right;

use super::head::Head;
use crate::error::{Code, Error, Result};

macro_rules! operations {
    ($($name:ident: $right:ident $parameters:literal,)*) => {
        /// A supported call.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) enum Operation {
            $($name,)*
        }

        impl Operation {
            pub(crate) fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }

            /// Returns the right that it needs for its bucket.
            pub(crate) fn right(self) -> Right {
                match self { $(Self::$name => Right::$right,)* }
            }

            fn takes(self, parameter: &str) -> bool {
                match self { $(Self::$name => $parameters,)* }.split(' ').any(|it| it == parameter)
            }
        }
    };
}

operations! {
    ListBuckets: Read "prefix max-buckets continuation-token bucket-region",
    HeadBucket: Read "",
    CreateBucket: Write "",
    DeleteBucket: Admin "",
    GetBucketLocation: Read "location",
    GetBucketVersioning: Read "versioning",
    GetBucketAcl: Read "acl",
    GetBucketCors: Read "cors",
    PutBucketCors: Admin "cors",
    DeleteBucketCors: Admin "cors",
    ListObjects: Read "prefix delimiter max-keys encoding-type marker",
    ListObjectsV2: Read "list-type prefix delimiter max-keys encoding-type continuation-token \
        start-after fetch-owner",
    ListObjectVersions: Read "versions prefix delimiter max-keys encoding-type key-marker \
        version-id-marker",
    ListMultipartUploads: Read "uploads prefix delimiter max-uploads encoding-type key-marker \
        upload-id-marker",
    DeleteObjects: Write "delete",
    GetObject: Read "versionId partNumber",
    HeadObject: Read "versionId partNumber",
    GetObjectTagging: Read "tagging versionId",
    PutObject: Write "",
    CopyObject: Write "",
    DeleteObject: Write "versionId",
    CreateMultipartUpload: Write "uploads",
    UploadPart: Write "uploadId partNumber",
    UploadPartCopy: Write "uploadId partNumber",
    CompleteMultipartUpload: Write "uploadId",
    AbortMultipartUpload: Write "uploadId",
    ListParts: Read "uploadId max-parts part-number-marker",
}

/// How the headers of missing features begin after `x-amz-`, and the values that ask for nothing.
const UNSUPPORTED: &[(&str, &[&str])] = &[
    ("acl", &["private", "bucket-owner-full-control"]),
    ("bucket-object-lock-", &["false", "False"]),
    ("copy-source-server-side-encryption", &[]),
    ("expected-bucket-owner", &["dunlin"]),
    ("grant-", &[]),
    ("if-match-", &[]),
    ("mfa", &[]),
    ("object-lock-", &["OFF"]),
    ("object-ownership", &["BucketOwnerEnforced"]),
    ("server-side-encryption", &["false"]),
    ("source-expected-bucket-owner", &["dunlin"]),
    ("storage-class", &["STANDARD"]),
    ("tagging-directive", &["COPY", "REPLACE"]),
    ("tagging", &[]),
    ("website-redirect-location", &[]),
    ("write-offset-bytes", &[]),
];

impl Operation {
    pub(crate) fn of(head: &Head) -> Result<Self> {
        let unknown = || Error::unsupported(format!("this {} request", head.http.method));
        let operation = Self::route(head).ok_or_else(unknown)?;
        operation.check_parameters(head)?;
        operation.check_headers(head)?;
        Ok(operation)
    }

    fn route(head: &Head) -> Option<Self> {
        let has = |name| head.parameter(name).is_some();
        let method = head.http.method.as_str();
        if head.bucket.is_empty() {
            return (method == "GET").then_some(Self::ListBuckets);
        }
        if head.key.is_empty() {
            return Some(match method {
                "GET" if has("location") => Self::GetBucketLocation,
                "GET" if has("versioning") => Self::GetBucketVersioning,
                "GET" if has("acl") => Self::GetBucketAcl,
                "GET" if has("cors") => Self::GetBucketCors,
                "PUT" if has("cors") => Self::PutBucketCors,
                "DELETE" if has("cors") => Self::DeleteBucketCors,
                "GET" if has("versions") => Self::ListObjectVersions,
                "GET" if has("uploads") => Self::ListMultipartUploads,
                "GET" if head.text("list-type") == "2" => Self::ListObjectsV2,
                "GET" => Self::ListObjects,
                "HEAD" => Self::HeadBucket,
                "PUT" => Self::CreateBucket,
                "DELETE" => Self::DeleteBucket,
                "POST" if has("delete") => Self::DeleteObjects,
                _ => return None,
            });
        }
        let copies = head.header("x-amz-copy-source").is_some();
        Some(match (method, has("uploadId")) {
            ("GET", true) => Self::ListParts,
            ("GET", false) if has("tagging") => Self::GetObjectTagging,
            ("GET", false) => Self::GetObject,
            ("HEAD", false) => Self::HeadObject,
            ("PUT", true) if copies => Self::UploadPartCopy,
            ("PUT", true) => Self::UploadPart,
            ("PUT", false) if copies => Self::CopyObject,
            ("PUT", false) => Self::PutObject,
            ("DELETE", true) => Self::AbortMultipartUpload,
            ("DELETE", false) => Self::DeleteObject,
            ("POST", true) => Self::CompleteMultipartUpload,
            ("POST", false) if has("uploads") => Self::CreateMultipartUpload,
            _ => return None,
        })
    }

    /// An unknown parameter may name another call: `DELETE /b?policy` must not drop the bucket.
    /// Reads tolerate those with a value, such as cache busters.
    fn check_parameters(self, head: &Head) -> Result<()> {
        for (name, value) in &head.query {
            let is_harmless =
                head.http.method.is_safe() && (!value.is_empty() || name.starts_with("response-"));
            if !(self.takes(name)
                || is_harmless
                || name.starts_with("x-")
                || name.starts_with("X-"))
            {
                return Err(Error::unsupported(format!(
                    "{} with ?{name}",
                    head.http.method
                )));
            }
        }
        check_version(head.parameter("versionId"))
    }

    fn check_headers(self, head: &Head) -> Result<()> {
        // The CRT repeats an upload's condition in all its calls. The completion enforces it.
        let is_conditional = head.parameter("uploadId").is_some()
            || matches!(
                self,
                Self::PutObject
                    | Self::CopyObject
                    | Self::DeleteObject
                    | Self::CreateMultipartUpload
            );
        for (name, value) in &head.http.headers {
            let is_refused = match name.as_str() {
                "if-match" | "if-none-match" => !(is_conditional || head.http.method.is_safe()),
                "if-unmodified-since" | "if-modified-since" | "content-range" => {
                    !head.http.method.is_safe()
                }
                "x-amz-copy-source-range" => self != Self::UploadPartCopy,
                name => name.strip_prefix("x-amz-").is_some_and(|name| {
                    let feature = UNSUPPORTED
                        .iter()
                        .find(|(start, _)| name.starts_with(start));
                    feature.is_some_and(|(_, allowed)| {
                        !value.is_empty() && !allowed.iter().any(|it| value == it)
                    })
                }),
            };
            if is_refused {
                return Err(Error::unsupported(format!(
                    "{name} as sent with {}: leave it out",
                    self.name()
                )));
            }
        }
        Ok(())
    }
}

/// Fails for any version but the only one.
pub(crate) fn check_version(version: Option<&str>) -> Result<()> {
    match version {
        None | Some("" | "null") => Ok(()),
        Some(_) => Err(Code::NoSuchVersion
            .because("buckets have no versioning, so the only version is `null`")),
    }
}
