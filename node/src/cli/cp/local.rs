//! The local side of a copy: lists the files of a folder, and creates the paths for files that are
//! named after keys.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use dunlin_durable::create_folders;

/// An entry of a folder.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Found {
    /// A file, with its path within the folder and its size.
    File(PathBuf, u64),
    /// A symbolic link or a special file, with a description of what it is.
    Skipped(PathBuf, &'static str),
    /// A file or a folder that cannot be read, with the error.
    Unreadable(PathBuf, String),
}

/// Lists the files below a folder, in order of their names. Does not follow symbolic links.
#[derive(Debug)]
pub(crate) struct Walk {
    root: PathBuf,
    /// Entries to visit. The last one is next.
    left: Vec<PathBuf>,
}

impl Walk {
    pub(crate) fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            left: vec![PathBuf::new()],
        }
    }
}

impl Iterator for Walk {
    type Item = Found;

    fn next(&mut self) -> Option<Found> {
        loop {
            let path = self.left.pop()?;
            let is_root = path.as_os_str().is_empty();
            // Joining an empty path would append a slash, and a file's path has none at its end.
            let full = if is_root {
                self.root.clone()
            } else {
                self.root.join(&path)
            };
            let unreadable = |e: io::Error| Some(Found::Unreadable(full.clone(), e.to_string()));
            // The root itself may be a symbolic link.
            let metadata = match if is_root {
                fs::metadata(&full)
            } else {
                fs::symlink_metadata(&full)
            } {
                Ok(metadata) => metadata,
                Err(error) => return unreadable(error),
            };
            if metadata.is_file() {
                return Some(Found::File(path, metadata.len()));
            }
            if !metadata.is_dir() {
                let what = if metadata.is_symlink() {
                    "a symbolic link"
                } else {
                    "a special file"
                };
                return Some(Found::Skipped(full, what));
            }
            let names = fs::read_dir(&full).and_then(|entries| {
                entries
                    .map(|e| e.map(|e| e.file_name()))
                    .collect::<Result<Vec<_>, _>>()
            });
            match names {
                Ok(mut names) => {
                    names.sort_unstable();
                    self.left
                        .extend(names.into_iter().rev().map(|name| path.join(name)));
                }
                Err(error) => return unreadable(error),
            }
        }
    }
}

/// Returns the relative path that the end of a key names. Returns `None` if it is not a valid path,
/// or if it would leave the folder.
pub(crate) fn safe_path(rest: &[u8]) -> Option<PathBuf> {
    let mut path = PathBuf::new();
    for part in rest.split(|b| *b == b'/') {
        if part.is_empty() || part == b"." || part == b".." || part.contains(&0) {
            return None;
        }
        path.push(OsStr::from_bytes(part));
    }
    Some(path)
}

/// A folder to write files into. It never writes outside of it.
#[derive(Debug)]
pub(crate) struct Target {
    root: PathBuf,
    /// Folders below the root that were created, or that are known to lie within it.
    known: BTreeSet<PathBuf>,
}

impl Target {
    pub(crate) fn new(root: &Path) -> io::Result<Self> {
        create_folders(root, 0o777)?;
        Ok(Self {
            root: root.to_owned(),
            known: BTreeSet::new(),
        })
    }

    /// Creates the folders above a file. Fails if one of them, or the file itself, is a symbolic
    /// link that leads out of the target.
    pub(crate) fn create_parents(&mut self, path: &Path) -> io::Result<PathBuf> {
        let parent = path.parent().unwrap_or(Path::new(""));
        if !self.known.contains(parent) {
            let mut folder = PathBuf::new();
            for part in parent {
                folder.push(part);
                if self.known.contains(&folder) {
                    continue;
                }
                let full = self.root.join(&folder);
                match fs::symlink_metadata(&full) {
                    Ok(found) if found.is_dir() => {}
                    Ok(found) if found.is_symlink() && full.is_dir() => self.check_link(&full)?,
                    Ok(_) => {
                        return Err(io::Error::other(format!(
                            "{} is not a folder",
                            full.display()
                        )));
                    }
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {
                        create_folders(&full, 0o777)?
                    }
                    Err(error) => return Err(error),
                }
                self.known.insert(folder.clone());
            }
        }
        let file = self.root.join(path);
        if file.is_symlink() {
            self.check_link(&file)?;
        }
        Ok(file)
    }

