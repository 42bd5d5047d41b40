//! [`Environment`]: the disk, network and clock that a server runs on.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::{DataId, Millis};
use dunlin_storage::{Disk, FileDisk};
use rand::TryRng;
use rand::rngs::SysRng;

use super::ServeError;
use crate::config::Config;
use crate::shell::certificate_files::Texts;
use crate::shell::log_writer::WriterPlace;
use crate::shell::transport::Socket;
use crate::shell::transport::tls::NodeTls;
use crate::shell::wall_clock::{system_time, time_suspended};

/// Everything that a server gets from the machine.
pub struct Environment {
    /// The data directory.
    pub disk: Arc<dyn Disk>,
    /// The socket.
    pub socket: Socket,
    /// The node's certificate, and the CA that it trusts.
    pub tls: NodeTls,
    /// The physical clock.
    pub wall: Box<dyn Fn() -> Millis>,
    /// Returns the total time for which the machine was suspended.
    pub suspended: fn() -> Duration,
    /// Seed of all random choices.
    pub seed: u64,
    /// A random number. It becomes the id of the data directory if that is new, and tells this life
    /// of the node from others.
    pub data: DataId,
    /// Where the work is done that waits for the disk.
    pub writer: WriterPlace,
    /// Called with `true` before the node handles an input, and with `false` afterwards. With it, a
    /// simulation checks that the node never waits for its disk.
    pub watch: Option<Box<dyn Fn(bool)>>,
}

impl Environment {
    /// Opens the data directory, the certificates and the socket that the configuration names.
    pub fn of_machine(config: &Config) -> Result<Self, ServeError> {
        let tls = Texts::read(&config.tls)?.check(config.id, &config.tls)?;
        let socket = Socket::bind(config.listen).map_err(|source| ServeError::Bind {
            address: config.listen,
            source,
        })?;
        Ok(Self {
            disk: Arc::new(FileDisk::open(&config.data)?),
            socket,
            tls,
            wall: Box::new(system_time),
            suspended: time_suspended,
            // Only spreads the retries of nodes. It does not have to be secret.
            seed: system_time().0.rotate_left(32) ^ config.id.0,
            data: random_id()?,
            writer: WriterPlace::Thread,
            watch: None,
        })
    }
}

fn random_id() -> Result<DataId, ServeError> {
    let mut bytes = [0; 16];
    SysRng
        .try_fill_bytes(&mut bytes)
        .map_err(|error| ServeError::System(io::Error::other(error)))?;
    Ok(DataId(u128::from_le_bytes(bytes)))
}
