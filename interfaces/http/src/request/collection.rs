//! `Collection`: the map or set that a request names.

use bytes::Bytes;
use dunlin_client::{Client, Map};
use dunlin_protocol::CollectionKind;

use super::Query;
use crate::problem::Problem;

/// A map or set. The keys in its requests and responses are its fields or members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Collection {
    kind: CollectionKind,
    name: Bytes,
}

impl Collection {
    pub(super) fn new(kind: CollectionKind, name: Bytes) -> Result<Self, Problem> {
        if name.is_empty() {
            return Err(Problem::invalid(format!(
                "the name of a {kind} must not be empty"
            )));
        }
        Ok(Self { kind, name })
    }

    pub(crate) fn is_set(&self) -> bool {
        self.kind == CollectionKind::Set
    }

    /// Takes the parameter `map` or `set`.
    pub(crate) fn of(query: &mut Query) -> Result<Option<Self>, Problem> {
        match (query.bytes("map"), query.bytes("set")) {
            (None, None) => Ok(None),
            (Some(name), None) => Self::new(CollectionKind::Map, name).map(Some),
            (None, Some(name)) => Self::new(CollectionKind::Set, name).map(Some),
            _ => Err(Problem::invalid("give either `map` or `set`")),
        }
    }

    /// Returns how its keys begin.
    pub(crate) fn prefix(&self) -> Vec<u8> {
        self.kind.prefix(&self.name)
    }

    /// Returns the key of a field or member.
    pub(crate) fn key(&self, field: &[u8]) -> Result<Bytes, Problem> {
        if field.is_empty() {
            return Err(Problem::invalid("a field or member must not be empty"));
        }
        Ok([&self.prefix()[..], field].concat().into())
    }

    pub(crate) fn open(&self, client: &Client) -> Map {
        client.collection(self.kind, self.name.clone())
    }
}
