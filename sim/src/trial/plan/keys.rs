//! `Subject`: the keys of a seed, and how each is used.
//!
//! All users compete for the few *hot* keys of a round. The other keys form groups, which are used
//! briefly and then lie untouched. So no later write hides what faults and operators do to them.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use dunlin_protocol::{Cell, Key};

use super::{Plan, late_copies};
use crate::random::Random;
use crate::trial::part::Part;

/// How the names of the users' keys begin.
pub(in crate::trial) const PREFIX: &str = "key-";
/// The name of the lock.
pub(in crate::trial) const LOCK: &str = "report";
/// Number of keys in a group.
const GROUP: usize = 4;

/// Which writes a key gets. All keys are read at all levels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::trial) enum Usage {
    Serial,
    /// Increments.
    Counter,
    /// Serial writes, mostly with limits or several conditions.
    Edited,
    /// Plain writes of all levels.
    Plain,
    /// A serial write, and then plain and serial ones at quorum and above. All are linearizable.
    Mixed,
    /// Plain and serial writes of all levels. In a group, they begin as with `Brief`.
    Loose,
    /// Plain writes at a quorum, and from some time on serial ones, too.
    Turning,
    /// Like `Turning`, within each burst.
    Brief,
    /// Those of the lock.
    Lock,
}

/// A key of the run.
#[derive(Clone, Debug)]
pub(in crate::trial) struct Subject {
    /// The place of its keyspace in the plan.
    pub(in crate::trial) space: usize,
    pub(in crate::trial) is_off: bool,
    pub(in crate::trial) name: Key,
    /// What its name shares with the others of its group.
    pub(in crate::trial) prefix: Bytes,
    pub(in crate::trial) usage: Usage,
}

impl Subject {
    /// Returns the field that it is, if its keyspace is merging.
    pub(in crate::trial) fn cell(&self) -> Option<Cell<'_>> {
        Cell::parse(self.name.as_bytes())
    }
}

impl Plan {
    /// Adds the hot keys of a round, and returns their numbers.
    pub(super) fn add_hot_keys(&mut self, random: &mut Random) -> Range<usize> {
        use Usage::{Counter, Edited, Loose, Mixed, Plain, Serial, Turning};
        let usages: &[Usage] = match (self.parts.has(Part::Plain), self.parts.has(Part::Serial)) {
            (_, true) if self.is_crowded() => {
                random.weighted(&[(1, &[Counter][..]), (1, &[Counter, Serial]), (1, &[Edited])])
            }
            (true, true) if self.layout.has_regions() => &[Plain, Loose, Counter, Edited],
            (true, true) => &[Serial, Mixed, Plain, Turning, Edited, Loose],
            (false, _) => &[Serial, Counter, Edited],
            (true, false) => &[Plain; 3],
        };
        let first = self.keys.len();
        for usage in usages {
            self.add(&[*usage], random);
        }
        first..self.keys.len()
    }

    pub(super) fn add_group(&mut self, random: &mut Random) {
        let usages = [(); GROUP].map(|()| match self.parts.has(Part::Plain) {
            false => Usage::Serial,
            true if self.has_late_copies && self.groups.len() < late_copies::GROUPS => Usage::Loose,
            true if self.parts.has(Part::Serial) && random.chance(0.6) => {
                // A late copy of a write below a quorum may find that its key has become serial.
                let is_loose = self.parts.has(Part::Resends) && random.chance(0.5);
                if is_loose { Usage::Loose } else { Usage::Brief }
            }
            true => Usage::Plain,
        });
        self.groups.push(self.keys.len()..self.keys.len() + GROUP);
        self.add(&usages, random);
    }

    /// Adds the key of the lock, if a keyspace has serial operations.
    pub(super) fn add_lock(&mut self) {
        let space = self.spaces.iter().position(|it| !it.is_off());
        self.keys.extend(space.map(|space| Subject {
            space,
            is_off: false,
            name: Key::new(format!("lock:{LOCK}")).expect("a short name"),
            prefix: Bytes::new(),
            usage: Usage::Lock,
        }));
    }

    fn add(&mut self, usages: &[Usage], random: &mut Random) {
        let space = random.index(self.spaces.len());
        let delimiter = if self.spaces[space].is_merging {
            "/map/"
        } else {
            "-"
        };
        let (prefix, is_off) = (
            format!("{PREFIX}{}{delimiter}", self.keys.len()),
            self.spaces[space].is_off(),
        );
        for usage in usages {
            let usage = if is_off { Usage::Plain } else { *usage };
            // Its end finds the key in a file, since tables leave out only common prefixes.
            let name = format!("{prefix}{usage:?}-{:016x}", random.next()).to_lowercase();
            let name = Key::new(name).expect("a short name");
            self.keys.push(Subject {
                space,
                is_off,
                name,
                prefix: prefix.clone().into(),
                usage,
            });
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of keyspace {}", self.name, self.space)
    }
}
