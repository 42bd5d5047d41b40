//! Measures the size of a data directory, and the capacity of its file system.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use dunlin_protocol::message::DiskSpace;

use crate::data_directory::own_files;

/// Returns the bytes that the node's files occupy on the disk, as `du` counts them. Ignores files
/// of others, and files that disappear meanwhile.
pub(crate) fn disk_use(folder: &Path) -> io::Result<u64> {
    // A directory that is gone has no size, not even 0.
    folder.metadata()?;
    let mut bytes = 0;
    for file in own_files(folder)? {
        match file.metadata() {
            Ok(meta) => bytes += meta.blocks() * 512,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(bytes)
}

/// Returns the capacity of the file system that holds a folder.
pub fn disk_space(folder: &Path) -> Option<DiskSpace> {
    let disk = rustix::fs::statvfs(folder).ok()?;
    // Some blocks are reserved for root. They are neither free nor part of the size.
    let used = disk.f_blocks.saturating_sub(disk.f_bfree);
    let mut space = DiskSpace::default();
    space.free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    space.size_bytes = used
        .saturating_add(disk.f_bavail)
        .saturating_mul(disk.f_frsize);
    Some(space)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File, Permissions};
    use std::io::Write;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn all_files_of_the_node_count_and_no_others() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = |name| folder.path().join(name);
        for name in ["tables", "lost+found", "elsewhere"] {
            fs::create_dir(path(name)).expect("made");
        }
        symlink(path("elsewhere"), path("segments")).expect("made");
        symlink(folder.path(), path("tables/loop")).expect("made");
        for (name, len) in [
            ("CLOCK", 5_000),
            ("tables/0000000000000001.tbl", 100_000),
            ("tables/0000000000000002.tbl.damaged", 100_000),
            ("segments/0000000000000001.seg", 100_000),
            ("tables/0000000000000001.tbl~", 100_000),
            ("lost+found/#12", 100_000),
            ("backup.tar", 100_000),
        ] {
            let mut file = File::create(path(name)).expect("made");
            file.write_all(&vec![1; len]).expect("written");
            file.sync_all().expect("synced");
        }
        let allow = |mode| fs::set_permissions(path("lost+found"), Permissions::from_mode(mode));
        allow(0).expect("ours");
        let used = disk_use(folder.path());
        allow(0o700).expect("ours");
        let used = used.expect("readable");
        assert!((305_000..340_000).contains(&used), "{used}");
        assert!(disk_use(&path("nowhere")).is_err());
    }
}
