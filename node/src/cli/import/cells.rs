//! Checks the rows of an import into a merging keyspace.

use std::io;

use dunlin_exchange::{Item, ReadError};
use dunlin_protocol::{Cell, CollectionKind, WHOLE_LEN};

use crate::cli::context::{find, is_merging, with_client};
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::say;

/// Returns whether a dry run is for a merging keyspace. It must also work without a cluster.
pub(super) async fn are_expected(common: &Common) -> bool {
    // `default` is never merging.
    if common.keyspace == "default" || find(common.context.as_deref()).is_err() {
        return false;
    }
    let asked = with_client(common, async |client| is_merging(client).await).await;
    asked.unwrap_or_else(|why| {
        say(&format!(
            "note: the rows are not checked against the keyspace: {why}"
        ));
        false
    })
}

/// Ends the import at a row that the nodes would refuse, because the next rows are likely alike.
/// If values are only the rows as JSON, members are stored without them.
pub(super) fn check(mut item: Item, has_rows_as_values: bool) -> Result<Item, ReadError> {
    let Item::Row(line, row) = &mut item else {
        return Ok(item);
    };
    let why = match Cell::parse(row.key.as_bytes()).map(|it| it.kind) {
        None => {
            "keys have the form `NAME/map/FIELD` or `NAME/set/MEMBER`, with `%25` and `%2F` for `%` and `/` in NAME. Build them with --key-template, as in 'cart:{user}/map/{item}'"
        }
        _ if row.value_len > WHOLE_LEN as u64 => {
            "a field has at most 256 KiB. Store larger values in another keyspace"
        }
        Some(CollectionKind::Set) if has_rows_as_values && row.is_whole() => {
            (row.value, row.value_len, row.attributes) = Default::default();
            return Ok(item);
        }
        Some(CollectionKind::Set) if row.value_len > 0 => {
            "the members of a set have no value. Use a map"
        }
        Some(_) => return Ok(item),
    };
    let text = format!("cannot store `{}`: in a merging keyspace, {why}", row.key);
    Err(ReadError::of(
        *line,
        &io::Error::new(io::ErrorKind::InvalidData, text),
    ))
}
