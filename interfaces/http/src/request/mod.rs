//! What a request says: its key, its parameters and its headers. Nothing here does I/O.

mod accept;
pub(crate) mod attributes;
pub(crate) mod checksums;
mod collection;
mod conditions;
pub(crate) mod headers;
pub(crate) mod operation_id;
mod query;
pub(crate) mod session;
mod target;

pub(crate) use accept::prefers;
pub(crate) use collection::Collection;
pub(crate) use conditions::{Conditions, Evaluation, allow_range};
pub(crate) use query::Query;
pub(crate) use target::Target;
