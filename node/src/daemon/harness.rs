//! [`Harness`]: where a chaos test changes the surroundings of a node.

use std::io;

use dunlin_client::Doors;

use crate::config::Config;
use crate::{Environment, Server};

/// Gets the parts of a server process before they run.
pub trait Harness: Send + Sync {
    /// Changes a node's disk, socket and clock.
    fn surround(&self, config: &mut Config, machine: Environment) -> io::Result<Environment>;
    /// Gets a node on its own thread.
    fn attach(&self, server: &Server);
    /// Changes how the front ends reach the cluster.
    fn connect(&self, doors: &mut Doors) -> io::Result<()>;
}
