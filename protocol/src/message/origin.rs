//! What a [`Hello`] says about bootstraps, from version 3 on (docs/protocol.md 2.4).
//!
//! A cluster's id follows from its configuration, so a second bootstrap has the same one. But two
//! bootstraps share no data directory, and each directory has a random id.
//!
//! These ids must be compared before the peers judge each other's lives, and a hello can get no
//! field. So they are tokens in [`Hello::agent`], which older releases ignore.

use serde::{Deserialize, Serialize};

use super::Hello;
use crate::id::{DataId, NodeId};
use crate::time::Millis;
use crate::version::Version;

/// A data directory, with the evidence of whether it comes from an accidental bootstrap.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Origin {
    /// The id of the directory.
    pub data: DataId,
    /// When it was first used, or [`Millis::NONE`] if that was not recorded.
    pub created: Millis,
    /// Whether a member has joined or left since the bootstrap.
    pub is_reconfigured: bool,
}

impl Origin {
    /// Creates an origin from its fields.
    pub fn new(data: DataId, created: Millis, is_reconfigured: bool) -> Self {
        Self {
            data,
            created,
            is_reconfigured,
        }
    }

    /// Returns whether this is the likelier of two bootstraps to be the original. No accident
    /// changes the members, so that counts before the clocks.
    pub fn outranks(&self, other: &Self) -> bool {
        (!self.is_reconfigured, self.created) < (!other.is_reconfigured, other.created)
    }
}

impl Hello {
    /// Adds the member that the sender dials, with its data directory in the sender's topology.
    #[must_use]
    pub fn with_callee(self, node: NodeId, data: DataId) -> Self {
        self.with_token(&format!("callee/{:x}.{:x}", node.0, data.0))
    }

    /// Adds the sender's own data directory.
    #[must_use]
    pub fn with_origin(self, origin: Origin) -> Self {
        let (data, created) = (origin.data.0, origin.created.0);
        let flag = u8::from(origin.is_reconfigured);
        self.with_token(&format!("origin/{data:x}.{created:x}.{flag}"))
    }

    /// Returns the data directory that the sender expects `node` to have, if it names one.
    pub fn expected_of(&self, node: NodeId) -> Option<DataId> {
        let [callee, data] = self.token("callee/")?;
        (callee == u128::from(node.0)).then_some(DataId(data))
    }

    /// Returns the sender's own data directory, if it names one.
    pub fn origin(&self) -> Option<Origin> {
        let [data, created, flag] = self.token("origin/")?;
        let created = Millis(created.try_into().ok()?);
        Some(Origin::new(DataId(data), created, flag != 0))
    }

    fn with_token(mut self, token: &str) -> Self {
        if self.versions.1 >= Version::ORIGINS {
            self.agent = format!("{} {token}", self.agent);
        }
        self
    }

    fn token<const N: usize>(&self, name: &str) -> Option<[u128; N]> {
        let token = self.agent.split(' ').find_map(|it| it.strip_prefix(name))?;
        let numbers = token
            .split('.')
            .take(N)
            .map(|it| u128::from_str_radix(it, 16).ok());
        numbers.collect::<Option<Vec<_>>>()?.try_into().ok()
    }
}
