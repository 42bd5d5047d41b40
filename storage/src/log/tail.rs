//! `LogTail`: the end of the log in memory.
//!
//! A frame gets its place here and waits in memory until the writer thread takes it. Everything
//! that has gathered by then is one batch, which is written and synced in one go (group commit).
//! The next batch gathers meanwhile.
//!
//! Space on the disk is allocated ahead of the tail, so a frame that is admitted always fits.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::error::WriteError;
use crate::log::backpressure::{Backpressure, Load};
use crate::log::buffer::{Buffer, SpareChunks};
use crate::log::frame::{BATCH_LEN, Batch, Encoded, set_place};
use crate::log::run::Run;
use crate::log::segment::Segment;
use crate::place::{Place, Position, SegmentId};
use crate::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use crate::sync::{Condvar, Mutex, MutexGuard, RwLock};

/// A segment that frames are appended to, now or next.
pub(crate) struct SegmentTail {
    pub(crate) segment: Arc<Segment>,
    /// Where the next item goes.
    pub(crate) offset: u64,
    /// The file is allocated up to here.
    pub(crate) reserved: u64,
}

/// What a frame asks of the log.
#[derive(Clone, Copy)]
pub(crate) struct Demand {
    /// It proceeds while other writes are refused. See [`Backpressure`].
    pub(crate) is_exempt: bool,
    /// It has to be synced, whatever the options say.
    pub(crate) must_sync: bool,
    /// It commits a record that is in the log already, and may wait for another frame's batch.
    pub(crate) is_commit: bool,
}

/// The space that is allocated ahead of the log.
pub(crate) struct Space {
    /// Allocated and unused bytes.
    pub(crate) bytes: u64,
    /// A segment that can be allocated further, and up to where it is allocated.
    pub(crate) extensible: Option<(Arc<Segment>, u64)>,
}

struct State {
    active: SegmentTail,
    /// Segments made ahead. The log continues in the first one when the active one is full.
    spares: VecDeque<SegmentTail>,
    /// The batch that gathers.
    gathering: Vec<Run>,
    /// The batch that the writer thread has taken and not finished.
    writing: Option<Arc<Vec<Run>>>,
    spare_chunks: SpareChunks,
    /// Bytes of `gathering` and `writing`.
    pending_bytes: u64,
    /// The position at which the last run ends that the writer thread has taken.
    previous_end: u64,
    end: u64,
    /// A write was refused for lack of space, and the writer thread has to make some.
    wants_space: bool,
    /// Nothing was appended since the owner called [`Engine::rest`](crate::Engine::rest).
    is_idle: bool,
    /// The writer thread will look for another batch anyway, so nobody has to wake it.
    is_writer_busy: bool,
    /// The owner has called [`Engine::defer_commits`](crate::Engine::defer_commits).
    defers_commits: bool,
    /// `gathering` has a frame for which the writer thread has to be woken.
    is_due: bool,
}

impl State {
    fn is_pending(&self) -> bool {
        self.is_due || self.wants_space
    }

    fn space(&self) -> u64 {
        self.tails().map(|tail| tail.reserved - tail.offset).sum()
    }

    fn tails(&self) -> impl Iterator<Item = &SegmentTail> {
        std::iter::once(&self.active).chain(&self.spares)
    }

    /// Begins a run at the end of the active segment, with space for its batch item.
    fn begin_run(&mut self) {
        let mut bytes = Buffer::default();
        bytes.append(&[0; BATCH_LEN], &mut self.spare_chunks);
        self.gathering.push(Run {
            segment: self.active.segment.clone(),
            start: self.active.offset,
            bytes,
            frames: 0,
            must_sync: false,
        });
        self.active.offset += BATCH_LEN as u64;
        self.pending_bytes += BATCH_LEN as u64;
    }
}

type Waker = Box<dyn Fn() + Send + Sync>;

/// The end of the log in memory. Its lock is held only for copying frames, never across I/O.
pub(crate) struct LogTail {
    state: Mutex<State>,
    pending: Condvar,
    /// Number of threads that wait for `pending`. Notifying costs a system call even if no thread
    /// waits.
    waiting: AtomicUsize,
    waker: RwLock<Option<Waker>>,
    /// The waker is only called at the end of a turn.
    wakes_by_turn: AtomicBool,
    /// The waker has to be called when the turn ends.
    is_unannounced: AtomicBool,
}

