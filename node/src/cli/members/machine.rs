//! How many nodes fit this machine, or the container that the program runs in.

use std::fs;
use std::path::{Path, PathBuf};

use dunlin_node::config::TransportSettings;
use dunlin_storage::Options;

/// Maximum number that `--nodes auto` chooses. The connections between all nodes cost much beyond
/// it.
const MOST_NODES: u64 = 16;

/// Returns the number of nodes for a machine: one for every two cores, as far as its memory holds
/// nodes that reach their default limits.
pub(super) fn nodes_for(cores: usize, memory_bytes: Option<u64>) -> u16 {
    let storage = Options::default();
    // A flush needs a second memtable.
    let node_bytes = TransportSettings::default().client_memory as u64
        + storage.cache_bytes
        + 2 * storage.memtable_bytes
        + storage.pending_limit_bytes;
    let http_bytes = dunlin_http::Settings::new(([0; 4], 0).into()).memory as u64;
    let fitting = memory_bytes.map_or(u64::MAX, |all| all.saturating_sub(http_bytes) / node_bytes);
    (cores as u64 / 2).min(fitting).clamp(1, MOST_NODES) as u16
}

/// Returns the bytes of memory that this process may use, or `None` if the system does not tell.
pub(super) fn memory() -> Option<u64> {
    memory_below(Path::new("/"))
}

/// Returns the lowest of the machine's memory, and of the limits of this process's cgroups and of
/// their ancestors. `root` stands for `/`.
fn memory_below(root: &Path) -> Option<u64> {
    let physical = field(&read(&root.join("proc/meminfo")), "MemTotal:");
    let mut limits = vec![physical.map(|kib| kib.saturating_mul(1_024))];
    for (mount, own) in cgroups(root) {
        for group in own
            .ancestors()
            .take_while(|group| group.starts_with(&mount))
        {
            // Without a limit, version 2 says `max`, and version 1 a huge number.
            for file in ["memory.max", "memory.high", "memory.limit_in_bytes"] {
                limits.push(read(&group.join(file)).trim().parse().ok());
            }
            // Version 1 also tells the limit of ancestors that a container cannot see.
            let stat = read(&group.join("memory.stat"));
            limits.push(field(&stat, "hierarchical_memory_limit"));
        }
    }
    limits.into_iter().flatten().min()
}

/// Returns the mount point of each hierarchy that can limit memory, and the folder of this process
/// in it. See cgroups(7), and proc_pid_mountinfo(5).
fn cgroups(root: &Path) -> Vec<(PathBuf, PathBuf)> {
    let groups = read(&root.join("proc/self/cgroup"));
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let of_mount = |line: &str| {
        let (place, kind) = line.split_once(" - ")?;
        let (mut place, mut kind) = (place.split(' '), kind.split(' '));
        let (shown, mount) = (place.nth(3)?, place.next()?);
        let is_unified = match kind.next()? {
            "cgroup2" => true,
            "cgroup" if has_memory(kind.nth(1)?) => false,
            _ => return None,
        };
        let own = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_same = match is_unified {
                true => controllers.is_empty(),
                false => has_memory(controllers),
            };
            is_same.then_some(path)
        })?;
        // A container may have only its own part of the hierarchy mounted.
        let within = Path::new(own).strip_prefix(shown).unwrap_or(Path::new(""));
        let mount = root.join(mount.trim_start_matches('/'));
        let own = mount.join(within);
        Some((mount, own))
    };
    let mounts = read(&root.join("proc/self/mountinfo"));
    mounts.lines().filter_map(of_mount).collect()
}

/// Reads a file of the kernel. A missing one is empty.
fn read(file: &Path) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}

/// Returns the number behind a name, in a text with one name on each line.
fn field(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn cores_and_memory_both_limit_the_nodes() {
        for (cores, memory, nodes) in [
            (64, Some(GIB / 2), 1),
            (64, Some(4 * GIB), 3),
            (64, Some(256 * GIB), 16),
            (8, Some(256 * GIB), 4),
            (8, None, 4),
            (1, None, 1),
        ] {
            assert_eq!(nodes_for(cores, memory), nodes, "{cores} {memory:?}");
        }
    }

    /// Returns the memory of a process on a machine with 1,024,000 bytes.
    fn check(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().expect("a folder");
        let kernel = [
            ("proc/meminfo", "MemTotal:    1000 kB\nMemFree:  1 kB\n"),
            ("proc/self/cgroup", groups),
            ("proc/self/mountinfo", mounts),
        ];
        for (name, text) in kernel.iter().chain(files) {
            let file = root.path().join(name);
            fs::create_dir_all(file.parent().expect("a folder")).expect("created");
            fs::write(file, text).expect("written");
        }
        memory_below(root.path())
    }

    #[test]
    fn the_lowest_limit_of_all_cgroups_above_the_process_counts() {
        let unified = "30 1 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw\n";
        let nested = [
            ("cg/a/memory.max", "700\n"),
            ("cg/a/b:c/memory.max", "max\n"),
            ("cg/other/memory.max", "5\n"),
        ];
        assert_eq!(check("0::/a/b:c\n", unified, &nested), Some(700));
        assert_eq!(check("0::/\n", unified, &nested), Some(1_024_000));
        let high = [("cg/memory.max", "900\n"), ("cg/memory.high", "800\n")];
        assert_eq!(check("0::/\n", unified, &high), Some(800));

        let groups = "5:cpu:/x\n4:memory:/docker/1/app\n0::/\n";
        let whole = "40 36 0:36 / /cg/memory rw - cgroup cgroup rw,memory\n";
        let limits = [
            ("cg/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("cg/memory/docker/1/memory.limit_in_bytes", "600\n"),
        ];
        assert_eq!(check(groups, whole, &limits), Some(600));
        let part = "40 36 0:36 /docker/1 /cg/memory ro - cgroup cgroup rw,memory\n";
        let hidden = [(
            "cg/memory/app/memory.stat",
            "rss 1\nhierarchical_memory_limit 500\n",
        )];
        assert_eq!(check(groups, part, &hidden), Some(500));
        assert_eq!(check("", "", &[]), Some(1_024_000));
    }
}
