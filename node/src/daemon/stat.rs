//! `ProcessStat`: what the system tells of a process or of one of its threads.

use std::fs;
use std::path::Path;

/// A process or a thread, as `/proc/<pid>/stat` describes it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ProcessStat {
    /// Its name, which the system may have cut.
    pub name: String,
    /// Clock ticks of CPU time that it has used.
    pub ticks: u64,
    /// Pages of the process in memory.
    pub pages: u64,
}

impl ProcessStat {
    /// Reads that of a process. Returns `None` without `/proc`, or if there is no such process.
    pub fn of_process(pid: &str) -> Option<Self> {
        Self::read(Path::new(&format!("/proc/{pid}/stat")))
    }

    pub(super) fn read(file: &Path) -> Option<Self> {
        Self::parse(&fs::read_to_string(file).ok()?)
    }

    /// Parses a stat line, see proc_pid_stat(5). The name in brackets may contain anything. After
    /// it, utime and stime are the 12th and 13th fields, and rss is the 22nd.
    fn parse(text: &str) -> Option<Self> {
        let (head, tail) = text.rsplit_once(')')?;
        let (_, name) = head.split_once('(')?;
        let fields: Vec<_> = tail.split_ascii_whitespace().collect();
        let number = |at: usize| fields.get(at)?.parse::<u64>().ok();
        Some(Self {
            name: name.to_owned(),
            ticks: number(11)? + number(12)?,
            pages: number(21)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stat_line_is_read_whatever_the_name_holds() {
        let line = "4711 (a (b) c) S 1 4711 4711 0 -1 4194560 150 0 0 0 37 5 0 0 20 0 4 0 1234 1000 200 184467";
        assert_eq!(
            ProcessStat::parse(line),
            Some(ProcessStat {
                name: "a (b) c".to_owned(),
                ticks: 42,
                pages: 200,
            })
        );
        for line in [
            "",
            "1 (a",
            "1 (a) S 1 2",
            "1 (a) S 1 1 1 0 -1 0 0 0 0 0 x 5 0 0 20 0 4 0 1234 1000 200 1",
        ] {
            assert_eq!(ProcessStat::parse(line), None, "{line}");
        }
    }
}
