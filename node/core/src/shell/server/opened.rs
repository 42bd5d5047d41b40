//! [`Opened`]: a data directory, recovered and checked.

use std::io;
use std::sync::Arc;

use dunlin_membership::{RollCall, TopologyError, decode_first_format};
use dunlin_protocol::availability::shortfalls;
use dunlin_protocol::message::Life;
use dunlin_protocol::{DataId, Epoch, Extension, NodeId, Version};
use dunlin_storage::{
    Disk, Engine, FileError, OpenError, Recovery, empty_folder, engine_files, load_blob, store_blob,
};

use super::ServeError;
use crate::config::Config;
use crate::core::{CURSORS, DROPPED, Lives, Standing};
use crate::data_directory::{ClockFile, Identity, LIVES, TOPOLOGY};

/// Name of the clock file.
const CLOCK: &str = "CLOCK";

/// Name of the engine's manifest.
const MANIFEST: &str = "MANIFEST";

/// What a node finds in its data directory.
pub(super) struct Opened {
    pub(super) data: DataId,
    pub(super) format: Version,
    pub(super) standing: Standing,
    pub(super) life: Life,
    pub(super) lives: Lives,
    pub(super) engine: Engine,
    pub(super) clock: ClockFile,
}

impl Opened {
    /// Opens a data directory, or creates it.
    ///
    /// The identity is written last, after the log and the clock file. A directory that has an
    /// identity but lacks one of them must have lost it. A first start that was interrupted leaves
    /// no identity and is simply repeated.
    pub(super) fn open(
        config: &Config,
        disk: &Arc<dyn Disk>,
        new: DataId,
    ) -> Result<Self, ServeError> {
        let (node, founders, cluster) = (
            config.id,
            config.founders.founders_hash(),
            config.founders.cluster(),
        );
        let newest = config.network.newest_version;
        let identity = Identity::load_upto(&**disk, newest)?;
        let format = identity.map_or(Identity::FIRST_FORMAT, |identity| identity.format);
        check_owner(config, identity)?;
        check_parts(config, &**disk, identity)?;
        let is_founded = identity.is_some_and(|identity| identity.cluster.is_some());
        let mut lives = load_lives(&**disk, is_founded && format > Identity::FIRST_FORMAT)?;
        if let Some(why) = lives.refusal() {
            return Err(ServeError::Disowned {
                node,
                why: why.to_owned(),
            });
        }
        let (engine, recovery) = Engine::open(disk.clone(), config.storage)?;
        report(node, &recovery);
        if identity.is_some() && recovery.is_new {
            return Err(ServeError::Lost { node, what: "log" });
        }
        if identity.is_none() && recovery.frames > 0 {
            return Err(ServeError::Lost {
                node,
                what: "identity",
            });
        }
        let clock = ClockFile::open(&**disk)?;
        if let Some(damage) = clock.damage() {
            warn!(%node, %damage, "one slot of the clock file is damaged; the other one is used");
        }
        let data = identity.map_or(new, |identity| identity.data);
        if identity.is_none_or(|identity| (identity.node, identity.founders) != (node, founders)) {
            Identity {
                node,
                founders,
                data,
                cluster: None,
                format,
            }
            .store(&**disk)?;
        }
        let stored = load_blob(&**disk, TOPOLOGY)?
            .map(|bytes| decode_standing(config, &bytes))
            .transpose()?;
        let draft = || config.founders.draft(config.replication);
        let standing = match stored {
            Some(mut standing)
                if standing.topology.is_founded()
                    || standing.extension.version == newest
                        && RollCall::is_bound(node, data, &standing.topology, &draft()?) =>
            {
                // Until the topology changes for the first time, the founders are where the
                // configuration says.
                if standing.topology.epoch <= Epoch(1) {
                    for member in &mut standing.topology.members {
                        let mut founders = config.founders.members.iter();
                        if let Some(founder) = founders.find(|f| f.id == member.id) {
                            member.address.clone_from(&founder.address);
                        }
                    }
                }
                standing
            }
            // A new cluster begins at the newest version.
            _ => Standing {
                extension: Extension::of(newest),
                ..Standing::new(node, draft()?)
            },
        };
        let topology = &standing.topology;
        if topology.cluster != cluster {
            let (found, expected) = (topology.cluster, cluster);
            return Err(ServeError::Identity {
                found: format!("cluster {found}, as its topology says"),
                expected: format!("cluster {expected}"),
            });
        }
        // A node whose cluster is not founded has stored nothing, and may start again.
        let has_founded = recovery.frames > 0 || is_founded;
        if has_founded && !topology.is_founded() {
            return Err(ServeError::Lost {
                node,
                what: "topology",
            });
        }
        if topology.member(node).is_none() {
            return Err(ServeError::Left(node));
        }
        // Whoever runs a single node knows that it has no redundancy.
        if !topology.is_founded() && topology.members.len() > 1 {
            for warning in shortfalls(topology, &Vec::from_iter(topology.live_keyspaces())) {
                warn!("cluster.replication: {warning}");
            }
        }
        let known = topology.member(node).map_or(data, |member| member.data);
        if known != data && known != DataId::UNKNOWN {
            return Err(ServeError::Disowned {
                node,
                why: "the cluster knows the node by another data directory".to_owned(),
            });
        }
        let life = Life {
            boot: clock.boot(),
            id: (new.0 >> 64) as u64 ^ new.0 as u64,
            mark: clock.reserved(),
        };
        lives.begin(life, recovery.found_end);
        // A start that fails later must be on record, too, or watches and backups would be reset.
        if is_founded && let Err(error) = store_blob(&**disk, LIVES, &lives.encode()) {
            warn!(%error, "the file LIVES cannot be written");
        }
        Ok(Self {
            life,
            data,
            format: u16::try_from(format).map_or(newest, Version),
            standing,
            lives,
            engine,
            clock,
        })
    }
}

