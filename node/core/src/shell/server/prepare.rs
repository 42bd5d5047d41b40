//! [`prepare_member`]: initializes an empty data directory for a new member.

use std::sync::Arc;

use dunlin_protocol::{NodeId, Topology};
use dunlin_storage::{Disk, Engine, Options, store_blob};

use super::ServeError;
use crate::core::Standing;
use crate::data_directory::{ClockFile, Identity, TOPOLOGY};

/// Makes an empty data directory that of a member that joined a cluster. It then holds nothing,
/// which it knows, and copies its share once it runs.
///
/// `founders` is the hash of the cluster's founders. `topology` has the node among its members, and
/// names the directory.
///
/// # Errors
/// Fails if the directory is not empty or cannot be written, or if the node is no member. If this
/// was interrupted, begin again with an empty directory.
pub fn prepare_member(
    disk: &Arc<dyn Disk>,
    storage: Options,
    node: NodeId,
    founders: [u8; 32],
    topology: Topology,
) -> Result<(), ServeError> {
    let Some(member) = topology.member(node) else {
        let why = "it is not a member of the cluster".to_owned();
        return Err(ServeError::Joining { node, why });
    };
    let identity = Identity {
        node,
        founders,
        data: member.data,
        cluster: Some(topology.cluster),
        format: Identity::FIRST_FORMAT,
    };
    let (engine, recovery) = Engine::open(disk.clone(), storage)?;
    if !recovery.is_new || Identity::load(&**disk)?.is_some() {
        let why = "its data directory is not empty".to_owned();
        return Err(ServeError::Joining { node, why });
    }
    engine.close().map_err(|error| ServeError::Joining {
        node,
        why: error.to_string(),
    })?;
    drop(engine);
    drop(ClockFile::open(&**disk)?);
    store_blob(&**disk, TOPOLOGY, &Standing::new(node, topology).encode())?;
    identity.store(&**disk)?;
    Ok(())
}
