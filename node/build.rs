//! Finds the commit that a node names in its log. `DUNLIN_COMMIT` sets it for a build outside Git.

use std::env::var_os;
use std::path::Path;
use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

fn commit() -> Option<String> {
    // A vendored copy lies in another project's repository.
    git(&["rev-parse", "--show-prefix"]).filter(|prefix| prefix == "node/")?;
    for name in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn main() {
    println!("cargo::rerun-if-env-changed=DUNLIN_COMMIT");
    // Builds for tests do without it, or every commit would recompile the node and its dependents.
    if var_os("DUNLIN_COMMIT").is_none()
        && var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_none()
        && let Some(commit) = commit()
    {
        println!("cargo::rustc-env=DUNLIN_COMMIT={commit}");
    }
}
