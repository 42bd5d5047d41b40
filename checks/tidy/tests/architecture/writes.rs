//! Files are written only through `durable/`.

use std::collections::BTreeSet;

use crate::workspace::{assert_none, files, read, root, shown, without_comments};

/// Functions of the modules `fs` of std, tokio and rustix that create, fill or rename a file.
const FUNCTIONS: &str = "* copy create_dir create_dir_all hard_link link linkat mkdir mkdirat \
    open openat rename renameat renameat_with symlink write";

/// Other ways to do that, including library functions. Spaces do not count.
const OTHERS: &str = "DirBuilder File::create File::options LocalFileSystem OpenOptions \
    append_history disk.rename( generate_to save_history tempfile::";

/// What a file may use all the same, and why.
const EXCEPTIONS: &[(&str, &str)] = &[
    // The engine's `Disk`, whose callers sync what they write. The crash matrix checks them.
    ("storage/src/disk/file.rs", "OpenOptions hard_link rename"),
    ("storage/src/disk/open_files.rs", "disk.rename("),
    // The only rename over a file of the data directory. It goes through `change_name`.
    ("storage/src/disk/blob.rs", "disk.rename("),
    // Renames to an unused name.
    ("node/core/src/data_directory/clock_file.rs", "disk.rename("),
    ("storage/src/recovery/leftovers.rs", "disk.rename("),
    // The library syncs files and folders, and `Store::put` holds the file that it replaces.
    ("interfaces/backup/src/target/mod.rs", "LocalFileSystem"),
    // Empty lock files.
    ("client/src/context/pointer.rs", "File::create"),
    ("node/src/cli/dev/layout.rs", "File::create"),
    // A log, a pipe, and what is deleted at the end.
    ("node/src/cli/dev/processes.rs", "OpenOptions"),
    ("node/src/cli/lock/reaper.rs", "File::options"),
    ("node/src/cli/dev/chaos/rules.rs", "File::options"),
    ("node/src/cli/dev/mod.rs", "tempfile::"),
    ("node/src/daemon/check/disk.rs", "tempfile::"),
];

/// Returns the ways to write that a file uses outside its tests.
fn ways(text: &str) -> BTreeSet<&'static str> {
    let code = without_comments(text);
    let code = code.split("#[cfg(test)]\nmod tests {").next().unwrap_or("");
    let is_word = |c: char| c.is_alphanumeric() || "_*".contains(c);
    let mut named = BTreeSet::new();
    for rest in code.split("fs::").skip(1) {
        let is_group = rest.starts_with('{');
        let path = rest.split(|c| if is_group { c == '}' } else { !is_word(c) });
        named.extend(path.take(1).flat_map(|path| path.split(|c| !is_word(c))));
    }
    let dense: String = code.split_whitespace().collect();
    let functions = FUNCTIONS.split(' ').filter(|it| named.contains(it));
    let others = OTHERS.split(' ').filter(|it| dense.contains(it));
    functions.chain(others).collect()
}

#[test]
fn files_are_written_through_one_function() {
    let mut violations = Vec::new();
    for file in files(root(), "rs") {
        let name = shown(&file);
        let is_test = name.contains("/tests/") || name.ends_with("/tests.rs");
        let is_exempt = ["durable/", "benches/"]
            .iter()
            .any(|it| name.starts_with(it));
        if !name.contains("/src/") || is_test || is_exempt {
            continue;
        }
        let allowed = EXCEPTIONS.iter().filter(|it| it.0 == name);
        let allowed = allowed.flat_map(|it| it.1.split(' ')).collect();
        let used = ways(&read(&file));
        let (new, stale) = (used.difference(&allowed), allowed.difference(&used));
        violations.extend(new.map(|way| format!("{name}: {way}")));
        violations.extend(stale.map(|way| format!("{name} needs no exception for {way}")));
    }
    assert_none("files are written with `dunlin_durable`", &violations);
}

#[test]
fn ways_to_write_are_found() {
    let check = |code, expected: &[&str]| assert_eq!(Vec::from_iter(ways(code)), expected);
    check("fs::read(a); out.write(b); // fs::write", &[]);
    check("#[cfg(test)]\nmod tests { fs::write(a) }", &[]);
    check("tokio::fs::write(a, b)", &["write"]);
    check("use std::fs::{self, copy};", &["copy"]);
    check("File::create_new(a)", &["File::create"]);
    check("self.disk\n    .rename(a, b)", &["disk.rename("]);
}
