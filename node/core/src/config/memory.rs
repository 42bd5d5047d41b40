//! How much memory this machine has, or the container that the binary runs in.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the bytes of memory that this process may use, or `None` if the system does not tell.
pub fn machine_memory() -> Option<u64> {
    memory_below(Path::new("/"))
}

/// Returns how many more bytes this process could take, if the page cache gave way.
pub fn available_memory() -> Option<u64> {
    available_below(Path::new("/"))
}

fn available_below(root: &Path) -> Option<u64> {
    let physical = field(&read(&root.join("proc/meminfo")), "MemAvailable:");
    let physical = physical.map(|kib| kib.saturating_mul(1_024));
    let left = |(limit, stat): &(u64, String)| {
        let used = field(stat, "anon ").or_else(|| field(stat, "total_rss "));
        limit.saturating_sub(used.unwrap_or(0))
    };
    limits(root).iter().map(left).chain(physical).min()
}

/// Returns the lowest of the machine's memory, and of the limits of this process's cgroups and of
/// their ancestors. `root` stands for `/`.
fn memory_below(root: &Path) -> Option<u64> {
    let physical = field(&read(&root.join("proc/meminfo")), "MemTotal:");
    let physical = physical.map(|kib| kib.saturating_mul(1_024));
    let limits = limits(root).into_iter().map(|(limit, _)| limit);
    limits.chain(physical).min()
}

/// Returns the limit and the statistics of each cgroup above this process that has a limit.
fn limits(root: &Path) -> Vec<(u64, String)> {
    let mut limits = Vec::new();
    for (mount, own) in cgroups(root) {
        for group in own
            .ancestors()
            .take_while(|group| group.starts_with(&mount))
        {
            // Without a limit, version 2 says `max`, and version 1 a huge number.
            let own = ["memory.max", "memory.high", "memory.limit_in_bytes"]
                .map(|file| read(&group.join(file)).trim().parse().ok());
            // Version 1 also tells the limit of ancestors that a container cannot see.
            let stat = read(&group.join("memory.stat"));
            let above = field(&stat, "hierarchical_memory_limit");
            let lowest = own.into_iter().chain([above]).flatten().min();
            limits.extend(lowest.map(|limit| (limit, stat)));
        }
    }
    limits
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
            let is_same = if is_unified {
                controllers.is_empty()
            } else {
                has_memory(controllers)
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

    /// Returns the files of a machine with 1,024,000 bytes, of which half are available.
    fn machine(groups: &str, mounts: &str, files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a folder");
        let kernel = [
            (
                "proc/meminfo",
                "MemTotal:    1000 kB\nMemAvailable:  500 kB\n",
            ),
            ("proc/self/cgroup", groups),
            ("proc/self/mountinfo", mounts),
        ];
        for (name, text) in kernel.iter().chain(files) {
            let file = root.path().join(name);
            fs::create_dir_all(file.parent().expect("a folder")).expect("created");
            fs::write(file, text).expect("written");
        }
        root
    }

    fn check(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        memory_below(machine(groups, mounts, files).path())
    }

    #[test]
    fn the_page_cache_of_a_cgroup_counts_as_available() {
        let unified = "30 1 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw\n";
        let files = [
            ("cg/a/memory.max", "700\n"),
            ("cg/a/memory.stat", "anon_thp 9\nanon 200\nfile 450\n"),
        ];
        let available = |groups| available_below(machine(groups, unified, &files).path());
        assert_eq!(available("0::/a/b\n"), Some(500));
        assert_eq!(available("0::/\n"), Some(512_000));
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
