//! What a new file takes over from the file that it replaces.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use rustix::fs::{XattrFlags, fgetxattr, fremovexattr, fsetxattr, getxattr, listxattr};
use rustix::io::Errno;

/// Maximum size of an extended attribute, and of the list of their names, in Linux.
const MAX_BYTES: usize = 64 << 10;

pub(crate) fn copy_owner(old: &Metadata, new: &File) -> io::Result<()> {
    let own = new.metadata()?;
    if (own.uid(), own.gid()) == (old.uid(), old.gid()) {
        return Ok(());
    }
    fchown(new, Some(old.uid()), Some(old.gid()))
}

/// Copies the mode and the extended attributes, which include the ACL and security labels.
pub(crate) fn copy_access(path: &Path, old: &Metadata, new: &File) -> io::Result<()> {
    // The folder's default ACL may let in users whom the old file kept out.
    let _ = fremovexattr(new, "system.posix_acl_access");
    let copied = copy_attributes(path, new);
    new.set_permissions(old.permissions())?;
    Ok(copied?)
}

fn copy_attributes(path: &Path, new: &File) -> Result<(), Errno> {
    let [mut names, mut value, mut own] = [(); 3].map(|()| vec![0u8; MAX_BYTES]);
    let len = match listxattr(path, &mut names[..]) {
        Err(Errno::OPNOTSUPP) => 0,
        listed => listed?,
    };
    let names = names[..len].split(|byte| *byte == 0);
    for name in names.filter(|name| !name.is_empty()) {
        let len = getxattr(path, name, &mut value[..])?;
        if fgetxattr(new, name, &mut own[..]) != Ok(len) || own[..len] != value[..len] {
            fsetxattr(new, name, &value[..len], XattrFlags::empty())?;
        }
    }
    Ok(())
}
