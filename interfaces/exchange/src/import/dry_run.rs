//! [`dry_run`]: an import that writes its rows instead of storing them.

use std::io::{self, Write};

use dunlin_protocol::Status;

use super::losses::Losses;
use super::{Event, Imported};
use crate::read::{Item, ReadError};
use crate::writer::Writer;

/// Number of rows from one report of the counts to the next.
const TOLD_ROWS: u64 = 256;

/// Writes the rows that [`import`](super::import) would store, and tells the same events. It knows
/// neither the limits, the time nor the locks of a cluster. It blocks.
///
/// # Errors
/// The outer error is that of the output, and the inner one that of the input.
pub fn dry_run<W: Write>(
    reader: impl Iterator<Item = Result<Item, ReadError>>,
    mut writer: Writer<W>,
    mut tell: impl FnMut(Event),
) -> io::Result<Result<Imported, ReadError>> {
    let (mut imported, mut failure) = (Imported::default(), None);
    // The length of the latest value, and how much of it has come.
    let (mut len, mut written) = (0, 0);
    let mut is_lock = false;
    let mut losses = Losses::default();
    for item in reader {
        imported.read += u64::from(matches!(item, Ok(Item::Row(..) | Item::Bad(_))));
        match item {
            Ok(Item::Row(line, row)) => {
                if line > 0 {
                    losses.see(&row, false, &mut tell);
                }
                is_lock = row.attributes.is_lock();
                if is_lock {
                    imported.locks += 1;
                    continue;
                }
                writer.row(&row)?;
                (len, written) = (row.value_len, row.value.len() as u64);
            }
            Ok(Item::Part(_)) if is_lock => continue,
            Ok(Item::Part(part)) => {
                writer.part(&part)?;
                written += part.len() as u64;
            }
            Ok(Item::Bad(remark)) => {
                imported.bad += 1;
                tell(Event::Advanced(imported));
                tell(Event::Bad(Status::InvalidArgument, remark));
                continue;
            }
            Ok(Item::Note(remark)) => {
                tell(Event::Note(remark));
                continue;
            }
            Err(error) => {
                failure = Some(error);
                break;
            }
        }
        if written == len {
            imported.rows += 1;
            imported.bytes += len;
            if imported.rows.is_multiple_of(TOLD_ROWS) {
                tell(Event::Advanced(imported));
            }
        }
    }
    losses.check(&mut tell);
    tell(Event::Advanced(imported));
    writer.finish()?;
    Ok(failure.map_or(Ok(imported), Err))
}
