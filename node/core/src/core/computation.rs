//! [`Computation`]: work that needs no disk, but too much CPU time for the node's thread.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_membership::auto_remove::{Forecast, Obstacle};
use dunlin_membership::{ExchangeError, Placement, TopologyError};
use dunlin_protocol::{Extended, Outcome};

use crate::core::holdings::Holdings;

/// Work on a whole topology, or on all units. The driver [runs](Self::run) it on another thread,
/// and returns the result as [`Input::Computed`](crate::Input::Computed).
pub struct Computation(Box<dyn FnOnce() -> Product + Send>);

/// The result of a [`Computation`].
#[derive(Debug)]
pub struct Computed(pub(crate) Box<Product>);

/// A node has at most one computation of each kind in flight.
#[derive(Debug)]
pub(crate) enum Product {
    /// A peer's topology, if this node needs it.
    Received(Result<Option<Extended>, ExchangeError>),
    /// The node's next topology, and the contents of its file.
    Prepared(Prepared, Bytes),
    /// The holdings with the engine's leftovers, if there are any.
    Leftovers(Option<Holdings>),
    /// The topology that the keepers store.
    Stored(Result<Extended, TopologyError>),
    /// The topology to propose with its encoding, or how the change ends without one.
    Planned(Result<(Extended, Bytes), Outcome>),
    /// What the removal of a member that is down would do.
    Forecast(Result<Forecast, Obstacle>),
}

/// A topology with all that a node derives from it.
#[derive(Debug)]
pub(crate) struct Prepared {
    pub(crate) placement: Arc<Placement>,
    pub(crate) holdings: Arc<Holdings>,
    /// The topology in the encoding of version 1.
    pub(crate) encoded: Bytes,
    /// The topology with its extension. Empty if that is not known.
    pub(crate) encoded_whole: Bytes,
    /// The same for clients that cannot unpack it.
    pub(crate) encoded_plain: Bytes,
}

impl Computation {
    pub(crate) fn new(work: impl FnOnce() -> Product + Send + 'static) -> Self {
        Self(Box::new(work))
    }

    /// Does the work.
    pub fn run(self) -> Computed {
        Computed(Box::new(self.0()))
    }
}

impl fmt::Debug for Computation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Computation").finish_non_exhaustive()
    }
}
