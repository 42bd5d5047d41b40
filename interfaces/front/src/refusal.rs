//! The errors of a front end itself, which have the same form as the cluster's.

pub(crate) use dunlin_client::Error;
use dunlin_client::{Counts, Status};
use dunlin_protocol::{Right, Rights};

/// Returns the error of a request that had no effect.
pub fn refusal(status: Status, message: impl Into<String>) -> Error {
    Error::Refused {
        status,
        message: message.into(),
        counts: Counts::default(),
    }
}

/// Fails unless `rights` allow access to the keys of a keyspace. Nobody reaches `system`, which
/// holds the key with which the cluster issues certificates.
pub fn authorize(rights: &Rights, keyspace: &str, needed: Right) -> Result<(), Error> {
    let checked = rights.check(keyspace, needed);
    checked.map_err(|missing| refusal(Status::Forbidden, missing.to_string()))?;
    if keyspace == "system" {
        let message = "the keyspace `system` cannot be used over HTTP, S3 or Redis";
        return Err(refusal(Status::Forbidden, message));
    }
    Ok(())
}
