//! [`Pointer`]: tells clients which dev clusters run, so that they need no context file.
//!
//! The pointer file has a line for each running cluster, in the order in which they became ready.
//! The last one is the default.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use dunlin_protocol::forms::{read_text, trim};

const NAME: &str = "context";

/// Returns the context file of the default dev cluster.
pub(super) fn current() -> Option<PathBuf> {
    folders()
        .iter()
        .find_map(|folder| read(&folder.join(NAME)).pop())
}

/// Returns the folders that may hold the pointer file, in order of preference.
fn folders() -> Vec<PathBuf> {
    let of = |name: &str| {
        std::env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    let runtime = of("XDG_RUNTIME_DIR").map(|folder| folder.join("dunlin"));
    let state = of("HOME").map(|home| home.join(".local/state/dunlin"));
    runtime.into_iter().chain(state).collect()
}

/// Makes a cluster the default of this user's clients until this value is dropped. Then the default
/// is the latest of the other clusters that still run.
///
/// This is for programs that start clusters, such as `dunlin dev`.
#[derive(Debug)]
pub struct Pointer {
    folder: PathBuf,
    context: PathBuf,
}

impl Pointer {
    /// Adds the context file `context` to the pointer file in the first folder that is writable.
    ///
    /// The cluster counts as running while somebody locks the file `lock` beside `context`.
    ///
    /// # Errors
    /// Fails if no folder is writable.
    pub fn set(context: &Path) -> io::Result<Self> {
        let mut failed = io::Error::new(
            io::ErrorKind::NotFound,
            "neither XDG_RUNTIME_DIR nor HOME is set",
        );
        for folder in folders() {
            match change(&folder, context, Edit::Add) {
                Ok(()) => {
                    return Ok(Self {
                        folder,
                        context: context.to_owned(),
                    });
                }
                Err(error) => failed = error,
            }
        }
        Err(failed)
    }
}

impl Drop for Pointer {
    fn drop(&mut self) {
        // A stale line does little harm: the next command says that the cluster is gone.
        let _ = change(&self.folder, &self.context, Edit::Remove);
    }
}

#[derive(Clone, Copy)]
enum Edit {
    Add,
    Remove,
}

/// Adds or removes a context. Also removes the contexts of clusters that were killed.
fn change(folder: &Path, context: &Path, edit: Edit) -> io::Result<()> {
    dunlin_durable::create_folders(folder, 0o777)?;
    // `lock` would be that of a cluster, whose data may lie in the same folder.
    let lock = File::create(folder.join("context.lock"))?;
    lock.lock()?;
    let file = folder.join(NAME);
    let mut contexts = read(&file);
    contexts.retain(|other| other != context && runs(other));
    contexts.extend(matches!(edit, Edit::Add).then(|| context.to_owned()));
    if contexts.is_empty() {
        return match dunlin_durable::remove(&file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
    }
    let lines: String = contexts
        .iter()
        .map(|context| format!("{}\n", context.display()))
        .collect();
    dunlin_durable::write(&file, lines, dunlin_durable::Kind::Own(0o666))
}

fn read(file: &Path) -> Vec<PathBuf> {
    let text = File::open(file).and_then(read_text).unwrap_or_default();
    let lines = text.lines().map(trim).filter(|line| !line.is_empty());
    lines.map(PathBuf::from).collect()
}

/// Returns whether the cluster of a context still runs.
fn runs(context: &Path) -> bool {
    let lock = File::open(context.with_file_name("lock"));
    lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edited_pointer_names_the_same_contexts() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}/a\r\n/b \r\n\r\n").unwrap();
        assert_eq!(read(file.path()), ["/a", "/b"].map(PathBuf::from));
    }

    #[test]
    fn the_data_of_a_cluster_may_lie_beside_the_pointer() {
        let folder = tempfile::tempdir().unwrap();
        let context = folder.path().join("context.toml");
        let lock = File::create(folder.path().join("lock")).unwrap();
        lock.lock().unwrap();
        change(folder.path(), &context, Edit::Add).unwrap();
        assert_eq!(read(&folder.path().join(NAME)), [context]);
    }
}