    fn check_link(&self, link: &Path) -> io::Result<()> {
        let root = self.root.canonicalize()?;
        match link.canonicalize() {
            Ok(real) if real.starts_with(root) => Ok(()),
            _ => Err(io::Error::other(format!(
                "{} is a symbolic link to nothing within {}: remove it, or copy this key alone",
                link.display(),
                self.root.display()
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_walk_finds_files_in_order_and_follows_no_links() {
        let folder = tempfile::tempdir().expect("a folder");
        let root = folder.path();
        fs::create_dir_all(root.join("b/deep")).expect("made");
        fs::create_dir(root.join("empty")).expect("made");
        fs::write(root.join("b/deep/x"), "12345").expect("written");
        fs::write(root.join("a"), "").expect("written");
        fs::write(root.join(OsStr::from_bytes(b"b/\xff\n")), "1").expect("written");
        std::os::unix::fs::symlink(root, root.join("loop")).expect("linked");
        std::os::unix::net::UnixListener::bind(root.join("socket")).expect("bound");
        let found: Vec<_> = Walk::new(root).collect();
        assert_eq!(
            found,
            [
                Found::File("a".into(), 0),
                Found::File("b/deep/x".into(), 5),
                Found::File(Path::new("b").join(OsStr::from_bytes(b"\xff\n")), 1),
                Found::Skipped(root.join("loop"), "a symbolic link"),
                Found::Skipped(root.join("socket"), "a special file"),
            ]
        );
        let file = root.join("b/deep/x");
        assert_eq!(
            Walk::new(&file).collect::<Vec<_>>(),
            [Found::File(PathBuf::new(), 5)],
            "a file by itself"
        );
        let missing = root.join("missing");
        assert!(
            matches!(&Walk::new(&missing).collect::<Vec<_>>()[..], [Found::Unreadable(path, _)] if *path == missing)
        );
    }

    #[test]
    fn names_that_leave_the_folder_are_refused() {
        for (rest, expected) in [
            (&b"a"[..], Some("a")),
            (b"a/b/..c", Some("a/b/..c")),
            (b"", None),
            (b"/etc/passwd", None),
            (b"../x", None),
            (b"a/../../x", None),
            (b"a//b", None),
            (b"a/", None),
            (b"./a", None),
            (b"a\0b", None),
        ] {
            assert_eq!(
                safe_path(rest),
                expected.map(PathBuf::from),
                "{}",
                rest.escape_ascii()
            );
        }
        assert_eq!(
            safe_path(b"\xff/\n"),
            Some(Path::new(OsStr::from_bytes(b"\xff")).join("\n"))
        );
    }

    #[test]
    fn files_are_written_below_the_target_and_not_through_links() {
        let (folder, elsewhere) = (
            tempfile::tempdir().expect("a folder"),
            tempfile::tempdir().expect("a folder"),
        );
        let root = folder.path().join("out");
        let mut target = Target::new(&root).expect("made");
        for _ in 0..2 {
            let file = target.create_parents(Path::new("a/b/c")).expect("made");
            fs::write(&file, b"text").expect("written");
            assert_eq!(fs::read(root.join("a/b/c")).expect("there"), b"text");
        }
        assert_eq!(
            fs::read_dir(root.join("a/b")).expect("there").count(),
            1,
            "nothing temporary is left"
        );
        std::os::unix::fs::symlink(elsewhere.path(), root.join("link")).expect("linked");
        assert!(target.create_parents(Path::new("link/x")).is_err());
        assert!(
            target.create_parents(Path::new("a/b/c/d")).is_err(),
            "a file is in the way"
        );
        assert!(
            dunlin_durable::write(&root.join("a"), b"", dunlin_durable::Kind::Output).is_err(),
            "a folder is in the way"
        );
        // A symbolic link in place of the file is followed only within the target.
        std::os::unix::fs::symlink(elsewhere.path().join("x"), root.join("file")).expect("linked");
        assert!(target.create_parents(Path::new("file")).is_err());
        fs::write(elsewhere.path().join("x"), "").expect("written");
        assert!(target.create_parents(Path::new("file")).is_err());
        for (to, link, path) in [("a/b/c", "near", "near"), ("a/b", "folder", "folder/new")] {
            std::os::unix::fs::symlink(to, root.join(link)).expect("linked");
            target.create_parents(Path::new(path)).expect(path);
        }
    }
}