/// Checks that a directory with this identity is one for the configured node.
fn check_owner(config: &Config, identity: Option<Identity>) -> Result<(), ServeError> {
    let (node, cluster) = (config.id, config.founders.cluster());
    // Before the founding nothing is stored, so the configuration may still change.
    if let Some(Identity {
        node: owner,
        cluster: Some(founded),
        ..
    }) = identity
        && (owner, founded) != (node, cluster)
    {
        let whose = |node, cluster| format!("node {node} of cluster {cluster}");
        return Err(ServeError::Identity {
            found: whose(owner, founded),
            expected: whose(node, cluster),
        });
    }
    let is_founder = config.founders.members.iter().any(|m| m.id == node);
    if !is_founder && identity.is_none() {
        return Err(ServeError::NoMember(node));
    }
    Ok(())
}

/// Checks that no part of the directory is missing. This comes before the first write, because the
/// engine would replace a part that is only not mounted.
fn check_parts(
    config: &Config,
    disk: &dyn Disk,
    identity: Option<Identity>,
) -> Result<(), ServeError> {
    let node = config.id;
    let unreadable = |source| OpenError::Io {
        file: String::new(),
        source,
    };
    let mut files = engine_files(disk).map_err(unreadable)?;
    match disk.list("") {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        listed => files.extend(listed.map_err(unreadable)?),
    }
    let has = |name: &str| files.iter().any(|it| it == name);
    let has_data = files
        .iter()
        .any(|it| it.contains('/') && !it.ends_with(".damaged"));
    let lost = |what| Err(ServeError::Lost { node, what });
    match identity {
        // A first start stores the manifest before a segment, and the identity before a topology.
        None if has(TOPOLOGY) || has_data && !has(MANIFEST) => lost("identity"),
        Some(_) if !has(CLOCK) => lost("clock file"),
        Some(_) if !has(MANIFEST) && !has_data => lost("log"),
        Some(Identity {
            cluster: Some(_), ..
        }) if !has(TOPOLOGY) => lost("topology"),
        _ if config.bootstrap.is_forbidden && !has(TOPOLOGY) => {
            Err(ServeError::BootstrapForbidden(node))
        }
        _ => match empty_folder(disk)? {
            Some(folder) => Err(ServeError::EmptyFolder { node, folder }),
            None => Ok(()),
        },
    }
}

