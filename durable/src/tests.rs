use std::fs::Permissions;
use std::io::Read;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};

use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::*;

const REPLACING: [Kind; 3] = [Kind::Output, Kind::Own(0o644), Kind::Secret];

/// Runs `test` with the path of a file that holds `old`, alone in its folder.
fn with_file(test: impl FnOnce(&Path)) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("file");
    fs::write(&path, "old").unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
    test(&path);
}

fn text(path: &Path) -> String {
    fs::read_to_string(path).unwrap()
}

#[test]
fn a_draft_that_is_dropped_changes_nothing() {
    with_file(|old| {
        for path in [old, &old.with_file_name("new")] {
            for kind in REPLACING {
                let draft = Draft::open(path, kind).unwrap();
                draft.writer().unwrap().write_all(b"half").unwrap();
            }
        }
        let refused = write(old, "new", Kind::New(0o600)).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::AlreadyExists);
        assert_eq!(text(old), "old");
        assert_eq!(fs::read_dir(folder_of(old)).unwrap().count(), 1);
    });
}

#[test]
fn a_file_is_replaced_whole_and_keeps_its_owner_and_access() {
    for kind in REPLACING {
        with_file(|path| {
            // These need root, and a file system with extended attributes.
            let _ = chown(path, Some(1_234), Some(1_235));
            let has_note = setxattr(path, "user.note", b"!", XattrFlags::empty()).is_ok();
            let (link, old) = (path.with_file_name("link"), File::open(path).unwrap());
            symlink("file", &link).unwrap();
            write(&link, "new", kind).unwrap();
            assert_eq!(text(path), "new");
            assert_eq!(io::read_to_string(&old).unwrap(), "old", "{kind:?}");
            let (old, new) = (old.metadata().unwrap(), path.metadata().unwrap());
            assert_eq!((new.uid(), new.gid()), (old.uid(), old.gid()));
            let is_kept = kind != Kind::Secret;
            assert_eq!(new.mode() & 0o777, if is_kept { 0o640 } else { 0o600 });
            let note = getxattr(path, "user.note", &mut [0u8; 1][..]);
            assert_eq!(note.is_ok(), has_note && is_kept);
        });
    }
}

#[test]
fn a_secret_is_private_before_its_first_byte() {
    with_file(|old| {
        let new = &*old.with_file_name("new");
        for (path, kind) in [
            (old, Kind::Secret),
            (new, Kind::Secret),
            (new, Kind::New(0o600)),
        ] {
            let file = Draft::open(path, kind).unwrap().writer().unwrap();
            assert_eq!(file.metadata().unwrap().mode() & 0o077, 0);
        }
    });
}

#[test]
fn hard_links_descriptors_and_pipes_get_the_output() {
    with_file(|path| {
        let open = File::open(path).unwrap();
        let name = format!("/dev/fd/{}", open.as_raw_fd());
        write(name.as_ref(), "1", Kind::Output).unwrap();
        assert_eq!(io::read_to_string(open).unwrap(), "1");
        fs::hard_link(path, path.with_file_name("hard")).unwrap();
        write(path, "2", Kind::Output).unwrap();
        assert_eq!(text(&path.with_file_name("hard")), "2");
    });
    let (mut reader, writer) = io::pipe().unwrap();
    for kind in REPLACING {
        let (name, mut got) = (format!("/dev/fd/{}", writer.as_raw_fd()), [0]);
        write(name.as_ref(), "3", kind).unwrap();
        reader.read_exact(&mut got).unwrap();
        assert_eq!(&got, b"3");
    }
}

/// Root may read and write any folder.
#[test]
fn a_folder_need_not_be_both_readable_and_writable() {
    for mode in [0o300, 0o500] {
        with_file(|path| {
            let allow = |mode| fs::set_permissions(folder_of(path), Permissions::from_mode(mode));
            allow(mode).unwrap();
            write(path, "new", Kind::Output).unwrap();
            allow(0o700).unwrap();
            assert_eq!(text(path), "new");
        });
    }
}

#[test]
fn folders_are_created_with_their_parents() {
    with_file(|file| {
        let deep = file.with_file_name("a/../b/c/");
        for _ in 0..2 {
            create_folders(&deep, 0o700).unwrap();
        }
        assert_eq!(folder_of(&deep).metadata().unwrap().mode() & 0o077, 0);
        assert!(deep.is_dir() && create_folders(&file.join("below"), 0o700).is_err());
        create_folders(Path::new(""), 0o700).unwrap();
    });
}
