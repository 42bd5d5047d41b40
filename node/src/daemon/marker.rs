//! [`Marker`]: a file outside the data directory which says that a founder has bootstrapped.
//!
//! An empty directory cannot tell a first start from a volume that is not mounted. The marker can.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dunlin_protocol::message::Origin;
use dunlin_storage::FileDisk;
use serde::{Deserialize, Serialize};

use super::on_disk;
use crate::config::Config;
use crate::data_directory::Identity;
use crate::{Probe, ServeError};

/// Time between two attempts to store a marker.
const RETRY: Duration = Duration::from_secs(60);

/// The data directory on which a founder last ran, stored as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Marker {
    origin: Origin,
    path: PathBuf,
    /// The folder that contains the directory, unless the directory is a mount point or a link.
    parent: Option<FolderId>,
}

/// The device, inode and birth time of a folder.
type FolderId = (u64, u64, Option<SystemTime>);

impl Marker {
    fn of(config: &Config, origin: Origin) -> Self {
        let path = absolute(&config.data);
        let own = fs::symlink_metadata(&path).ok().filter(|it| it.is_dir());
        let parent = parent_id(&path).filter(|it| own.is_some_and(|own| own.dev() == it.0));
        Self {
            origin,
            path,
            parent,
        }
    }

    /// Returns whether the directory's volume is evidently mounted: the directory was deleted from
    /// it, or is still there while the node is given another one.
    fn is_mounted(&self) -> bool {
        match fs::symlink_metadata(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.parent.is_some() && self.parent == parent_id(&self.path)
            }
            _ => Identity::load(&FileDisk::open_to_read(&self.path))
                .is_ok_and(|found| found.is_some_and(|it| it.data == self.origin.data)),
        }
    }

    /// Returns whether the operator has given the directory up, and no later member can have
    /// outlived it unnoticed.
    fn is_given_up(&self, config: &Config) -> bool {
        (!self.origin.is_reconfigured || config.bootstrap.is_dev) && self.is_mounted()
    }

    /// Stores the marker in the first place that can be written.
    fn store(&self, config: &Config) -> io::Result<()> {
        let mut stored = Err(io::Error::other(
            "all its folders are in the data directory",
        ));
        for file in places(config) {
            stored = stored.or_else(|_| self.store_at(&file));
        }
        stored
    }

    fn store_at(&self, file: &Path) -> io::Result<()> {
        let bytes = serde_json::to_vec(self)?;
        if fs::read(file).is_ok_and(|it| it == bytes) {
            return Ok(());
        }
        let folder = file.parent().ok_or(ErrorKind::InvalidInput)?;
        let mut next = tempfile::NamedTempFile::new_in(folder)?;
        next.write_all(&bytes)?;
        next.as_file().sync_all()?;
        next.persist(file)?;
        File::open(folder)?.sync_all()
    }
}

fn absolute(path: &Path) -> PathBuf {
    let path = Path::new(".").join(path);
    std::path::absolute(&path)
        .unwrap_or(path)
        .components()
        .collect()
}

fn parent_id(path: &Path) -> Option<FolderId> {
    let found = fs::metadata(path.parent()?).ok()?;
    let born = found
        .created()
        .ok()
        .filter(|it| *it > SystemTime::UNIX_EPOCH);
    Some((found.dev(), found.ino(), born))
}

/// Returns the files that may hold the marker, in order of preference.
fn places(config: &Config) -> Vec<PathBuf> {
    let data = absolute(&config.data);
    // systemd names the folders that the service may write.
    let state = std::env::var_os("STATE_DIRECTORY");
    let folders = [
        Some(config.bootstrap.config_folder.clone()),
        config.tls.cert.parent().map(Path::to_owned),
        state.and_then(|it| std::env::split_paths(&it).next()),
        data.parent().map(Path::to_owned),
    ];
    let cluster = config.founders.cluster().0 >> 96;
    let name = format!("node-{}-{cluster:08x}.bootstrapped", config.id);
    let folders = folders.into_iter().flatten().map(|it| absolute(&it));
    let outside = folders.filter(|it| !it.starts_with(&data));
    outside.map(|it| it.join(&name)).collect()
}

/// Returns the markers that exist, each with its content if that can be read.
fn find(config: &Config) -> impl Iterator<Item = (PathBuf, Option<Marker>)> {
    places(config)
        .into_iter()
        .filter(|it| it.exists())
        .map(|file| {
            let marker = fs::read(&file)
                .ok()
                .and_then(|it| serde_json::from_slice(&it).ok());
            (file, marker)
        })
}

/// Refuses a data directory that has not bootstrapped yet, if the node has run on another one.
/// Returns the markers of directories that were given up. Writes nothing.
pub(super) fn check_empty(config: &Config) -> Result<Vec<PathBuf>, ServeError> {
    let identity = Identity::load(&FileDisk::open_to_read(&config.data));
    // Opening the directory explains an error.
    if !identity.is_ok_and(|found| found.is_none_or(|it| it.cluster.is_none())) {
        return Ok(Vec::new());
    }
    let node = config.id;
    let check = |(marker, content): (PathBuf, Option<Marker>)| match content {
        Some(it) if it.is_given_up(config) => Ok(marker),
        _ => Err(ServeError::Bootstrapped { node, marker }),
    };
    find(config).map(check).collect()
}

/// Refuses the directory of a second bootstrap. The original one always replaces the marker.
pub(super) fn check_origin(config: &Config, origin: Origin) -> Result<(), ServeError> {
    let refuses = |it: &Marker| {
        let is_earlier = it.origin.created < origin.created && it.origin.outranks(&origin);
        it.origin.data != origin.data && is_earlier && !it.is_given_up(config)
    };
    match find(config).find(|(_, content)| content.as_ref().is_some_and(refuses)) {
        Some((marker, _)) => Err(ServeError::Bootstrapped {
            node: config.id,
            marker,
        }),
        None => Ok(()),
    }
}

/// Keeps the marker of a founder up to date. Other nodes never bootstrap, and need none.
pub(super) async fn keep(config: &Config, probe: Probe) -> Infallible {
    let is_founder = config.founders.members.iter().any(|it| it.id == config.id);
    let (mut stored, mut warns) = (None, !config.bootstrap.is_forbidden);
    loop {
        let _ = tokio::time::timeout(RETRY, probe.adopted()).await;
        let Some(origin) = probe
            .origin()
            .filter(|it| is_founder && stored != Some(*it))
        else {
            continue;
        };
        let config = config.clone();
        match on_disk(move || Marker::of(&config, origin).store(&config)).await {
            Ok(Ok(())) => stored = Some(origin),
            Ok(Err(error)) if std::mem::take(&mut warns) => tracing::warn!(
                %error,
                "the bootstrap marker cannot be written: set `cluster.bootstrap = false`, so that a missing volume never starts a second cluster"
            ),
            _ => {}
        }
    }
}
