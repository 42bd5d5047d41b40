//! Snapshots of what scripts and programs rely on, in `checks/compat/snapshots/`. They may only
//! grow.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Fails if a line of the snapshot is not among the `present` ones. With `DUNLIN_SNAPSHOTS=grow`,
/// adds the new lines to the snapshot.
#[track_caller]
pub(crate) fn assert_kept(name: &str, present: &BTreeSet<String>) {
    let file =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../checks/compat/snapshots/{name}"));
    let text = fs::read_to_string(&file).expect("the snapshot is there");
    let lost: Vec<_> = text.lines().filter(|l| !present.contains(*l)).collect();
    assert!(
        lost.is_empty(),
        "programs rely on these lines of {name}, so keep them beside their successors: {lost:#?}"
    );
    if std::env::var_os("DUNLIN_SNAPSHOTS").is_some_and(|value| value == "grow") {
        let lines: Vec<_> = present.iter().map(String::as_str).collect();
        fs::write(file, lines.join("\n") + "\n").expect("the snapshot can be written");
    }
}
