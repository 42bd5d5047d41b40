//! Keeps a new dev cluster from overwriting the files of another cluster.

use std::path::Path;

use crate::cli::failure::Failure;

const CONFIGURATIONS: [&str; 2] = ["context.toml", "n1/config.toml"];
const CERTIFICATES: [&str; 4] = ["ca.pem", "ca-key.pem", "client.pem", "client-key.pem"];

/// Fails if `dunlin dev` has never used this folder, and would replace a file in it.
pub(super) fn check(root: &Path) -> Result<(), Failure> {
    let has = |name: &str| root.join(name).exists();
    // A first start that was interrupted has left only the lock.
    if has("dev.toml") || has("lock") {
        return Ok(());
    }
    // A CA that comes with its key is used, and so are its certificates.
    let has_ca = has("ca.pem") && has("ca-key.pem");
    let certificates = CERTIFICATES.into_iter().filter(|_| !has_ca);
    match CONFIGURATIONS
        .into_iter()
        .chain(certificates)
        .find(|it| has(it))
    {
        None => Ok(()),
        Some(name) => Err(Failure::usage(format!(
            "a new cluster would overwrite {}, which `dunlin dev` has not made: pass another folder as --data",
            root.join(name).display()
        ))),
    }
}
