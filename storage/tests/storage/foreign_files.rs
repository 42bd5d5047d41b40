//! Files in the data directory that the engine did not make.

use std::fs;
use std::sync::Arc;

use dunlin_storage::{Engine, FileDisk, Options, engine_files, verify};

#[test]
fn files_of_others_change_nothing_and_stay() {
    let folder = tempfile::tempdir().expect("a folder");
    let disk = Arc::new(FileDisk::open(folder.path()).expect("opens"));
    let strangers = [
        "MANIFEST~",
        "segments/.DS_Store",
        "segments/._0000000000000000.seg",
        "segments/0000000000000000.seg~",
        "segments/00000000000000AB.seg",
        "segments/notes.damaged",
        "tables/.DS_Store",
        "tables/00000000000000AB.tbl",
    ];
    for name in strangers {
        fs::write(folder.path().join(name), "theirs").expect("written");
    }
    assert_eq!(verify(&*disk).expect("reads").damage_count, 0);
    assert_eq!(engine_files(&*disk).expect("lists"), [FileDisk::LOCK]);
    for is_new in [true, false] {
        let (engine, found) = Engine::open(disk.clone(), Options::default()).expect("opens");
        let found = (found.is_new, found.damage_count, found.files_aside);
        assert_eq!(found, (is_new, 0, 0));
        engine.close().expect("closes");
    }
    assert_eq!(verify(&*disk).expect("reads").damage_count, 0);
    let own = engine_files(&*disk).expect("lists");
    for name in strangers {
        assert!(folder.path().join(name).exists(), "{name}");
        assert!(!own.iter().any(|own| own == name), "{name}");
    }
}
