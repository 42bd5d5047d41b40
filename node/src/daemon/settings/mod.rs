//! The settings that change while the process runs.
//!
//! [`cluster`] applies those that the cluster stores, [`certificates`] reloads the public
//! certificate, and [`edits`] names the edits of the file that need a restart.

pub(super) mod certificates;
pub(super) mod cluster;
pub(super) mod edits;

use std::sync::Mutex;

use dunlin_front::Live;
use dunlin_protocol::Epoch;

use super::DaemonError;
use super::backups::Launcher;
use crate::config::Config;
use certificates::Public;

/// The settings of the front ends, which all nodes of the process keep current.
pub(super) struct Shared {
    pub(super) redis: Live<dunlin_redis::Config>,
    pub(super) s3: Live<dunlin_s3::Options>,
    pub(super) public: Option<Public>,
    /// The entries of `tls.revoked`.
    pub(super) revoked: Live<Vec<String>>,
    pub(super) backups: Option<Launcher>,
    /// The epoch that the settings are from. A node that lags must not bring older ones back.
    epoch: Mutex<Epoch>,
}

impl Shared {
    /// Reads the public certificate. Cluster settings are missing until a node adds them.
    pub(super) fn new(config: &Config, backups: Option<Launcher>) -> Result<Self, DaemonError> {
        let (mut redis, mut s3) = (
            dunlin_redis::Config::default(),
            dunlin_s3::Options::default(),
        );
        redis.databases.clear();
        if let Some(section) = &config.redis {
            redis.has_scripts = section.scripts;
            redis.has_strict_integers = section.strict_integers;
            let memory = section.listener(config.http.as_ref()).memory_bytes;
            let fitting = redis.max_value_len.min(memory / 4);
            redis.max_value_len = section.max_value_bytes.unwrap_or(fitting);
        }
        s3.accepts_sigv2 = config.s3.as_ref().is_some_and(|it| it.presigned_sigv2);
        Ok(Self {
            redis: Live::new(redis),
            s3: Live::new(s3),
            public: config.public_tls.as_ref().map(Public::read).transpose()?,
            revoked: Live::new(Vec::new()),
            backups,
            epoch: Mutex::default(),
        })
    }
}
