//! The commands on lists, sets and sorted sets.
//!
//! A [`Request`] names its keys, and is evaluated on their states. Each command parses its other
//! arguments only then, because Redis checks some before the key's type, and some after it.
//! `values.rs` has the stored forms. `keys.rs` has `RENAME` and `MSETNX`, which work the same way.

pub(super) mod algebra;
mod arguments;
pub(super) mod keys;
pub(super) mod lists;
pub(super) mod ranges;
mod request;
pub(super) mod sets;
pub(super) mod sorted;
mod values;

pub(crate) use request::{Evaluate, Keys, Request};

use crate::resp::Reply;

fn bulks(elements: impl IntoIterator<Item = bytes::Bytes>) -> Vec<Reply> {
    elements.into_iter().map(Reply::Bulk).collect()
}
