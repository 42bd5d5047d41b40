//! The checks of a data directory and of its disk.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_protocol::Status;
use dunlin_storage::{Disk, FileDisk, OpenError, is_disk_full};
use rustix::fs::{Access, access, statfs};
use tokio::time::Instant;

use super::{Report, Verdict};
use crate::config::Config;
use crate::daemon::marker;
use crate::data_directory::own_files;
use crate::inspect;

/// Number of syncs that are timed.
const SYNCS: usize = 5;
/// A sync that usually takes longer gets a warning, because every write waits for one.
const SLOW_SYNC: Duration = Duration::from_millis(50);
/// Less free space than this gets a warning.
const LITTLE_BYTES: u64 = 1 << 30;
/// The type of tmpfs, see statfs(2).
const TMPFS: i128 = 0x0102_1994;

/// Returns whether a process runs on the data directory.
pub(super) fn check(config: &Config, may_run: bool, report: &mut Report) -> bool {
    let Some(folder) = directory(&config.data, report) else {
        return false;
    };
    let runs = lock(&config.data, may_run, report);
    format(config, report);
    free_space(config, &folder, report);
    sync(&folder, report);
    runs
}

/// Checks that this user can write the directory and the node's files. Returns the directory, or
/// the one in which it would be created.
fn directory(data: &Path, report: &mut Report) -> Option<PathBuf> {
    let mut refuse = |path: &Path, error: io::Error| {
        let message = format!(
            "this user cannot use {}: {error}. The node's user must be able to write the data directory and its files",
            path.display()
        );
        report.add("directory", Verdict::Error(Status::Local), message);
        None
    };
    let whole = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
    let is_missing = |path: &Path| {
        let found = fs::symlink_metadata(path);
        found.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    };
    let folder = whole.ancestors().find(|path| !is_missing(path));
    let folder = folder.unwrap_or(&whole);
    let owner = match fs::metadata(folder) {
        Ok(found) if found.is_dir() => found.uid(),
        Ok(_) => return refuse(folder, io::ErrorKind::NotADirectory.into()),
        Err(error) => return refuse(folder, error),
    };
    let mut files = match own_files(data) {
        Ok(files) => files,
        Err(error) => return refuse(data, error),
    };
    // New files are created beside these.
    let inner = files.iter().filter_map(|file| file.parent());
    let mut paths: Vec<_> = inner.chain([folder]).map(Path::to_owned).collect();
    paths.dedup();
    paths.append(&mut files);
    for path in &paths {
        match access(path, Access::WRITE_OK).map_err(io::Error::from) {
            // A running node deletes files.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return refuse(path, error),
            _ => {}
        }
    }
    let message = if folder == whole {
        format!("{} is writable", data.display())
    } else {
        format!("{} can be created", data.display())
    };
    report.pass("directory", message);
    if rustix::process::geteuid().is_root() && owner != 0 {
        let message = format!(
            "root has more permissions than the owner of {}: run the check as the node's user, such as with `sudo -u dunlin`",
            folder.display()
        );
        report.warn("user", message);
    }
    Some(folder.to_owned())
}

/// Returns whether a process has the lock. If none has, this holds it for a moment.
fn lock(data: &Path, may_run: bool, report: &mut Report) -> bool {
    let path = data.to_owned();
    let locked = File::open(data.join(FileDisk::LOCK)).map_err(TryLockError::Error);
    match locked.and_then(|file| file.try_lock_shared()) {
        Err(TryLockError::WouldBlock) => {
            let message = OpenError::DataDirInUse { path }.to_string();
            if may_run {
                report.pass("lock", message)
            } else {
                let message = format!("{message}: stop it, or check with --running");
                report.add("lock", Verdict::Error(Status::DataDirInUse), message);
            }
            return true;
        }
        Err(TryLockError::Error(error)) if error.kind() != io::ErrorKind::NotFound => {
            let message = format!("cannot lock {}: {error}", data.display());
            report.add("lock", Verdict::Error(Status::Local), message);
        }
        _ => report.pass("lock", "no process uses the data directory"),
    }
    false
}

fn format(config: &Config, report: &mut Report) {
    let disk = FileDisk::open_to_read(&config.data);
    match marker::check_empty(config).and_then(|_| inspect(config, &disk)) {
        Ok(Some(identity)) if identity.cluster.is_some() => {
            let format = identity.format;
            let message = format!("the data belongs to this node, and has format {format}");
            report.pass("format", message);
        }
        Ok(_) => report.pass(
            "format",
            "no data yet: the node would bootstrap the cluster",
        ),
        Err(error) => report.fail("format", error),
    }
}

fn free_space(config: &Config, folder: &Path, report: &mut Report) {
    let Some(free) = FileDisk::open_to_read(folder).free_bytes() else {
        return report.warn("room", "the file system does not report its free space");
    };
    // The engine allocates this much ahead of its log.
    let storage = &config.storage;
    let ahead = [storage.pending_limit_bytes, storage.disk_reserve_bytes];
    let least: u64 = ahead.iter().map(|it| storage.segment_bytes.min(*it)).sum();
    let message = if free < LITTLE_BYTES {
        format!("{:.1} MiB are free", free as f64 / f64::from(1 << 20))
    } else {
        format!("{:.1} GiB are free", free as f64 / f64::from(1 << 30))
    };
    if free < least {
        let message = format!("only {message}, too little to keep writing: free some disk space");
        report.add("room", Verdict::Error(Status::DiskFull), message);
    } else if free < LITTLE_BYTES {
        report.warn("room", format!("only {message}"));
    } else {
        report.pass("room", message);
    }
}

/// Times some small writes to a file without a name.
fn sync(folder: &Path, report: &mut Report) {
    let time = || {
        let mut file = tempfile::tempfile_in(folder)?;
        let mut times = [Duration::ZERO; SYNCS];
        for time in &mut times {
            let start = Instant::now();
            file.write_all(&[1; 4_096])?;
            file.sync_data()?;
            *time = start.elapsed();
        }
        times.sort_unstable();
        Ok::<_, io::Error>(times[SYNCS / 2])
    };
    let time = match time() {
        Ok(time) => time,
        Err(error) => {
            let status = if is_disk_full(&error) {
                Status::DiskFull
            } else {
                Status::Local
            };
            let message = format!("cannot write and sync in {}: {error}", folder.display());
            return report.add("sync", Verdict::Error(status), message);
        }
    };
    let message = format!("a sync takes {:.1} ms", time.as_secs_f64() * 1e3);
    if statfs(folder).is_ok_and(|found| i128::from(found.f_type) == TMPFS) {
        let message = "the data would be in memory (tmpfs), and lost when the machine restarts";
        report.warn("sync", message);
    } else if time > SLOW_SYNC {
        report.warn("sync", format!("{message}, and every write waits for one"));
    } else {
        report.pass("sync", message);
    }
}
