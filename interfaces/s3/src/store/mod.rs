//! S3's objects, lists and multipart uploads, as operations of a client.
//!
//! This part knows no HTTP, and takes time only from tokio and the cluster.

mod checksum;
mod completion;
mod conditions;
mod content;
mod cors;
mod deletion;
mod listing;
mod markers;
mod object;
mod upload;
mod writing;

use std::fmt;
use std::sync::Arc;

use dunlin_client::{Client, Consistency, Level};
use dunlin_front::{Levels, is_serial_off};

use crate::error::Result;

pub use checksum::{Algorithm, Checksum};
pub use completion::{Completion, ListedPart};
pub use conditions::{Conditions, matches_etag};
pub use content::{Content, Piece};
pub use cors::CorsRule;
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
    guard: Guard,
}

/// Fails once a request has lost its rights.
#[derive(Clone)]
struct Guard(Arc<dyn Fn() -> Result<()> + Send + Sync>);

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Guard")
    }
}

impl Bucket {
    /// Uses the client's keyspace. Conditions are serial at any `consistency`.
    pub fn new(client: &Client, consistency: Option<Consistency>) -> Self {
        Self {
            client: client.pinned().refusing_merging(),
            min_part_len: 5 << 20,
            levels: Levels::new(consistency),
            guard: Guard(Arc::new(|| Ok(()))),
        }
    }

    /// Makes long work stop when `check` fails. It is also called before each change of an object.
    pub fn guard_with(&mut self, check: impl Fn() -> Result<()> + Send + Sync + 'static) {
        self.guard = Guard(Arc::new(check));
    }

    fn check_rights(&self) -> Result<()> {
        self.guard.0()
    }

    /// The level for writes of internal keys, which any node or region may read next.
    fn internal_level(&self) -> Option<Consistency> {
        if is_serial_off(&self.client) {
            Level::Quorum.into()
        } else {
            Level::Serial.into()
        }
    }
}
