//! Makes an operation with the client library.

use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Cell, Client, Consistency, Error, Found, Write, Written};
use dunlin_protocol::phrase::SUPERSEDED;
use dunlin_protocol::{Action, Content, Edit, Expiry, Key, Mutation, OpId, Outcome, Status};

use crate::trial::journal::op_record::Intent;

/// How a call of the client library ended.
pub(in crate::trial) struct Ended {
    pub(in crate::trial) outcome: Outcome,
    pub(in crate::trial) op_id: OpId,
}

/// Sends an operation. `op_id` is zero if the library generates the id.
pub(in crate::trial) async fn call(
    client: &Client,
    key: &Key,
    intent: &Intent,
    op_id: OpId,
    timeout: Duration,
) -> Ended {
    let key = Bytes::copy_from_slice(key.as_bytes());
    match write_for(client, key.clone(), intent, op_id) {
        Some(write) => write_ended(write.timeout(timeout).await),
        None => read_ended(
            client
                .get(key)
                .consistency(level_of(client, intent))
                .timeout(timeout)
                .await,
        ),
    }
}

/// Returns the level to name, unless it is the keyspace's default.
pub(super) fn level_of(client: &Client, intent: &Intent) -> Option<Consistency> {
    let defaults = client.keyspace_id().map(|id| client.default_levels(id));
    let default = defaults.and_then(|it| intent.action.regional_default(it));
    Some(intent.level).filter(|it| Some(*it) != default)
}

/// Returns the write of an intent, or `None` if it reads.
pub(super) fn write_for(
    client: &Client,
    key: Bytes,
    intent: &Intent,
    op_id: OpId,
) -> Option<Write> {
    let Action::Write {
        conditions,
        mutation,
    } = &intent.action
    else {
        return None;
    };
    let write = write_of(client, key, mutation).op_id(op_id);
    let write = conditions.iter().cloned().fold(write, Write::condition);
    Some(write.consistency(level_of(client, intent)))
}

pub(super) fn write_ended(written: Result<Written, Error>) -> Ended {
    written.map_or_else(failed, |it| Ended {
        outcome: Outcome {
            version: it.version,
            number: it.number,
            ..Outcome::because(Status::Ok, if it.is_superseded { SUPERSEDED } else { "" })
        },
        op_id: it.op_id,
    })
}

pub(super) fn read_ended(found: Result<Option<Found>, Error>) -> Ended {
    let outcome = match found {
        Ok(Some(found)) => Outcome {
            version: found.version,
            content: Some(Content::Value(found.value, found.attributes)),
            ..Outcome::of(Status::Ok)
        },
        Ok(None) => Outcome::of(Status::NotFound),
        Err(error) => return failed(error),
    };
    Ended {
        outcome,
        op_id: OpId::ZERO,
    }
}

/// Returns the write that makes a change.
fn write_of(client: &Client, key: Bytes, mutation: &Mutation) -> Write {
    let millis = Duration::from_millis;
    let field = Cell::parse(&key).map(|it| (client.map(it.name()), it.field.to_vec()));
    let (edit, expiry) = match mutation {
        Mutation::Put {
            value, ttl_millis, ..
        } => {
            let put = match field {
                Some((map, field)) => map.put(field, value.clone()),
                None => client.put(key, value.clone()),
            };
            return put.ttl(millis(*ttl_millis));
        }
        Mutation::PutChunked { .. } => unreachable!("the workload has whole values"),
        Mutation::Delete => {
            return field.map_or_else(|| client.delete(key), |(map, field)| map.remove(field));
        }
        Mutation::Edit { edit, expiry } => (edit, *expiry),
    };
    let write = match (edit, expiry) {
        (Edit::Keep, Expiry::After(ttl)) => return client.expire(key, millis(ttl)),
        (Edit::Keep, _) => unreachable!("the workload changes something"),
        (Edit::Increment { by, min, max }, _) => {
            let write = client.increment(key, *by);
            let write = min.iter().copied().fold(write, Write::at_least);
            max.iter().copied().fold(write, Write::at_most)
        }
        (Edit::Append { bytes, max_len }, _) => {
            let write = client.append(key, bytes.clone());
            max_len.iter().copied().fold(write, Write::max_len)
        }
    };
    match expiry {
        Expiry::Keep => write,
        Expiry::IfNew(ttl) => write.ttl_if_new(millis(ttl)),
        Expiry::After(ttl) => write.ttl(millis(ttl)),
    }
}

/// Converts an error of the library back into the outcome that the node reported.
pub(super) fn failed(error: Error) -> Ended {
    let status = error.status();
    match error {
        Error::Precondition { current, .. } => Ended {
            outcome: Outcome {
                version: current,
                ..Outcome::of(status)
            },
            op_id: OpId::ZERO,
        },
        Error::Refused {
            message, counts, ..
        }
        | Error::TimedOut { message, counts } => Ended {
            outcome: Outcome {
                counts,
                ..Outcome::because(status, message)
            },
            op_id: OpId::ZERO,
        },
        Error::Indefinite(doubt) => Ended {
            outcome: Outcome {
                counts: doubt.counts,
                ..Outcome::because(status, doubt.message)
            },
            op_id: doubt.op_id,
        },
        Error::Value(error) => unreachable!("the workload has no typed values: {error}"),
    }
}
