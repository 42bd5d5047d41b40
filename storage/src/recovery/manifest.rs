//! Loading the manifest, or making a new one if it is damaged.

use std::io;

use crate::disk::{self, Disk, blob};
use crate::error::{Affected, Damage, DamageKind, FileError, OpenError};
use crate::findings::Findings;
use crate::log::listing::Listing;
use crate::manifest::{MANIFEST, Manifest};
use crate::recovery::files::Files;
use crate::recovery::found::{read_header, swapped};
use crate::table::Table;

/// Returns the manifest, and whether the directory is new.
///
/// If the manifest is damaged or missing, a new one is made from the headers of segments and the
/// ends of tables, and all partitions are suspect.
pub(super) fn load_manifest(
    disk: &dyn Disk,
    files: &Files,
    findings: &mut Findings,
) -> Result<(Manifest, bool), OpenError> {
    let mut damage = match Manifest::load(disk) {
        Ok(Some(Ok(manifest))) => return Ok((manifest, false)),
        Ok(Some(Err(_))) => blob::damage(MANIFEST, DamageKind::Malformed, 0, 0),
        // In a new directory, the manifest is stored before the first segment is made.
        Ok(None) if files.segments.is_empty() && files.tables.is_empty() => {
            let manifest = Manifest::default();
            manifest.store(disk)?;
            return Ok((manifest, true));
        }
        Ok(None) => blob::damage(MANIFEST, DamageKind::MissingFile, 1, 0),
        Err(FileError::Damaged(damage)) => damage,
        Err(error) => return Err(error.into()),
    };
    damage.affected = Affected::Everything;
    findings.add(damage);
    // The lost manifest may have listed any of the files.
    let mut manifest = Manifest {
        next_segment: files.next_segment(),
        next_table: files.next_table(),
        ..Manifest::default()
    };
    for &id in &files.segments {
        let file = match disk::open(disk, &id.file_name()) {
            Ok(file) => file,
            // All partitions are suspect already.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(OpenError::io(id.file_name())(error)),
        };
        match read_header(&*file, id)? {
            Ok(header) if header.id == id && Listing::from(&header).is_valid() => {
                // Only the lost manifest knew how much of the segment is dead. So all of it counts
                // as live, and it is not collected before much more has died. A cold segment may be
                // longer than its capacity.
                let len = file.len().map_err(OpenError::io(id.file_name()))?;
                manifest.segments.insert(
                    id,
                    Listing {
                        live: header.capacity.max(len),
                        ..Listing::from(&header)
                    },
                );
            }
            Ok(header) => findings.add(swapped(id, header.id)),
            Err(damage) => findings.add(Damage {
                affected: Affected::Everything,
                ..damage
            }),
        }
    }
    let mut tables = Vec::new();
    for &id in &files.tables {
        // All partitions are suspect already, so damage changes nothing.
        if let Ok((table, _)) = Table::open(disk, id)? {
            tables.push(table);
        }
    }
    // Inputs of a compaction may still exist beside its outputs. Of two tables with the same keys,
    // the one with the higher position is at least as new.
    tables.sort_by_key(|table| (table.meta().position, table.id()));
    manifest.position = tables.last().map_or(0, |table| table.meta().position);
    manifest.tables = tables.iter().map(|table| (table.id(), 0)).collect();
    Ok((manifest, false))
}
