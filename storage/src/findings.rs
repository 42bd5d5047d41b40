//! `Findings`: damage that an opening or a check has found.

use crate::discards::Discards;
use crate::error::{Affected, Damage};
use crate::place::table_of_file;
use crate::suspects::Suspects;

/// Maximum number of damaged places that are listed. More are counted, and their partitions are
/// suspect, too.
const MAX_LISTED: usize = 1000;

/// Damage that was found, and the partitions that it makes suspect.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) damaged: Vec<Damage>,
    pub(crate) count: u64,
    pub(crate) suspects: Suspects,
    /// What was discarded. Damage of nothing else makes no partition suspect.
    pub(crate) discards: Discards,
}

impl Findings {
    pub(crate) fn with(discards: &Discards) -> Self {
        Self {
            discards: discards.clone(),
            ..Self::default()
        }
    }

    pub(crate) fn add(&mut self, damage: Damage) {
        add_suspects(&mut self.suspects, &damage, &self.discards);
        self.list(damage);
    }

    /// Adds damage, unless its place is listed. A damaged record may be found in its own file and
    /// through a table, and only the table shows that it is needed.
    pub(crate) fn add_once(&mut self, damage: Damage) {
        add_suspects(&mut self.suspects, &damage, &self.discards);
        // All records of a missing segment have offset 0, but they may be of different partitions.
        let includes = |wide, narrow| {
            wide == narrow || wide == Affected::Everything || narrow == Affected::Nothing
        };
        let is_same = |other: &&mut Damage| {
            let (ours, theirs) = (damage.affected, other.affected);
            (&other.file, other.offset) == (&damage.file, damage.offset)
                && (includes(ours, theirs) || includes(theirs, ours))
        };
        match self.damaged.iter_mut().find(is_same) {
            Some(same) => same.affected = same.affected.max(damage.affected),
            None => self.list(damage),
        }
    }

    /// Adds damage of the log at this position.
    pub(crate) fn add_in_log(&mut self, damage: Damage, position: u64) {
        let is_void = |partition| self.discards.is_void_in_log(partition, position);
        self.suspects.add_unless(damage.affected, is_void);
        self.list(damage);
    }

    fn list(&mut self, damage: Damage) {
        self.count += 1;
        if self.damaged.len() < MAX_LISTED {
            self.damaged.push(damage);
        }
    }
}

/// Adds the partitions that have lost something by this damage. Returns whether any of them is new.
pub(crate) fn add_suspects(suspects: &mut Suspects, damage: &Damage, discards: &Discards) -> bool {
    match table_of_file(&damage.file) {
        Some(table) if damage.affected != Affected::Nothing => {
            let is_void = |partition| discards.is_void_in_table(partition, table);
            suspects.add_unless(damage.affected, is_void)
        }
        _ => suspects.add(damage.affected),
    }
}