impl LogTail {
    /// Makes the tail of a log that continues at `active` and whose last item ends at `end`.
    pub(crate) fn new(active: SegmentTail, end: u64) -> Self {
        let state = State {
            active,
            spares: VecDeque::new(),
            gathering: Vec::new(),
            writing: None,
            spare_chunks: SpareChunks::default(),
            pending_bytes: 0,
            previous_end: end,
            end,
            wants_space: false,
            is_idle: false,
            is_writer_busy: false,
            defers_commits: false,
            is_due: false,
        };
        Self {
            state: Mutex::new(state),
            pending: Condvar::new(),
            waiting: AtomicUsize::new(0),
            waker: RwLock::new(None),
            wakes_by_turn: AtomicBool::new(false),
            is_unannounced: AtomicBool::new(false),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state
            .lock()
            .expect("no thread panics while it holds the log")
    }

    /// Appends a frame, if `backpressure` admits it while memtables take `unflushed` bytes.
    ///
    /// Sets `wake` if the caller has to call [`announce`](Self::announce) once it holds no lock,
    /// whether the frame was admitted or not.
    pub(crate) fn append(
        &self,
        frame: &mut [u8],
        demand: Demand,
        backpressure: &Backpressure,
        unflushed: u64,
        wake: &mut bool,
    ) -> Result<(Place, Position), WriteError> {
        Self::append_to(
            &mut self.lock(),
            frame,
            demand,
            backpressure,
            unflushed,
            wake,
        )
    }

    /// Like [`append`](Self::append) for many frames, which are then written and synced together.
    pub(crate) fn append_all(
        &self,
        frames: &mut [(Encoded, Demand)],
        backpressure: &Backpressure,
        unflushed: u64,
        wake: &mut bool,
    ) -> Vec<Result<(Place, Position), WriteError>> {
        let mut state = self.lock();
        let append = |(frame, demand): &mut (Encoded, Demand)| {
            let mut wakes = false;
            let appended = Self::append_to(
                &mut state,
                &mut frame.bytes,
                *demand,
                backpressure,
                unflushed,
                &mut wakes,
            );
            *wake |= wakes;
            appended
        };
        frames.iter_mut().map(append).collect()
    }

    fn append_to(
        state: &mut State,
        frame: &mut [u8],
        demand: Demand,
        backpressure: &Backpressure,
        unflushed: u64,
        wake: &mut bool,
    ) -> Result<(Place, Position), WriteError> {
        let was_pending = state.is_pending();
        let len = frame.len() as u64;
        let continues_run = state
            .gathering
            .last()
            .is_some_and(|run| run.segment.id == state.active.segment.id);
        let needed = len + if continues_run { 0 } else { BATCH_LEN as u64 };
        let fits = state.active.offset + needed <= state.active.reserved;
        // There is no spare while the active segment can still be allocated further.
        let fits_spare = || {
            let spare = state.spares.front();
            spare.is_some_and(|spare| spare.offset + len + BATCH_LEN as u64 <= spare.reserved)
        };
        let load = Load {
            unflushed,
            pending: state.pending_bytes,
            needed,
            space: state.space(),
            fits: fits || fits_spare(),
        };
        if let Err(refusal) = backpressure.admit(frame.len(), demand.is_exempt, &load) {
            if refusal.wants_space {
                *wake = !was_pending && !state.is_writer_busy;
                (state.wants_space, state.is_idle) = (true, false);
            }
            return Err(refusal.error);
        }
        if !fits {
            state.active = state.spares.pop_front().expect("the frame fits into it");
        }
        state.is_idle = false;
        if !continues_run || !fits {
            state.begin_run();
        }
        let run = state.gathering.last_mut().expect("there is one now");
        let place = Place {
            segment: run.segment.id,
            offset: state.active.offset,
            len: frame.len() as u32,
        };
        set_place(frame, place.segment, place.offset);
        run.bytes.append(frame, &mut state.spare_chunks);
        run.frames += 1;
        run.must_sync |= demand.must_sync;
        state.active.offset += len;
        state.pending_bytes += len;
        let position = run.segment.position(state.active.offset);
        state.end = position.0;
        state.is_due |= !(demand.is_commit && state.defers_commits);
        *wake = state.is_due && !was_pending && !state.is_writer_busy;
        Ok((place, position))
    }

    pub(crate) fn has_pending(&self) -> bool {
        self.lock().is_pending()
    }

    pub(crate) fn defer_commits(&self) {
        self.lock().defers_commits = true;
    }

    /// Counts the writer thread as idle if only deferred commits have gathered.
    pub(crate) fn skip_deferred_commits(&self) -> bool {
        let mut state = self.lock();
        let skips = !state.is_pending() && !state.gathering.is_empty() && state.writing.is_none();
        state.is_writer_busy &= !skips;
        skips
    }

    /// Makes deferred commits pending. Returns whether the writer thread has to be woken.
    pub(crate) fn release_commits(&self) -> bool {
        let mut state = self.lock();
        let was_pending = state.is_pending();
        state.is_due = !state.gathering.is_empty();
        state.is_due && !was_pending && !state.is_writer_busy
    }

    /// Tells the owner that something is pending: now, or at the end of the turn.
    pub(crate) fn announce(&self) {
        if self.wakes_by_turn.load(Ordering::Relaxed) {
            self.is_unannounced.store(true, Ordering::Release)
        } else {
            self.wake()
        }
    }

    /// Ends a turn of the thread that updates: calls the waker if something was announced.
    pub(crate) fn end_turn(&self) {
        if self.is_unannounced.load(Ordering::Relaxed)
            && self.is_unannounced.swap(false, Ordering::AcqRel)
        {
            self.wake();
        }
    }

    pub(crate) fn wake(&self) {
        // A waiting thread has counted itself under the lock under which work became pending.
        if self.waiting.load(Ordering::Relaxed) > 0 {
            self.pending.notify_all();
        }
        if let Some(waker) = &*self.waker.read().expect("the waker does not panic") {
            waker();
        }
    }

    pub(crate) fn set_waker(&self, waker: Waker, by_turn: bool) {
        self.wakes_by_turn.store(by_turn, Ordering::Relaxed);
        *self.waker.write().expect("the waker does not panic") = Some(waker);
    }

    /// Blocks until something is pending or `timeout` is over. Returns whether something is
    /// pending.
    pub(crate) fn wait_pending(&self, timeout: Duration) -> bool {
        let mut state = self.lock();
        // A thread that waits here is idle and has to be woken.
        state.is_writer_busy = false;
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let waited = self
            .pending
            .wait_timeout_while(state, timeout, |state| !state.is_pending());
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        waited
            .expect("no thread panics while it holds the log")
            .0
            .is_pending()
    }

    /// Takes everything that has gathered as a batch, for the writer thread. Returns `None` if
    /// there is nothing. `synced_upto` is the position up to which the log is synced.
    pub(crate) fn take_batch(&self, synced_upto: u64) -> Option<Arc<Vec<Run>>> {
        let mut state = self.lock();
        (state.wants_space, state.is_due) = (false, false);
        state.is_writer_busy = !state.gathering.is_empty();
        if state.gathering.is_empty() {
            return None;
        }
        let mut runs = std::mem::take(&mut state.gathering);
        let mut synced_upto = synced_upto;
        for run in &mut runs {
            let batch = Batch {
                synced_upto,
                previous_end: state.previous_end,
            };
            batch.write(run.bytes.first_mut(), run.segment.id, run.start);
            state.previous_end = run.segment.position(run.end()).0;
            // A segment is synced before anything is written to the next one.
            synced_upto = state.previous_end;
        }
        let runs = Arc::new(runs);
        state.writing = Some(runs.clone());
        Some(runs)
    }

    /// Releases the batch that [`take_batch`](Self::take_batch) returned last, once it is written
    /// to its files.
    pub(crate) fn finish_batch(&self, runs: Arc<Vec<Run>>) {
        let mut state = self.lock();
        state.writing = None;
        state.pending_bytes -= runs.iter().map(|run| run.bytes.len()).sum::<u64>();
        // Reads look into it under the lock only, so this is the last reference.
        for run in Arc::into_inner(runs).into_iter().flatten() {
            state.spare_chunks.put(run.bytes);
        }
    }

    /// Notes that the disk has no space for the batch that was taken last. Reads still find the
    /// batch here, and the writer thread is idle until there is space.
    pub(crate) fn defer_batch(&self) {
        let mut state = self.lock();
        (state.wants_space, state.is_writer_busy) = (false, false);
    }

    /// Wakes the writer thread, so that it tries a deferred batch again. Returns `false` if nobody
    /// can be woken: the owner has set no waker, and no thread waits.
    pub(crate) fn call_writer(&self) -> bool {
        self.lock().wants_space = true;
        self.wake();
        self.waker
            .read()
            .expect("the waker does not panic")
            .is_some()
            || self.waiting.load(Ordering::Relaxed) > 0
    }

    /// Asks the writer thread for space, because something other than a frame was refused.
    pub(crate) fn ask_for_space(&self) {
        let mut state = self.lock();
        let wakes = !state.is_pending() && !state.is_writer_busy;
        (state.wants_space, state.is_idle) = (true, false);
        drop(state);
        if wakes {
            self.announce();
        }
    }

    /// Returns a copy of a frame that is not in its file yet, or `None`.
    pub(crate) fn find(&self, place: &Place) -> Option<Vec<u8>> {
        let state = self.lock();
        let writing = state.writing.iter().flat_map(|runs| runs.iter());
        let run = writing.chain(&state.gathering).find(|run| {
            run.segment.id == place.segment
                && run.start <= place.offset
                && place
                    .offset
                    .checked_add(place.len.into())
                    .is_some_and(|end| end <= run.end())
        })?;
        let start = (place.offset - run.start) as usize;
        Some(run.bytes.copy(start, place.len as usize))
    }

    pub(crate) fn space(&self) -> Space {
        let state = self.lock();
        let extensible = state
            .tails()
            .find(|tail| tail.reserved < tail.segment.capacity);
        Space {
            bytes: state.space(),
            extensible: extensible.map(|tail| (tail.segment.clone(), tail.reserved)),
        }
    }

    /// Notes that a segment is allocated up to `reserved`.
    pub(crate) fn extend(&self, segment: SegmentId, reserved: u64) {
        let mut state = self.lock();
        let state = &mut *state;
        let mut tails = std::iter::once(&mut state.active).chain(&mut state.spares);
        // The log may have left the segment meanwhile.
        if let Some(tail) = tails.find(|tail| tail.segment.id == segment) {
            tail.reserved = reserved;
        }
    }

    pub(crate) fn add_spare(&self, spare: SegmentTail) {
        self.lock().spares.push_back(spare);
    }

    /// Returns the segment in which the log continues next, and up to where it is allocated.
    pub(crate) fn first_spare(&self) -> Option<(Arc<Segment>, u64)> {
        let state = self.lock();
        let spare = state.spares.front()?;
        Some((spare.segment.clone(), spare.reserved))
    }

    pub(crate) fn has_spare(&self) -> bool {
        !self.lock().spares.is_empty()
    }

    /// Returns up to where the active segment is allocated, or `None` if `segment` is not active.
    pub(crate) fn reserved_of_active(&self, segment: SegmentId) -> Option<u64> {
        let state = self.lock();
        (state.active.segment.id == segment).then_some(state.active.reserved)
    }

    /// Continues the log in the spare segment, and returns that. Returns `None` if a batch is
    /// pending or there is no spare.
    pub(crate) fn leave_segment(&self) -> Option<Arc<Segment>> {
        let mut state = self.lock();
        if !state.gathering.is_empty() || state.writing.is_some() {
            return None;
        }
        state.active = state.spares.pop_front()?;
        Some(state.active.segment.clone())
    }

    /// Gives up the space after the active segment's last item, except for `space` bytes. The file
    /// keeps a length of at least `least`. Returns where the file has to be cut, or `None` if
    /// `segment` is not active or has no more space than that.
    pub(crate) fn shrink(&self, segment: SegmentId, space: u64, least: u64) -> Option<u64> {
        let mut state = self.lock();
        let active = &mut state.active;
        let reserved = (active.offset + space).max(least);
        if active.segment.id != segment || reserved >= active.reserved {
            return None;
        }
        active.reserved = reserved;
        Some(reserved)
    }

    /// Notes that the owner says the engine is idle.
    pub(crate) fn rest(&self) {
        let mut state = self.lock();
        state.is_idle = true;
        state.spare_chunks.clear();
    }

    /// Whether nothing was appended since the owner said that the engine is idle.
    pub(crate) fn is_idle(&self) -> bool {
        self.lock().is_idle
    }

    pub(crate) fn pending_bytes(&self) -> u64 {
        self.lock().pending_bytes
    }

    /// The position after the last frame.
    pub(crate) fn end(&self) -> Position {
        Position(self.lock().end)
    }

    /// The position of the next item. It is beyond [`end`](Self::end) if the log has left a segment
    /// since its last frame.
    pub(crate) fn next(&self) -> u64 {
        let state = self.lock();
        state.active.segment.position(state.active.offset).0
    }
}
