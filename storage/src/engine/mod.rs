//! `Engine`: the storage engine of a node, and everything that it does.
//!
//! The folders hold groups of steps: [`read`] looks up keys, [`write`](mod@write) changes them and
//! makes that durable, [`maintenance`] flushes, compacts, collects and checks, and [`expiry`]
//! frees what has expired. A file with a noun for a name defines a type; a file with a verb for a
//! name adds steps to `Engine`.
//!
//! No lock that a read or an update takes is held across I/O.

mod batch;
mod blobs;
mod cache;
pub(crate) mod counters;
mod damage;
mod fail;
mod publish;
mod report;
mod suspect;
mod suspicion;

pub(crate) mod expiry;
pub(crate) mod maintenance;
pub(crate) mod read;
pub(crate) mod write;

use std::io;
use std::sync::Arc;

use crate::disk::{Disk, OpenFiles};
use crate::engine::counters::Counters;
use crate::engine::damage::rot::Rot;
use crate::engine::expiry::search::SearchPlace;
use crate::engine::maintenance::backlog::Backlog;
use crate::engine::maintenance::compaction::handoff::Handoff;
use crate::engine::maintenance::scrub_place::ScrubPlace;
use crate::engine::maintenance::state::Maintenance;
use crate::engine::suspicion::Suspicion;
use crate::engine::write::durability::Durability;
use crate::engine::write::pace::Pace;
use crate::engine::write::staged::Stage;
use crate::engine::write::writer::Writer;
use crate::error::{OpenError, WriteError};
use crate::index::gaps::KnownGaps;
use crate::index::memtable::Memtable;
use crate::index::names::Names;
use crate::index::pin::Pin;
use crate::index::view::View;
use crate::log::backpressure::Backpressure;
use crate::log::segments::Segments;
use crate::log::tail::LogTail;
use crate::manifest::Manifest;
use crate::options::Options;
use crate::recovery::opening::Opened;
use crate::recovery::report::Recovery;
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use crate::sync::{Mutex, RwLock};
use crate::table::BlockCache;

/// The storage engine of a node. It is shared between threads; every method takes `&self`.
///
/// - **Keys:** [`entry`](Self::entry), [`get`](Self::get), [`update`](Self::update),
///   [`load`](Self::load) and [`scan`](Self::scan).
/// - **Comparing replicas:** [`root_as_of`](Self::root_as_of) is the digest of what a partition
///   holds, [`changes`](Self::changes) lists what was written after a position, and
///   [`unsettled_keys`](Self::unsettled_keys) what has a pending proposal.
/// - **Large records:** [`stage`](Self::stage) them first, then call
///   [`update_staged`](Self::update_staged).
/// - **Durability:** `update` appends in memory only. It wakes the writer thread
///   ([`set_waker`](Self::set_waker), or [`wait_pending`](Self::wait_pending)), which calls
///   [`write_pending`](Self::write_pending). That writes everything that is pending in one go,
///   syncs once, and raises [`durable_upto`](Self::durable_upto). Replies up to that position may
///   then be sent. Before its next step the writer thread sleeps for
///   [`write_pause`](Self::write_pause), which slows clients down while compactions are behind.
///   With [`Sync::Interval`](crate::Sync::Interval) it also calls
///   [`sync_written`](Self::sync_written) in time. When the log falls idle, it calls
///   [`sync_mark`](Self::sync_mark).
/// - **Expiry:** find what has [`expired`](Self::expired), [`store_stub`](Self::store_stub) for it,
///   and [`reclaim`](Self::reclaim) the space.
/// - **Giving up data:** [`discard`](Self::discard) what nobody will read again. It is gone when
///   [`discarded`](Self::discarded) no longer names it.
/// - **Maintenance:** another thread calls [`maintain`](Self::maintain) while there is something to
///   do. A third one may [`compact`](Self::compact) concurrently.
/// - **Trouble:** [`is_poisoned`](Self::is_poisoned),
///   [`suspect_partitions`](Self::suspect_partitions) and [`mark_suspect`](Self::mark_suspect).
///
/// Reads and updates read the disk for what is no longer in memory. A thread that must not wait for
/// the disk uses [`try_update`](Self::try_update), [`try_entry`](Self::try_entry),
/// [`try_load`](Self::try_load) and [`try_scan`](Self::try_scan), and has another thread do what
/// would wait.
pub struct Engine {
    disk: Arc<dyn Disk>,
    /// The same disk as `disk`.
    open_files: Arc<OpenFiles>,
    options: Options,

