//! `CpuMeter`: the CPU time of this process and of the nodes of a dev cluster.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_node::daemon::ProcessStat;

/// Measures the nodes whose process ids are in the files `n1/pid`, `n2/pid` and so on of a dev
/// cluster's folder. It reads `/proc/<pid>/stat`. A node that starts during the measurement counts
/// from its start. A node that ends counts until the last sample before its end. Without such a
/// folder, or without `/proc`, the CPU time is unknown.
#[derive(Debug)]
pub(crate) struct CpuMeter {
    folder: PathBuf,
    ticks_per_second: u64,
    own: Option<Ticks>,
    /// By node number and process id.
    nodes: BTreeMap<(u32, u32), Ticks>,
}

/// Clock ticks that a process has used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Ticks {
    before: u64,
    now: u64,
}

/// CPU time used between the start and the last sample.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CpuUsed {
    /// Time of this process. `None` if it is unknown.
    pub(crate) own: Option<Duration>,
    /// Time of each node, by node number.
    pub(crate) nodes: BTreeMap<u32, Duration>,
}

impl CpuUsed {
    /// Returns the time of all nodes together. Returns `None` if there is none to measure.
    pub(crate) fn of_nodes(&self) -> Option<Duration> {
        if self.nodes.is_empty() {
            None
        } else {
            Some(self.nodes.values().sum())
        }
    }
}

impl CpuMeter {
    /// Starts to measure the nodes of the dev cluster in `folder`.
    pub(crate) fn start(folder: PathBuf) -> Self {
        let own = ProcessStat::of_process("self").map(|stat| Ticks {
            before: stat.ticks,
            now: stat.ticks,
        });
        let mut meter = Self {
            folder,
            ticks_per_second: rustix::param::clock_ticks_per_second().max(1),
            own,
            nodes: BTreeMap::new(),
        };
        meter.sample();
        for ticks in meter.nodes.values_mut() {
            ticks.before = ticks.now;
        }
        meter
    }

    /// Reads the CPU time of all processes.
    pub(crate) fn sample(&mut self) {
        let own = ProcessStat::of_process("self");
        if let (Some(ticks), Some(stat)) = (&mut self.own, &own) {
            ticks.now = stat.ticks;
        }
        for (node, pid) in pids(&self.folder) {
            // The pid file may be stale, and another program may have its process id now.
            let Some(stat) = ProcessStat::of_process(&pid.to_string())
                .filter(|s| own.as_ref().is_some_and(|own| own.name == s.name))
            else {
                continue;
            };
            self.nodes
                .entry((node, pid))
                .or_insert(Ticks { before: 0, now: 0 })
                .now = stat.ticks;
        }
    }

    /// Returns the CPU time used between the start and the last sample.
    pub(crate) fn used(&self) -> CpuUsed {
        let time = |ticks: &Ticks| {
            Duration::from_secs_f64(
                ticks.now.saturating_sub(ticks.before) as f64 / self.ticks_per_second as f64,
            )
        };
        let mut nodes = BTreeMap::<_, Duration>::new();
        for ((node, _), ticks) in &self.nodes {
            *nodes.entry(*node).or_default() += time(ticks);
        }
        CpuUsed {
            own: self.own.as_ref().map(time),
            nodes,
        }
    }
}

/// Returns the running nodes of a dev cluster, with their process ids.
fn pids(folder: &Path) -> Vec<(u32, u32)> {
    let Ok(entries) = fs::read_dir(folder) else {
        return Vec::new();
    };
    let node = |name: &str| name.strip_prefix('n')?.parse().ok();
    let pid = |path: PathBuf| {
        fs::read_to_string(path.join("pid"))
            .ok()?
            .trim()
            .parse()
            .ok()
    };
    let each = entries
        .flatten()
        .filter_map(|entry| Some((node(entry.file_name().to_str()?)?, pid(entry.path())?)));
    each.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_without_nodes_are_nothing_to_measure() {
        let folder = tempfile::tempdir().unwrap();
        for (name, pid) in [
            ("n1", "12\n"),
            ("n2", "no number"),
            ("nodes", "13"),
            ("x3", "14"),
        ] {
            fs::create_dir(folder.path().join(name)).unwrap();
            fs::write(folder.path().join(name).join("pid"), pid).unwrap();
        }
        fs::create_dir(folder.path().join("n4")).unwrap();
        assert_eq!(pids(folder.path()), [(1, 12)]);
        assert_eq!(pids(&folder.path().join("gone")), []);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn processes_are_measured_from_the_start_on() {
        let folder = tempfile::tempdir().unwrap();
        let write = |node: &str, pid: u32| {
            fs::create_dir(folder.path().join(node)).unwrap();
            fs::write(folder.path().join(node).join("pid"), pid.to_string()).unwrap();
        };
        write("n1", std::process::id());
        // A process of another program.
        write("n2", 1);
        let mut meter = CpuMeter::start(folder.path().to_owned());
        assert_eq!(meter.used().nodes, BTreeMap::from([(1, Duration::ZERO)]));
        // A node that appears later counts from its own start.
        write("n3", std::process::id());
        meter.sample();
        assert_eq!(
            meter.used().nodes.keys().copied().collect::<Vec<_>>(),
            [1, 3]
        );
        let own = ProcessStat::of_process("self").expect("Linux has /proc");
        assert!(meter.nodes[&(3, std::process::id())].now <= own.ticks);
        assert_eq!(meter.nodes[&(3, std::process::id())].before, 0);
        assert!(meter.used().own.is_some());
    }
}
