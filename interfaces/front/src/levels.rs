//! `Levels`: the consistency of S3 and Redis requests.

use dunlin_client::{Client, Consistency, Level};

/// The consistency that a listener, connection or request has chosen, if any.
///
/// Users of these protocols expect the later write to win, but plain writes through two nodes are
/// ordered by clocks. So writes default to `serial`, and reads to `quorum`. A keyspace with
/// `--serial off` keeps its own defaults.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Levels(Option<Consistency>);

impl Levels {
    /// Uses `chosen` for reads and unconditional writes, or else the defaults.
    pub fn new(chosen: Option<Consistency>) -> Self {
        Self(chosen)
    }

    /// Returns the consistency of a read in the client's keyspace.
    pub fn read(self, client: &Client) -> Option<Consistency> {
        self.or(Level::Quorum, client)
    }

    /// Returns the consistency of an unconditional write in the client's keyspace.
    pub fn write(self, client: &Client) -> Option<Consistency> {
        self.or(Level::Serial, client)
    }

    /// Returns the consistency of a read on which an unconditional write depends.
    pub fn read_before_write(self, client: &Client) -> Option<Consistency> {
        Some(client.level_before_write(self.write(client)))
    }

    fn or(self, default: Level, client: &Client) -> Option<Consistency> {
        self.0
            .or_else(|| (!is_serial_off(client)).then_some(default.into()))
    }
}

/// Returns whether the client's keyspace refuses conditions.
pub fn is_serial_off(client: &Client) -> bool {
    let keyspace = client.keyspace_id();
    keyspace.is_some_and(|id| client.topology().is_serial_off(id))
}
