//! Turns the errors of the cluster into replies.

use dunlin_client::{Error, Retry, Status};

use crate::resp::Reply;

impl From<Error> for Reply {
    fn from(error: Error) -> Self {
        let status = error.status();
        let code = match status {
            _ if error.is_indefinite() => "UNKNOWN",
            _ if error.is_keyspace_changed() => "TRYAGAIN",
            Status::Forbidden => "NOPERM",
            Status::KeyspaceFull | Status::DiskFull => "OOM",
            // Every attempt of a compare-and-set lost.
            Status::PreconditionFailed => "TRYAGAIN",
            _ if status.is_transient() || status.retry() == Retry::FromStart => "TRYAGAIN",
            _ => "ERR",
        };
        // The cluster's own advice is about operation ids, which Redis clients cannot send.
        let text = match &error {
            Error::Indefinite(doubt) => format!(
                "the write may have been applied, or may be applied later. Its operation id is {}",
                doubt.op_id
            ),
            _ if status.retry() == Retry::WithNewId => "the write was not applied".to_owned(),
            _ => error.to_string(),
        };
        Self::Error(format!("{code} {status}: {text}").into())
    }
}

/// Returns the error of a command on several keys, of which one has failed with `error`.
pub(crate) fn partial(error: Reply) -> Reply {
    match error {
        Reply::Error(text) => Reply::Error(
            format!("UNKNOWN other keys may have been changed, but one failed with {text}").into(),
        ),
        other => other,
    }
}