/// Looks for what would keep a node from starting, as far as its small files tell. Writes nothing,
/// and the node may run meanwhile. Returns `None` if the directory is new.
pub fn inspect(config: &Config, disk: &dyn Disk) -> Result<Option<Identity>, ServeError> {
    let node = config.id;
    let identity = Identity::load_upto(disk, config.network.newest_version)?;
    check_owner(config, identity)?;
    check_parts(config, disk, identity)?;
    let lives = load_blob(disk, LIVES).ok().flatten();
    let lives = lives.and_then(|bytes| Lives::decode(&bytes).ok());
    if let Some(why) = lives.as_ref().and_then(Lives::refusal) {
        let why = why.to_owned();
        return Err(ServeError::Disowned { node, why });
    }
    let stored = load_blob(disk, TOPOLOGY)?;
    let stored = stored.map(|bytes| decode_standing(config, &bytes));
    let topology = stored.transpose()?.map(|standing| standing.topology);
    let topology = topology.filter(|topology| topology.is_founded());
    let what = match (identity, topology) {
        (Some(identity), None) if identity.cluster.is_some() => "topology",
        (_, Some(topology)) if topology.member(node).is_none() => {
            return Err(ServeError::Left(node));
        }
        _ => return Ok(identity),
    };
    Err(ServeError::Lost { node, what })
}

/// Decodes the file TOPOLOGY. One of the first format is converted at every start, until the
/// cluster decides its next topology. So there is no step that a crash could interrupt.
fn decode_standing(config: &Config, bytes: &[u8]) -> Result<Standing, TopologyError> {
    let Some(mut topology) = decode_first_format(bytes, config.replication).transpose()? else {
        return Standing::decode(bytes);
    };
    // That format names no machines.
    for member in &mut topology.members {
        let mut founders = config.founders.members.iter();
        if let Some(founder) = founders.find(|founder| founder.id == member.id) {
            member.host.clone_from(&founder.host);
        }
    }
    Ok(Standing::new(config.id, topology))
}

/// Loads what is known of the members' lives. A damaged file counts as empty, because the peers
/// tell the lives again.
fn load_lives(disk: &dyn Disk, has_feed: bool) -> Result<Lives, ServeError> {
    let decoded = match load_blob(disk, LIVES) {
        Ok(None) => {
            // The cluster may have been restored from copies. Cuts of the peers then name places
            // in their logs that will be written anew.
            if !matches!(load_blob(disk, CURSORS), Ok(None)) {
                store_blob(disk, CURSORS, &[])?;
            }
            // So do the cuts of watches and backups.
            if has_feed {
                store_blob(disk, DROPPED, &[])?;
            }
            return Ok(Lives::unstored(has_feed));
        }
        Ok(Some(bytes)) => Lives::decode(&bytes).map_err(|error| error.to_string()),
        Err(FileError::Damaged(damage)) => Err(damage.to_string()),
        Err(error) => return Err(error.into()),
    };
    Ok(decoded.unwrap_or_else(|error| {
        error!(
            error,
            "the file LIVES is damaged: an old copy of a peer's data directory may go unnoticed"
        );
        Lives::default()
    }))
}

/// Logs what the recovery found.
fn report(node: NodeId, recovery: &Recovery) {
    let Recovery {
        segments,
        frames,
        torn_bytes,
        damage_count,
        files_aside,
        ..
    } = recovery;
    info!(%node, segments, frames, torn_bytes, "log recovered");
    for damage in &recovery.damaged {
        error!(%node, %damage, "damaged data");
    }
    if *damage_count > 0 {
        error!(%node, damage_count, "partitions may have lost data: they are suspect and do not answer");
    }
    if *files_aside > 0 {
        warn!(
            %node,
            files = files_aside,
            "damaged files were set aside and take up space: once the other replicas are healthy, you can delete the files in \
             segments/ and tables/ whose names end in .damaged"
        );
    }
}
