//! S3's objects, lists and multipart uploads, as operations of a client.
//!
//! This part knows no HTTP, and takes time only from tokio and the cluster.

mod checksum;
mod completion;
mod conditions;
mod content;
mod listing;
mod object;
mod upload;
mod writing;

use dunlin_client::{Client, Consistency};
use dunlin_front::Levels;

pub use checksum::{Algorithm, Checksum};
pub use completion::{Completion, ListedPart};
pub use conditions::{Conditions, matches_etag};
pub use content::{Content, Piece};
pub use listing::{Listing, Page, Summary};
pub use object::{Digests, Object, attribute_of, header_of};
pub use upload::{ChecksumPlan, MAX_PARTS, Upload};

/// A keyspace as a bucket, for one request.
#[derive(Clone, Debug)]
pub struct Bucket {
    /// It is pinned, so that all steps of a request use the same keyspace.
    pub client: Client,
    /// Minimum length of all parts but the last. Only tests change it.
    pub min_part_len: u64,
    levels: Levels,
}

impl Bucket {
    /// Uses the client's keyspace. Conditions are serial at any `consistency`.
    pub fn new(client: &Client, consistency: Option<Consistency>) -> Self {
        Self {
            client: client.pinned(),
            min_part_len: 5 << 20,
            levels: Levels::new(consistency),
        }
    }
}
