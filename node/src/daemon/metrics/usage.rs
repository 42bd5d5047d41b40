//! What the system tells of the process, and of the thread and the disk of each node.

use std::collections::BTreeMap;
use std::fs;

use dunlin_protocol::Millis;
use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Resource, getrlimit};

use super::page::Page;
use crate::daemon::nodes::Node;
use crate::daemon::stat::ProcessStat;
use crate::disk_space;

const THREAD_CPU: &str = "dunlin_thread_cpu_seconds";
const THREAD_CPU_HELP: &str =
    "CPU time by thread. Each node handles all its requests on a thread named `node`";

/// CPU time, memory and files of the process at one moment. What the system does not tell is
/// missing.
#[derive(Debug)]
pub(super) struct Usage {
    started: Millis,
    cpu_seconds: Option<f64>,
    memory_bytes: Option<u64>,
    /// CPU time of the threads that help the nodes.
    threads: BTreeMap<String, f64>,
    open_files: Option<usize>,
    max_files: Option<u64>,
    dropped_log_lines: Option<u64>,
}

/// CPU time and disk space of one node.
#[derive(Debug)]
pub(super) struct NodeUsage {
    /// CPU time of the node's own thread.
    cpu_seconds: Option<f64>,
    /// Free and total bytes.
    disk: Option<(u64, u64)>,
    /// Its exported, overflowed and failed spans.
    spans: [u64; 3],
}

impl Usage {
    /// Reads that of this process, which was started then.
    pub(super) fn read(started: Millis, dropped_log_lines: Option<u64>) -> Self {
        let process = ProcessStat::of_process("self");
        Self {
            started,
            cpu_seconds: process.as_ref().map(seconds),
            memory_bytes: process.map(|process| process.pages * page_size() as u64),
            threads: threads(),
            open_files: fs::read_dir("/proc/self/fd").ok().map(Iterator::count),
            max_files: getrlimit(Resource::Nofile).current,
            dropped_log_lines,
        }
    }

    pub(super) fn write(&self, page: &mut Page) {
        let threads = self.threads.iter();
        let threads = threads.map(|(name, seconds)| (vec![("thread", name.clone())], *seconds));
        page.counters(THREAD_CPU, THREAD_CPU_HELP, threads);
        let cpu = self.cpu_seconds.map(|seconds| (Vec::new(), seconds));
        page.counters("process_cpu_seconds", "CPU time of the process", cpu);
        let dropped = self
            .dropped_log_lines
            .map(|lines| (Vec::new(), lines as f64));
        let help = "Log lines dropped because the output was blocked or failed";
        page.counters("dunlin_log_dropped_lines", help, dropped);
        let started = self.started.0 as f64 / 1e3;
        let gauges = [
            (
                "process_start_time_seconds",
                "When the process was started, in seconds since 1970",
                Some(started),
            ),
            (
                "process_resident_memory_bytes",
                "Memory of the process",
                self.memory_bytes.map(|bytes| bytes as f64),
            ),
            (
                "process_open_fds",
                "Open files and connections",
                self.open_files.map(|files| files as f64),
            ),
            (
                "process_max_fds",
                "Maximum number of open files and connections",
                self.max_files.map(|files| files as f64),
            ),
        ];
        for (name, help, value) in gauges {
            page.gauges(name, help, value.map(|value| (Vec::new(), value)));
        }
    }
}

impl NodeUsage {
    pub(super) fn read(node: &Node) -> Self {
        let thread = node.thread.as_deref().and_then(ProcessStat::read);
        let disk = disk_space(&node.config.data);
        Self {
            cpu_seconds: thread.as_ref().map(seconds),
            spans: node.spans.as_ref().map_or([0; 3], |counts| counts.read()),
            disk: disk.map(|disk| (disk.free_bytes, disk.size_bytes)),
        }
    }

    pub(super) fn write(&self, page: &mut Page) {
        super::traces::write_export(page, self.spans);
        let thread = || vec![("thread", "node".to_owned())];
        let cpu = self.cpu_seconds.map(|seconds| (thread(), seconds));
        page.counters(THREAD_CPU, THREAD_CPU_HELP, cpu);
        let disk = self.disk.map(|(free, size)| (free as f64, size as f64));
        page.gauges(
            "dunlin_disk_free_bytes",
            "Free space on the data directory's disk",
            disk.map(|(free, _)| (Vec::new(), free)),
        );
        page.gauges(
            "dunlin_disk_size_bytes",
            "Usable capacity of the data directory's disk",
            disk.map(|(_, size)| (Vec::new(), size)),
        );
    }
}

fn seconds(stat: &ProcessStat) -> f64 {
    stat.ticks as f64 / clock_ticks_per_second().max(1) as f64
}

/// Returns the CPU time of the threads that live as long as the nodes, without the nodes' own ones.
fn threads() -> BTreeMap<String, f64> {
    let mut threads = BTreeMap::new();
    let entries = fs::read_dir("/proc/self/task").into_iter().flatten();
    for entry in entries.flatten() {
        let Some(stat) = ProcessStat::read(&entry.path().join("stat")) else {
            continue;
        };
        let name = match stat.name.strip_prefix("dunlin-") {
            Some("node") | None => continue,
            Some(name) => name.trim_end_matches(|c: char| c == '-' || c.is_ascii_digit()),
        };
        *threads.entry(name.to_owned()).or_default() += seconds(&stat);
    }
    threads
}
