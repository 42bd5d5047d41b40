//! `Process`: what /proc says about a process.

use std::fs;

use rustix::process::{Pid, getpid};

pub(super) struct Process {
    pub(super) id: Pid,
    parent: i32,
    pub(super) group: i32,
    /// The foreground process group of its terminal, or -1 without a terminal.
    foreground: i32,
    pub(super) is_stopped: bool,
    is_alive: bool,
}

/// A set of signals, in the kernel's encoding.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Mask(pub(super) u64);

impl Process {
    /// Returns `None` if the process has gone.
    pub(super) fn read(id: Pid) -> Option<Self> {
        let stat = fs::read(format!("/proc/{}/stat", id.as_raw_nonzero())).ok()?;
        // The name before these fields may have any bytes.
        let stat = String::from_utf8_lossy(&stat);
        let fields: Vec<_> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let number = |at: usize| fields.get(at)?.parse::<i32>().ok();
        Some(Self {
            id,
            parent: number(1)?,
            group: number(2)?,
            foreground: number(5)?,
            is_stopped: *fields.first()? == "T",
            // A process whose first thread has ended looks like a zombie.
            is_alive: *fields.first()? != "Z" || number(17)? > 1,
        })
    }
}

impl Mask {
    /// Reads a field of a process's status, such as `SigIgn:`. It is empty if the process has gone.
    pub(super) fn read(process: Pid, field: &str) -> Self {
        let status = fs::read(format!("/proc/{}/status", process.as_raw_nonzero()));
        let status = String::from_utf8_lossy(status.as_deref().unwrap_or_default());
        let mask = status.lines().find_map(|line| line.strip_prefix(field));
        let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
        Self(mask.unwrap_or_default())
    }

    pub(super) fn has(self, signal: i32) -> bool {
        (1..=64).contains(&signal) && self.0 >> (signal - 1) & 1 == 1
    }
}

/// Returns the living descendants of a process, parents first.
pub(super) fn descendants(root: Pid) -> Vec<Process> {
    let folders = fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = folders.filter_map(|folder| folder.file_name().to_str()?.parse().ok());
    let mut others: Vec<_> = ids
        .filter_map(|id| Process::read(Pid::from_raw(id)?))
        .collect();
    let (mut found, mut parents) = (Vec::new(), vec![root]);
    while let Some(parent) = parents.pop() {
        for child in others.extract_if(.., |it| Pid::from_raw(it.parent) == Some(parent)) {
            parents.push(child.id);
            found.extend(child.is_alive.then_some(child));
        }
    }
    found
}

/// Whether this process may read its terminal.
pub(super) fn is_in_foreground() -> bool {
    Process::read(getpid()).is_some_and(|own| own.foreground == own.group)
}

pub(crate) fn ignores(process: Pid, signal: i32) -> bool {
    Mask::read(process, "SigIgn:").has(signal)
}
