//! `CorsRule`: which web pages may use a bucket. An internal key of the bucket holds its rules.

use std::time::Duration;

use dunlin_protocol::Version;
use dunlin_protocol::system::CORS;
use serde::{Deserialize, Serialize};

use super::Bucket;
use super::writing::settle;
use crate::error::{Code, Error, Result};

/// A rule as in PutBucketCors. Origins and headers may have one `*`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CorsRule {
    pub id: Option<String>,
    pub origins: Vec<String>,
    pub methods: Vec<String>,
    pub headers: Vec<String>,
    pub exposed: Vec<String>,
    pub max_age_seconds: Option<u32>,
}

impl CorsRule {
    /// How long a node may use the rules that it has read.
    pub const CACHED_FOR: Duration = Duration::from_secs(1);

    /// Returns whether it allows a request with the headers in a comma-separated list.
    pub fn allows(&self, origin: &str, method: &str, headers: &str) -> bool {
        let mut headers = headers.split(',').map(str::trim);
        matches(&self.origins, origin)
            && self.methods.iter().any(|it| it == method)
            && headers.all(|it| it.is_empty() || matches(&self.headers, it))
    }
}

fn matches(patterns: &[String], text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let mut patterns = patterns.iter().map(|it| it.to_ascii_lowercase());
    patterns.any(|pattern| match pattern.split_once('*') {
        Some((start, end)) => text.strip_prefix(start).is_some_and(|it| it.ends_with(end)),
        None => pattern == text,
    })
}

impl Bucket {
    pub async fn cors(&self) -> Result<Vec<CorsRule>> {
        let level = self.levels.read(&self.client);
        let Some(found) = self.client.get(CORS).consistency(level).await? else {
            return Ok(Vec::new());
        };
        rmp_serde::from_slice(&found.value).map_err(|error| {
            Code::InternalError.because(format!("the CORS rules are malformed: {error}"))
        })
    }

    /// Replaces the rules. Returns once no node has the earlier ones in its cache.
    pub async fn set_cors(&self, rules: &[CorsRule]) -> Result<()> {
        self.client.resolve_keyspace().await?;
        if self.client.cluster_version() < Version::FRONT_ENDS {
            return Err(Error::unsupported("CORS before `dunlin upgrade finish`"));
        }
        let write = if rules.is_empty() {
            self.client.delete(CORS)
        } else {
            let value = rmp_serde::to_vec(rules).expect("writing to memory cannot fail");
            self.client.put(CORS, value).ttl(Duration::ZERO)
        };
        settle(write.consistency(self.internal_level())).await?;
        tokio::time::sleep(CorsRule::CACHED_FOR).await;
        Ok(())
    }
}
