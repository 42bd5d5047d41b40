//! Real file systems, each on a small image that fills up. Mounting needs root. Without it, a test
//! says that it was skipped.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use dunlin_storage::{Engine, FileDisk, Options, WriteError};
use rustix::fs::FallocateFlags;
use tempfile::TempDir;

use crate::support::{SMALL, key, record, store, value};

const OPTIONS: Options = Options {
    segment_bytes: 1 << 20,
    pending_limit_bytes: 256 << 10,
    disk_reserve_bytes: 128 << 10,
    inline_bytes: 200,
    memtable_bytes: 256 << 10,
    table_bytes: 256 << 10,
    cache_bytes: 1 << 20,
    fills_cache: false,
    compresses: true,
    open_files: 8,
    ..SMALL
};

/// The space that the engine has. A larger disk is filled up to this.
const FREE_BYTES: u64 = 6 << 20;

/// A file system that is mounted until it is dropped.
struct Mounted {
    dir: PathBuf,
    _image: TempDir,
}

impl Mounted {
    /// Makes and mounts a file system of this size. The error says why that is not possible here.
    fn new(kind: &str, bytes: u64) -> Result<Self, String> {
        let image = tempfile::tempdir().expect("a temporary directory");
        let (file, dir) = (image.path().join("image"), image.path().join("mounted"));
        fs::create_dir(&dir).expect("makes a directory");
        let mount = match kind {
            "tmpfs" => ["-t", "tmpfs", "-o", &format!("size={bytes}"), "none"].map(str::to_owned),
            _ => {
                fs::File::create(&file)
                    .and_then(|file| file.set_len(bytes))
                    .expect("makes an image");
                run(dunlin_tidy::command(format!("mkfs.{kind}"))
                    .arg("-q")
                    .arg(&file))?;
                ["-t", kind, "-o", "loop", &file.to_string_lossy()].map(str::to_owned)
            }
        };
        run(dunlin_tidy::command("mount").args(mount).arg(&dir))?;
        Ok(Self { dir, _image: image })
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        if let Err(error) = run(dunlin_tidy::command("umount").arg("--lazy").arg(&self.dir)) {
            eprintln!("{} stays mounted: {error}", self.dir.display());
        }
    }
}

fn run(command: &mut Command) -> Result<(), String> {
    let name = command.get_program().to_string_lossy().into_owned();
    match command.output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(format!(
            "{name}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )),
        Err(error) => Err(format!("{name}: {error}")),
    }
}

fn check(kind: &str, bytes: u64) {
    match Mounted::new(kind, bytes) {
        Ok(mounted) => check_in(&mounted.dir),
        Err(why) => dunlin_tidy::skip(format!("{kind}, which cannot be mounted here: {why}")),
    }
}

fn contents(n: u64) -> Vec<u8> {
    vec![n as u8; if n.is_multiple_of(10) { 3000 } else { 60 }]
}

/// Writes what is pending, and does all upkeep for which there is space.
fn tend(engine: &Engine) {
    while engine.write_pending().expect("a full disk is no failure") {}
    loop {
        match engine.maintain(1 << 20) {
            Ok(true) => {}
            Ok(false) | Err(WriteError::DiskFull) => break,
            Err(error) => panic!("{error}: {:?}", std::error::Error::source(&error)),
        }
    }
}

/// Stores values until the disk is full. Returns the number of the last one.
fn fill(engine: &Engine, from: u64) -> u64 {
    let (mut n, mut refusals) = (from, 0);
    while refusals < 20 {
        match store(
            engine,
            key((n % 5) as u16, &n.to_be_bytes()),
            &record(1, contents(n)),
        ) {
            Ok(_) => (n, refusals) = (n + 1, 0),
            Err(WriteError::Overloaded | WriteError::DiskFull) => {
                refusals += 1;
                tend(engine);
            }
            Err(error) => panic!("{error}"),
        }
    }
    assert!(engine.is_disk_full());
    n
}

fn check_values(engine: &Engine, count: u64) {
    for n in 0..count {
        assert_eq!(
            value(engine, key((n % 5) as u16, &n.to_be_bytes())),
            Some(contents(n)),
            "{n} of {count}"
        );
    }
}

fn check_in(dir: &Path) {
    let free = rustix::fs::statvfs(dir)
        .map(|stat| stat.f_bavail * stat.f_frsize)
        .expect("has a size");
    let others = dir.join("others");
    let taken = free.saturating_sub(FREE_BYTES);
    let file = fs::File::create(&others).expect("creates");
    if rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, taken).is_err() {
        fs::write(&others, vec![0; usize::try_from(taken).expect("fits")]).expect("there is room");
    }
    drop(file);
    let open = || {
        let disk = FileDisk::open(dir.join("data")).expect("opens");
        let (engine, recovery) = Engine::open(Arc::new(disk), OPTIONS).expect("opens");
        assert_eq!(recovery.damaged, []);
        engine
    };
    let engine = open();
    let first = fill(&engine, 0);
    assert!(first > 3000, "{first}");
    let large = record(1, vec![7; 1 << 20]);
    assert!(matches!(
        engine.stage(&[(key(1, b"large"), &large)]),
        Err(WriteError::DiskFull)
    ));
    // The process is killed twice, so that what recovery itself has written is tested, too.
    drop(engine);
    drop(open());
    let engine = open();
    check_values(&engine, first);
    // Opening has freed the space that was allocated ahead.
    let first = fill(&engine, first);
    fs::File::options()
        .write(true)
        .open(&others)
        .and_then(|file| file.set_len(0))
        .expect("others make room");
    tend(&engine);
    assert!(!engine.is_disk_full());
    let second = first + 2000;
    for n in first..second {
        while let Err(error) = store(
            &engine,
            key((n % 5) as u16, &n.to_be_bytes()),
            &record(1, contents(n)),
        ) {
            assert!(matches!(error, WriteError::Overloaded), "{error}");
            tend(&engine);
        }
    }
    tend(&engine);
    drop(engine);
    check_values(&open(), second);
}

/// These tests run one after another, in a program of their own. A process that is being started
/// holds the lock of every data directory for a moment.
#[test]
#[ignore = "needs outside programs"]
fn small_disks_fill_up_and_continue() {
    for (kind, bytes) in [
        ("ext2", 24 << 20),
        ("ext4", 24 << 20),
        ("xfs", 300 << 20),
        ("tmpfs", 24 << 20),
    ] {
        check(kind, bytes);
    }
}
