//! `Conditions`: `If-Match` and `If-None-Match` on writes.

use dunlin_client::{Condition, Level, Stamp};
use dunlin_front::is_serial_off;
use serde::{Deserialize, Serialize};

use super::Bucket;
use crate::error::{Code, Error, Result};

/// The conditions of a write. Each is `*` or a list of ETags.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Conditions {
    pub if_match: Option<String>,
    pub if_none_match: Option<String>,
    /// The version that `if_match` means. A change of metadata keeps the ETag.
    #[serde(skip)]
    pub version: Option<Stamp>,
}

/// Returns whether a list has this ETag or `*`. Like S3, it accepts ETags without quotes.
pub fn matches_etag(list: &str, etag: &str) -> bool {
    list.split(',')
        .any(|it| ["*", etag].contains(&it.trim().trim_matches('"')))
}

impl Conditions {
    pub fn is_empty(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_none()
    }

    pub(super) fn only_create(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.as_deref() == Some("*")
    }
}

pub(super) fn failed() -> Error {
    Code::PreconditionFailed.because("the condition does not hold, so nothing was changed")
}

pub(super) fn conflict() -> Error {
    Code::ConditionalRequestConflict.because("other clients kept changing the object: try again")
}

impl Bucket {
    /// Fails if the keyspace cannot keep conditions.
    pub(super) async fn admit(&self, conditions: &Conditions) -> Result<()> {
        if !conditions.is_empty() && is_serial_off(&self.client) {
            // The name may have passed to another keyspace.
            Box::pin(self.client.resolve_keyspace()).await?;
            if is_serial_off(&self.client) {
                return Err(Error::unsupported(
                    "conditional writes in a keyspace with `--serial off`",
                ));
            }
        }
        Ok(())
    }

    /// Fails unless the conditions hold now. Returns the condition under which they still do.
    pub(super) async fn evaluate(
        &self,
        key: &str,
        conditions: &Conditions,
    ) -> Result<Option<Condition>> {
        if conditions.is_empty() {
            return Ok(None);
        }
        let Some(object) = self.read(key, Level::Quorum.into()).await? else {
            return match conditions.if_match {
                Some(_) => Err(Error::no_such_key()),
                None => Ok(Some(Condition::Absent)),
            };
        };
        let matches = |list: &str| matches_etag(list, &object.digests.etag);
        let holds = conditions.if_match.as_deref().is_none_or(matches)
            && conditions
                .version
                .is_none_or(|it| it == object.value.version)
            && !conditions.if_none_match.as_deref().is_some_and(matches);
        holds
            .then_some(Some(Condition::Version(object.value.version)))
            .ok_or_else(failed)
    }
}
