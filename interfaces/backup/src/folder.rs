//! Lists the files of a backup in a folder.
//!
//! The object store's own list hides the temporary files of interrupted writes. It also fails at a
//! stranger's file with an odd name, at a folder such as `lost+found`, and at a loop of links.

use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use dunlin_protocol::Stamp;

/// A file of the backup.
pub(crate) struct Entry {
    /// Its path within the backup. A temporary file has the one that it was to get.
    pub(crate) name: String,
    /// Its real path, if it is a temporary file.
    pub(crate) temporary: Option<PathBuf>,
    pub(crate) len: u64,
    pub(crate) written: SystemTime,
}

/// Lists the files in `root/folder` whose names `is_wanted` accepts, and looks at no others. It
/// enters only the subfolders of owners.
pub(crate) fn list(
    root: &Path,
    folder: &str,
    is_wanted: &dyn Fn(&str) -> bool,
) -> io::Result<Vec<Entry>> {
    let mut files = Vec::new();
    for text in names_in(&root.join(folder))? {
        let whole = format!("{folder}/{text}");
        let is_number = |it: &str| !it.is_empty() && it.bytes().all(|it| it.is_ascii_digit());
        let staged = whole
            .rsplit_once('#')
            .filter(|(_, number)| is_number(number));
        let (name, path) = (staged.map_or(&*whole, |it| it.0), root.join(&whole));
        if !folder.contains('/') && owner_of(&text).is_some() {
            files.extend(list(root, &whole, is_wanted)?);
        } else if is_wanted(name)
            && let Some(meta) = optional(fs::metadata(&path))?.filter(fs::Metadata::is_file)
        {
            files.push(Entry {
                name: name.to_owned(),
                temporary: staged.map(|_| path),
                len: meta.len(),
                written: meta.modified()?,
            });
        }
    }
    Ok(files)
}

/// Returns the owners that have a subfolder here.
pub(crate) fn owners_in(folder: &Path) -> io::Result<Vec<Stamp>> {
    Ok(names_in(folder)?
        .iter()
        .filter_map(|it| owner_of(it))
        .collect())
}

fn owner_of(name: &str) -> Option<Stamp> {
    name.parse()
        .ok()
        .filter(|it: &Stamp| it.to_string() == name)
}

fn names_in(folder: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in optional(fs::read_dir(folder))?.into_iter().flatten() {
        names.extend(optional(entry)?.and_then(|it| it.file_name().into_string().ok()));
    }
    Ok(names)
}

/// Returns `None` for a file or a folder that is not there.
pub(crate) fn optional<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            Ok(None)
        }
        other => other.map(Some),
    }
}
