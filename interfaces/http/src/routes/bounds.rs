//! `Bounds`: the keys that a list, a count or a deletion is about.

use bytes::Bytes;
use dunlin_client::{Client, KeyspaceId, Scan, ScanCursor};
use utoipa::IntoParams;

use crate::cursor::Cursor;
use crate::problem::Problem;
use crate::request::{Collection, Query};

/// The parameters that narrow the keys down, besides the prefix.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "this only describes them")]
pub(super) struct Range {
    /// Lower bound, inclusive. It may exceed `end` only in an unsorted scan, which is then empty.
    start: Option<String>,
    /// Upper bound, exclusive.
    end: Option<String>,
    /// The cursor from the previous response. The other parameters must be the same.
    cursor: Option<String>,
}

/// A prefix, a range, and a place in it.
pub(super) struct Bounds {
    pub(super) prefix: Bytes,
    start: Bytes,
    end: Bytes,
    pub(super) cursor: Option<ScanCursor>,
    /// The keyspace that the cursor names.
    keyspace: Option<KeyspaceId>,
}

impl Bounds {
    /// Takes the parameters `prefix`, `start`, `end` and `cursor`.
    pub(super) fn of(query: &mut Query) -> Result<Self, Problem> {
        let bounds = Self::even_backwards(query)?;
        if !bounds.end.is_empty() && bounds.start > bounds.end {
            return Err(Problem::invalid(
                "`start` sorts after `end`, so no key lies between them: swap them. `start` is the \
                 lowest key, also with `order=desc`",
            ));
        }
        Ok(bounds)
    }

    /// Also takes a `start` above `end`. Programs rely on an unsorted list being empty then.
    pub(super) fn even_backwards(query: &mut Query) -> Result<Self, Problem> {
        let [prefix, start, end] =
            ["prefix", "start", "end"].map(|name| query.bytes(name).unwrap_or_default());
        let cursor = query.parsed::<Cursor>("cursor")?;
        Ok(Self {
            prefix,
            start,
            end,
            keyspace: cursor.as_ref().and_then(Cursor::keyspace),
            cursor: cursor.map(Into::into),
        })
    }

    /// Fails if the cursor belongs to another keyspace than the pinned client.
    pub(super) fn check_keyspace(&self, client: &Client) -> Result<(), Problem> {
        if self.keyspace.is_none() || self.keyspace == client.keyspace_id() {
            Ok(())
        } else {
            Err(Problem::foreign_cursor())
        }
    }

    /// Turns bounds on fields into bounds on their keys.
    pub(super) fn within(mut self, collection: &Collection) -> Result<Self, Problem> {
        let base = collection.prefix();
        let after = self.cursor.as_ref().and_then(|it| it.after.as_ref());
        if after.is_some_and(|it| !it.as_bytes().starts_with(&base)) {
            return Err(Problem::invalid(
                "the cursor comes from another map or set: begin without one",
            ));
        }
        self.prefix = [&base[..], &self.prefix].concat().into();
        for bound in [&mut self.start, &mut self.end] {
            if !bound.is_empty() {
                *bound = collection.key(bound)?;
            }
        }
        Ok(self)
    }

    /// Returns a scan of these keys.
    pub(super) fn scan(self, client: &Client) -> Scan {
        self.narrow(client.scan())
    }

    /// Restricts a scan to these keys.
    pub(super) fn narrow(self, scan: Scan) -> Scan {
        let scan = scan.prefix(self.prefix).resume(self.cursor);
        scan.start(self.start).end(self.end)
    }
}
