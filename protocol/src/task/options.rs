//! `RequestOptions`: the consistency of a request, inside a client or a node.

use crate::consistency::Consistency;
use crate::consistency::level::Level;
use crate::operation::{Action, Terms};
use crate::time::{Millis, Stamp};

/// The consistency of a request. Only the wire splits it, into a [`Level`] and [`Terms`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RequestOptions {
    /// The consistency.
    pub consistency: Consistency,
    /// Whether the application left the consistency to the keyspace.
    pub is_default: bool,
    /// See [`Terms::version`].
    pub session_version: Stamp,
    /// See [`Terms::acknowledged_by`].
    pub acknowledged_by: Millis,
    /// Whether a receipt names the regions that answered.
    pub names_regions: bool,
}

impl RequestOptions {
    /// Creates the options of a request that names its consistency.
    pub fn at(consistency: impl Into<Consistency>) -> Self {
        Self {
            consistency: consistency.into(),
            is_default: false,
            session_version: Stamp::ZERO,
            acknowledged_by: Millis::NONE,
            names_regions: false,
        }
    }

    /// Creates the options of a request that uses this default.
    pub fn by_default(consistency: impl Into<Consistency>) -> Self {
        Self {
            is_default: true,
            ..Self::at(consistency)
        }
    }

    /// Returns the level to send, which promises no more than the consistency.
    pub fn wire_level(&self, action: &Action) -> Option<Level> {
        Some(match self.consistency {
            _ if self.is_default => return None,
            Consistency::Level(level) => level,
            _ if action.is_conditional() => Level::Serial,
            Consistency::EachQuorum => Level::Quorum,
            _ => Level::One,
        })
    }

    /// Returns the terms to send, or `None` if version 1 can express the request.
    pub fn wire_terms(&self) -> Option<Terms> {
        let consistency = self.consistency.regional();
        (consistency.is_some() || self.names_regions).then_some(Terms {
            consistency,
            version: self.session_version,
            acknowledged_by: self.acknowledged_by,
        })
    }
}
