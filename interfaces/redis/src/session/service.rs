//! `Service`: what the connections of one listener share.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};

use dunlin_front::Live;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::backlog::MAX_GROUPS;
use super::info::Sizes;
use super::sharing::Unshared;
use crate::config::Config;
use crate::script::Scripts;
use crate::store::{Cursors, Updates};

/// The Redis interface of one node, without its sockets.
pub struct Service {
    pub(super) settings: Live<Config>,
    pub(super) scripts: Option<Arc<dyn Scripts>>,
    pub(super) updates: Arc<Updates>,
    pub(super) groups: Semaphore,
    pub(super) cursors: Cursors,
    pub(super) started: Instant,
    /// When to check the cluster's version next.
    pub(super) version_due: Mutex<Instant>,
    /// The numbers of connections so far, of those that have closed, and of commands.
    pub(super) last_id: AtomicI64,
    pub(super) closed: AtomicI64,
    pub(super) commands: AtomicI64,
    pub(super) sizes: Sizes,
    pub(super) unshared: Arc<Unshared>,
}

impl Service {
    /// Creates an interface without scripts, which need threads.
    ///
    /// # Panics
    /// If the configuration has no database.
    pub fn new(config: Config) -> Arc<Self> {
        assert!(
            !config.databases.is_empty(),
            "connections begin in database 0"
        );
        Self::with_scripts(Live::new(config), None)
    }

    pub(crate) fn with_scripts(
        settings: Live<Config>,
        scripts: Option<Arc<dyn Scripts>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            settings,
            scripts,
            updates: Arc::default(),
            groups: Semaphore::new(MAX_GROUPS),
            cursors: Cursors::default(),
            started: Instant::now(),
            version_due: Mutex::new(Instant::now()),
            last_id: AtomicI64::new(0),
            closed: AtomicI64::new(0),
            commands: AtomicI64::new(0),
            sizes: Sizes::default(),
            unshared: Arc::default(),
        })
    }

    pub(super) fn next_id(&self) -> i64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }
}
