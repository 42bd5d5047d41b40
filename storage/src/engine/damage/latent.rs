//! Damage of what only an opening reads: the manifest, and the part of a table after its blocks.
//!
//! An open engine has both in memory, so it can write them again. The next opening could not, and
//! would make all partitions suspect.

use crate::disk::blob::{self, load_once};
use crate::disk::evict;
use crate::engine::Engine;
use crate::error::{Affected, Damage, DamageKind, FileError, OpenError};
use crate::manifest::MANIFEST;
use crate::table::{Table, TableId};

impl Engine {
    /// Checks a table's filter, index and footer. Schedules a rewrite if they are damaged.
    pub(in crate::engine) fn check_table_end(
        &self,
        id: TableId,
    ) -> Result<Option<Damage>, OpenError> {
        let damage = self.confirmed(|| {
            let opened = Table::open(&*self.disk, id)?;
            Ok(opened.map_or_else(Some, |(_, damage)| damage))
        })?;
        // A compaction may have removed the table meanwhile.
        let is_listed = || self.view().levels.tables().any(|table| table.id() == id);
        let damage = damage.filter(|_| is_listed());
        Ok(damage.inspect(|_| self.condemn(id)))
    }

    /// Checks the manifest, and stores it again if it is damaged or missing.
    pub(in crate::engine) fn check_manifest(&self) -> Result<Option<Damage>, OpenError> {
        evict(&*self.disk, MANIFEST);
        let damage = self.confirmed(|| match load_once(&*self.disk, MANIFEST) {
            Ok(Some(_)) => Ok(None),
            Ok(None) => Ok(Some(blob::damage(MANIFEST, DamageKind::MissingFile, 1, 0))),
            Err(FileError::Damaged(damage)) => Ok(Some(damage)),
            Err(error) => Err(error.into()),
        })?;
        if damage.is_some() {
            let mut manifest = self.lock_manifest();
            let intact = manifest.clone();
            // On a full disk, the next round tries again. Other errors poison the engine.
            _ = self.replace_manifest(&mut manifest, intact);
        }
        Ok(damage)
    }

    /// Returns the damage that `check` finds twice, on a disk that otherwise reads.
    fn confirmed(
        &self,
        check: impl Fn() -> Result<Option<Damage>, OpenError>,
    ) -> Result<Option<Damage>, OpenError> {
        let Some(first) = check()?.filter(|_| self.is_disk_readable()) else {
            return Ok(None);
        };
        evict(&*self.disk, &first.file);
        let affected = Affected::Nothing;
        Ok(check()?.map(|damage| Damage { affected, ..damage }))
    }
}
