//! The file in which the prompt keeps what was typed.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use dunlin_durable::{Kind, create_folders};
use rustyline::error::ReadlineError;
use rustyline::history::{FileHistory, History};

/// Returns the file of the history: `dunlin/history` in the folder for the state of programs.
pub(super) fn file() -> Option<PathBuf> {
    let folder = |name: &str| {
        std::env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    let state = folder("XDG_STATE_HOME").or_else(|| Some(folder("HOME")?.join(".local/state")))?;
    Some(state.join("dunlin/history"))
}

/// Adds a line to the file, unless it is empty or repeats the last one. Creates the file if it does
/// not exist. Only its owner can read it, since commands contain values.
///
/// The library would rewrite a full history in place.
pub(super) fn add(file: &Path, line: &str) -> rustyline::Result<()> {
    let folder = file.parent().unwrap_or(file);
    create_folders(folder, 0o777)?;
    // Other shells add lines, too. NFS cannot lock a folder.
    let _lock = File::open(folder).and_then(|it| it.lock().map(|()| it));
    let mut history = FileHistory::new();
    match history.load(file) {
        Err(ReadlineError::Io(error)) if error.kind() == ErrorKind::NotFound => {}
        loaded => loaded?,
    }
    history.ignore_space(true);
    history.add(line)?;
    let escape = |line: &String| line.replace('\\', r"\\").replace('\n', r"\n") + "\n";
    let lines: String = history.iter().map(escape).collect();
    Ok(dunlin_durable::write(
        file,
        format!("#V2\n{lines}"),
        Kind::Secret,
    )?)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn lines_come_back_and_only_the_owner_reads_them() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("new/history");
        let pasted = "put a \\n\nget a";
        for line in ["", pasted, " secret", "get b", "get b"] {
            add(&file, line).expect("writable");
            let mode = fs::metadata(&file).expect("there").permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
            fs::set_permissions(&file, Permissions::from_mode(0o644)).expect("ours");
        }
        let mut history = FileHistory::new();
        history.load(&file).expect("readable");
        assert_eq!(Vec::from_iter(history.iter()), [pasted, "get b"]);
    }
}