    log: LogTail,
    backpressure: Backpressure,
    pace: Pace,
    durability: Durability,
    segments: Segments,
    /// Held across I/O by the writer thread, by maintenance, and when a partition becomes suspect.
    manifest: Mutex<Manifest>,

    memtable: Memtable,
    /// Frozen memtables and tables. It is read while a key's shard is locked, and replaced while
    /// all shards are locked if the memtable is frozen.
    view: RwLock<Arc<View>>,
    blocks: Arc<BlockCache>,
    /// Whether no binary that lacks compression will open the directory.
    may_compress: AtomicBool,
    /// Number of keys that are held.
    keys: AtomicU64,
    /// The log's end at the opening. Replayed entries have no position, and changed before it.
    opened_at: u64,
    /// Open pins. Locked before shards.
    pins: Mutex<Vec<Arc<Pin>>>,

    /// Held across I/O by the writer thread's steps.
    writer: Mutex<Writer>,
    /// Held across I/O by maintenance's steps.
    maintenance: Mutex<Maintenance>,
    /// Held across I/O while large records are staged.
    stage: Mutex<Option<Stage>>,
    /// Held across I/O by the scrubber's steps.
    scrub: Mutex<ScrubPlace>,
    /// Held across I/O by the search for expired values.
    search: Mutex<SearchPlace>,

    handoff: Handoff,
    backlog: Backlog,
    suspicion: Suspicion,
    rot: Rot,
    counters: Counters,
    /// What sorted scans know of the tables. Never held across I/O or another lock.
    gaps: Mutex<KnownGaps>,
    names: Names,
}

impl Engine {
    /// Opens a data directory, or makes a new one, and recovers everything that was durable.
    ///
    /// # Errors
    /// Damage is no error. The [`Recovery`] reports it, and the partitions that it may affect are
    /// durably suspect.
    pub fn open(disk: Arc<dyn Disk>, options: Options) -> Result<(Self, Recovery), OpenError> {
        let options = options.check()?;
        let open_files = Arc::new(OpenFiles::new(disk, options.open_files));
        let disk: Arc<dyn Disk> = open_files.clone();
        let Opened {
            segments,
            manifest,
            memtable,
            view,
            keys,
            tail,
            end,
            next_base,
            recovery,
        } = Opened::open(&open_files, &options)?;
        let forgotten = memtable.forgotten();
        let engine = Self {
            disk,
            open_files,
            options,
            backpressure: Backpressure::new(&options),
            pace: Pace::new(),
            durability: Durability::new(end),
            segments,
            memtable,
            view: RwLock::new(Arc::new(view)),
            blocks: BlockCache::new(options.cache_bytes - options.entry_cache_bytes())
                .eager(options.fills_cache)
                .into(),
            may_compress: AtomicBool::new(false),
            keys: AtomicU64::new(keys),
            opened_at: end,
            pins: Mutex::default(),
            writer: Mutex::new(Writer::new(&tail, end, next_base)),
            maintenance: Mutex::default(),
            stage: Mutex::default(),
            scrub: Mutex::default(),
            search: Mutex::default(),
            handoff: Handoff::default(),
            backlog: Backlog::new(manifest.position, manifest.discards.counted, forgotten),
            suspicion: Suspicion::new(manifest.suspects.clone()),
            counters: Counters::new(options.shards),
            gaps: Mutex::default(),
            names: Names::new(options.cache_bytes / 2),
            rot: Rot::default(),
            manifest: Mutex::new(manifest),
            log: LogTail::new(tail, end),
        };
        engine.change_view(|_| {});
        for damage in &recovery.damaged {
            if let Some(segment) = engine.segment_named(&damage.file) {
                engine.note_rotten(&segment);
            }
        }
        engine.measure_victims();
        {
            let mut writer = engine.writer.lock().expect("nobody else has it yet");
            // After damage, the log may end before the position that the file has.
            let marked = engine.store_mark(&mut writer);
            let started = marked.and_then(|()| engine.allocate_space(&mut writer));
            started.map_err(|error| match error {
                WriteError::Io { file, source } => OpenError::Io { file, source },
                other => OpenError::Io {
                    file: String::new(),
                    source: io::Error::other(other),
                },
            })?;
        }
        Ok((engine, recovery))
    }

    /// Lets [`Options::compresses`] take effect. Release 2bbb64f refuses compressed tables, so the
    /// owner calls this once that release is locked out, and again after each opening.
    pub fn allow_compression(&self) {
        self.may_compress.store(true, Ordering::Relaxed);
    }

    /// Whether compactions compress.
    pub fn compresses(&self) -> bool {
        self.options.compresses && self.may_compress.load(Ordering::Relaxed)
    }
}
