//! [`Marker`]: a file outside the data directory which says that a founder has bootstrapped.
//!
//! An empty directory cannot tell a first start from a volume that is not mounted. The marker can.

use std::convert::Infallible;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dunlin_protocol::DataId;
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
    /// Whether this has replaced the marker of another directory.
    #[serde(default)]
    has_replaced: bool,
    /// That directory, if it is known to come from a later bootstrap.
    superseded: Option<DataId>,
}

/// The device, inode and birth time of a folder.
type FolderId = (u64, u64, Option<SystemTime>);

impl Marker {
    fn of(config: &Config, origin: Origin) -> Self {
        let path = absolute(&config.data);
        let own = fs::symlink_metadata(&path).ok().filter(|it| it.is_dir());
        let parent = parent_id(&path).filter(|it| own.is_some_and(|own| own.dev() == it.0));
        // Nothing bootstraps while a marker exists. So the first marker names the newest directory,
        // whatever the clocks said. But releases that record no age also ignore markers.
        let (has_replaced, superseded) = match find(config).find_map(|(_, content)| content) {
            Some(last) if last.origin.data == origin.data => (last.has_replaced, last.superseded),
            Some(last) => {
                let is_newest = last.origin.created.is_some() && !last.has_replaced;
                (true, is_newest.then_some(last.origin.data))
            }
            None => (false, None),
        };
        Self {
            origin,
            path,
            parent,
            has_replaced,
            superseded,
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
        dunlin_durable::write(file, bytes, dunlin_durable::Kind::Own(0o600))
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

/// Refuses the directory of a second bootstrap. Any other one replaces the marker.
pub(super) fn check_origin(config: &Config, origin: Origin) -> Result<(), ServeError> {
    let refuses = |it: &Marker| {
        // No accident changes the members.
        let is_second = !origin.is_reconfigured
            && (it.origin.is_reconfigured || it.superseded == Some(origin.data));
        it.origin.data != origin.data && is_second && !it.is_given_up(config)
    };
    match find(config).find(|(_, content)| content.as_ref().is_some_and(refuses)) {
        Some((marker, _)) => Err(ServeError::SecondBootstrap {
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

#[cfg(test)]
mod tests {
    use dunlin_protocol::Millis;

    use super::*;

    const CONFIG: &str = r#"
id = 1
data = "data"
listen = "127.0.0.1:7400"
[cluster]
name = "test"
founders = [{ id = 1, address = "127.0.0.1:7400" }]
[tls]
ca = "ca.pem"
cert = "cert.pem"
key = "key.pem"
"#;

    /// Returns the configuration of a founder with an empty data directory.
    fn founder(folder: &Path) -> Config {
        fs::create_dir(folder.join("data")).expect("ours");
        let parsed = Config::parse(CONFIG, &folder.join("node.toml"), None);
        parsed.expect("valid").remove(0)
    }

    fn starts(config: &Config, origin: Origin) -> bool {
        let is_accepted = check_origin(config, origin).is_ok();
        if is_accepted {
            Marker::of(config, origin).store(config).expect("stored");
        }
        is_accepted
    }

    #[test]
    fn no_clock_decides_which_directory_is_the_original() {
        // The first use of each directory, where 0 is unknown, and whether the original has grown.
        for (first, second, has_grown, is_refused) in [
            (50, 60, false, true),
            (50, 40, false, true),
            (0, 60, false, true),
            (0, 0, true, true),
            (50, 0, false, false),
            (0, 0, false, false),
        ] {
            let folder = tempfile::tempdir().expect("a folder");
            let config = founder(folder.path());
            let first = Origin::new(DataId(1), Millis(first), has_grown);
            let second = Origin::new(DataId(2), Millis(second), false);
            let started = [second, first, first, second, first].map(|it| starts(&config, it));
            let expected = [true, true, true, !is_refused, true];
            assert_eq!(started, expected, "{first:?} {second:?}");
        }
    }

    #[test]
    fn a_folder_that_cannot_be_written_is_skipped() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut config = founder(folder.path());
        // Root can write a read-only folder, but not a missing one.
        config.bootstrap.config_folder = folder.path().join("missing");
        assert!(check_empty(&config).is_ok());
        assert!(starts(&config, Origin::new(DataId(1), Millis(50), false)));
        assert!(check_empty(&config).is_err());
    }
}
