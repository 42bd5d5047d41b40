//! `Observer`: learns about the operations of a client and their answers.

use std::fmt;

use dunlin_protocol::message::ScanRequest;
use dunlin_protocol::{Consistency, OpId, Operation, Outcome};

use crate::error::Error;

/// Learns about each operation of a client, for example to record a history.
///
/// The methods are called within the operation, so they must return quickly.
pub trait Observer: fmt::Debug + Send + Sync {
    /// Called when an operation begins. The observer returns a number of its choice, which
    /// [`ended`](Self::ended) gets when the operation ends.
    fn began(&self, operation: &Operation) -> u64;

    /// Called in place of [`began`](Self::began) for a level that knows of regions. The operation
    /// has a level that promises no more.
    fn began_at(&self, operation: &Operation, consistency: Consistency) -> u64 {
        let _ = consistency;
        self.began(operation)
    }

    /// Called when the operation with this number has ended. Not called if the caller drops the
    /// future of the request.
    fn ended(&self, number: u64, op_id: OpId, outcome: &Outcome);

    /// Called when a scan asks for a page. Like [`began`](Self::began).
    fn page_began(&self, scan: &ScanRequest) -> u64;

    /// Called when this page has arrived, with its number of keys, or has failed. Like
    /// [`ended`](Self::ended).
    fn page_ended(&self, number: u64, keys: Result<usize, &Error>);
}
