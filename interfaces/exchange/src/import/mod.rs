//! [`import`]: stores the rows of a file.
//!
//! This file decides which rows are in flight, and [`store`] sends them. Writes of one key never
//! overlap, so its last row wins.

mod dry_run;
mod losses;
mod store;

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_client::boxed;
use dunlin_client::{Client, Consistency, Error};
use dunlin_protocol::message::Batch;
use dunlin_protocol::{Key, Status};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;

use self::losses::Losses;
use self::store::{Store, Stored};
use crate::read::{Item, ReadError, Remark};
use crate::row::Row;

pub use dry_run::dry_run;

/// Maximum number of rows in flight.
const MAX_IN_FLIGHT: usize = 1024;
/// Maximum number of items that wait for their turn.
const QUEUED: usize = 2_048;
/// Maximum size of the rows that were read and are not stored yet.
const BUDGET_BYTES: usize = 16 << 20;

/// How rows are stored.
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct ImportOptions {
    /// The consistency of each write. The default is that of the keyspace.
    pub level: Option<Consistency>,
    /// Whether rows are stored without their conditions.
    pub ignores_conditions: bool,
    /// Whether keys that have a value stay as they are. The first row of a key then wins.
    pub keeps_present: bool,
}

/// What an import has done.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Imported {
    /// Number of rows that were stored, or superseded by a later row of their key.
    pub rows: u64,
    /// Size of the values that were stored.
    pub bytes: u64,
    /// Number of rows that were left out because their time of expiry has passed.
    pub expired: u64,
    /// Number of rows that were left out because they are locks, or would replace one.
    pub locks: u64,
    /// Number of rows that made no sense, or that the cluster refused.
    pub bad: u64,
    /// Number of rows that were read, including bad rows and rows in flight.
    pub read: u64,
    /// Number of rows that were left out because their key [has a value](ImportOptions).
    pub present: u64,
}

/// What an import tells while it runs.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event {
    /// The counts have changed.
    Advanced(Imported),
    /// A row was not stored. The import continues.
    Bad(Status, Remark),
    /// The file may not mean what it says.
    Note(Remark),
}

/// Why an import has stopped before the end of its file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The rest of the file cannot be read. The rows before are done.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The cluster takes no more rows. Those before `line` are done, and some later ones may be.
    #[error("line {line}: {error}")]
    Request {
        /// The first line that could not be stored.
        line: u64,
        /// The reason.
        error: Error,
    },
}

/// An item, and the memory that it takes up.
type Queued = (Result<Item, ReadError>, OwnedSemaphorePermit);

/// A row that is not stored yet.
struct Pending {
    line: u64,
    row: Row,
    /// The earlier rows of its key that it supersedes, in order. They are needed if it is left out.
    superseded: Vec<Pending>,
    /// Its write in a batch, if that has failed.
    failed: Option<Box<store::Failed>>,
    _permit: OwnedSemaphorePermit,
}

/// Rows whose writes have ended. `None` means that a batch has not stored the row.
type Ended = Vec<(Pending, Option<Result<Stored, Error>>)>;

struct Import<F> {
    store: Store,
    writes: JoinSet<Ended>,
    /// The rows of the next batch.
    gathered: Vec<Pending>,
    /// The keys that are being written, each with the rows that wait for that, in order.
    busy: BTreeMap<Key, Vec<Pending>>,
    imported: Imported,
    losses: Losses,
    failure: Option<ImportError>,
    tell: F,
}

/// Stores the rows of `reader` in the client's keyspace, and calls `tell` with what happens.
///
/// # Errors
/// Fails if the rest of the file cannot be read, or if the cluster takes no more rows. A bad row is
/// no error: it is told and counted.
pub async fn import(
    client: &Client,
    options: &ImportOptions,
    reader: impl Iterator<Item = Result<Item, ReadError>> + Send + 'static,
    tell: impl FnMut(Event),
) -> Result<Imported, ImportError> {
    let (ignores_conditions, last_loss) = (options.ignores_conditions, client.last_loss());
    let mut items = read_ahead(reader.map(move |mut item| {
        if let (Ok(Item::Row(_, row)), true) = (&mut item, ignores_conditions) {
            row.conditions.clear();
        }
        item
    }))?;
    let mut import = Import {
        store: Store::new(client, options),
        writes: JoinSet::new(),
        gathered: Vec::new(),
        busy: BTreeMap::new(),
        imported: Imported::default(),
        losses: Losses::default(),
        failure: None,
        tell,
    };
    while import.failure.is_none() {
        let has_capacity = import.busy.len() < MAX_IN_FLIGHT;
        // As in Nagle's algorithm, a partial batch waits only while other writes are in flight.
        if import.writes.is_empty() && items.is_empty() {
            import.send_gathered();
        }
        tokio::select! {
            biased;
            () = import.reap(), if !import.writes.is_empty() => {}
            item = items.recv(), if has_capacity => match item {
                Some(item) => import.take(item, &mut items).await,
                None => break,
            },
        }
    }
    import.losses.check(&mut import.tell);
    import.drain().await;
    if client.last_loss() != last_loss {
        let text = "the cluster has lost a replica meanwhile, and perhaps imported rows: import them again with --if-absent";
        (import.tell)(Event::Note(Remark::new(0, text.to_owned())));
    }
    import.failure.map_or(Ok(import.imported), Err)
}

/// Reads on a thread of its own, so that a silent pipe does not hold up the connections.
fn read_ahead(
    reader: impl Iterator<Item = Result<Item, ReadError>> + Send + 'static,
) -> Result<mpsc::Receiver<Queued>, ReadError> {
    let (sender, items) = mpsc::channel(QUEUED);
    let (runtime, budget) = (Handle::current(), Arc::new(Semaphore::new(BUDGET_BYTES)));
    let read = move || {
        for item in reader {
            let len = match &item {
                Ok(Item::Row(_, row)) => {
                    // Any number of whole rows may wait for their key, in a list that doubles.
                    let place = usize::from(row.is_whole()) * 2 * size_of::<Pending>();
                    place + row.key.as_bytes().len() + row.value.len() + row.attributes.byte_len()
                }
                Ok(Item::Part(part)) => part.len(),
                _ => 0,
            };
            let permit = budget
                .clone()
                .acquire_many_owned(len.min(BUDGET_BYTES) as u32);
            let sent = runtime
                .block_on(permit)
                .map(|permit| sender.blocking_send((item, permit)));
            if !matches!(sent, Ok(Ok(()))) {
                return;
            }
        }
    };
    let thread = std::thread::Builder::new().name("dunlin-import".to_owned());
    thread
        .spawn(read)
        .map_err(|error| ReadError::of(0, &error))?;
    Ok(items)
}

impl<F: FnMut(Event)> Import<F> {
    async fn take(&mut self, (item, permit): Queued, items: &mut mpsc::Receiver<Queued>) {
        self.imported.read += u64::from(matches!(item, Ok(Item::Row(..) | Item::Bad(_))));
        let Ok(Item::Row(line, row)) = item else {
            return self.pass_on(item);
        };
        if let Err(error) = self.store.confirm_time(&row).await {
            self.failure = Some(ImportError::Request { line, error });
            return;
        }
        let is_expired = self.store.has_expired(&row);
        if line > 0 {
            self.losses.see(&row, is_expired, &mut self.tell);
        }
        let pending = Pending {
            line,
            row,
            superseded: Vec::new(),
            failed: None,
            _permit: permit,
        };
        if !pending.row.is_whole() {
            return Box::pin(self.stream(pending, items)).await;
        }
        if let Some(reason) = self.store.leaves_out(&pending.row) {
            // A row that is left out must not supersede another one.
            return self.count(&pending, Ok(reason));
        }
        match self.busy.get_mut(&pending.row.key) {
            Some(waiting) => waiting.push(pending),
            None => self.start(pending),
        }
    }

    /// Handles an item that has nothing to store.
    fn pass_on(&mut self, item: Result<Item, ReadError>) {
        match item {
            Ok(Item::Bad(remark)) => self.bad(Status::InvalidArgument, remark),
            Ok(Item::Note(remark)) => (self.tell)(Event::Note(remark)),
            Ok(Item::Row(..) | Item::Part(_)) => {
                unreachable!("a reader keeps parts with their row")
            }
            Err(error) => drop(self.failure.get_or_insert(error.into())),
        }
    }

    fn bad(&mut self, status: Status, remark: Remark) {
        self.imported.bad += 1;
        (self.tell)(Event::Advanced(self.imported));
        (self.tell)(Event::Bad(status, remark));
    }

    fn start(&mut self, pending: Pending) {
        self.busy.insert(pending.row.key.clone(), Vec::new());
        if !self.store.is_plain(&pending.row) || self.store.has_expired(&pending.row) {
            return self.send_single(pending);
        }
        self.gathered.push(pending);
        if self.gathered.len() == Batch::MAX_KEYS {
            self.send_gathered();
        }
    }

    fn send_single(&mut self, mut pending: Pending) {
        let store = self.store.clone();
        self.writes.spawn(boxed(async move {
            let stored = match pending.failed.take() {
                Some(failed) => Box::pin(store.resume(&pending.row, failed)).await,
                None => store.whole(&pending.row).await,
            };
            vec![(pending, Some(stored))]
        }));
    }

    fn send_gathered(&mut self) {
        if self.gathered.is_empty() {
            return;
        }
        let (store, rows) = (self.store.clone(), Vec::from_iter(self.gathered.drain(..)));
        self.writes.spawn(boxed(async move {
            let plain = rows.iter().map(|it| &it.row).collect();
            let results = store.batch(plain).await;
            let ended = rows.into_iter().zip(results).map(|(mut pending, failed)| {
                let stored = failed.is_none().then_some(Ok(Stored::Yes));
                pending.failed = failed;
                (pending, stored)
            });
            ended.collect()
        }));
    }

    /// Waits for a batch or a single write.
    async fn reap(&mut self) {
        let ended = match self.writes.join_next().await {
            Some(Ok(ended)) => ended,
            Some(Err(join)) => resume_unwind(join.into_panic()),
            None => return,
        };
        for (pending, stored) in ended {
            match stored {
                Some(stored) => self.end(pending, stored),
                None => self.send_single(pending),
            }
        }
    }

    /// Counts a write, and starts the write of the latest row that waits for its key.
    fn end(&mut self, mut pending: Pending, stored: Result<Stored, Error>) {
        let mut waiting = self.busy.remove(&pending.row.key).unwrap_or_default();
        if !matches!(stored, Ok(Stored::Yes)) {
            pending.superseded.append(&mut waiting);
            waiting = std::mem::take(&mut pending.superseded);
        }
        if self.store.keeps_present && matches!(stored, Ok(Stored::Yes | Stored::Present)) {
            self.imported.present += waiting.drain(..).len() as u64;
        }
        if let Some(mut next) = waiting.pop()
            && !stored.as_ref().is_err_and(|error| !is_about_row(error))
        {
            next.superseded = waiting;
            self.start(next);
        }
        self.count(&pending, stored);
    }

    async fn drain(&mut self) {
        while !self.busy.is_empty() {
            self.send_gathered();
            self.reap().await;
        }
    }

    fn count(&mut self, pending: &Pending, stored: Result<Stored, Error>) {
        let line = pending.line;
        match stored {
            Ok(Stored::Yes) => {
                self.imported.rows += 1;
                self.imported.bytes += pending.row.value_len;
            }
            Ok(Stored::Expired) => self.imported.expired += 1,
            Ok(Stored::Present) => self.imported.present += 1,
            Ok(Stored::Lock) => self.imported.locks += 1,
            Err(error) if is_about_row(&error) => {
                let remark = match line {
                    0 => Remark::of_key(pending.row.key.as_bytes(), error.to_string()),
                    _ => Remark::new(line, error.to_string()),
                };
                self.bad(error.status(), remark);
            }
            Err(error) => {
                let is_first = match self.failure {
                    Some(ImportError::Request { line: other, .. }) => line < other,
                    _ => true,
                };
                if is_first {
                    self.failure = Some(ImportError::Request { line, error });
                }
                return;
            }
        }
        self.imported.rows += pending.superseded.len() as u64;
        (self.tell)(Event::Advanced(self.imported));
    }

    /// Stores a large value, whose parts are the next items.
    async fn stream(&mut self, pending: Pending, items: &mut mpsc::Receiver<Queued>) {
        // This orders it after earlier rows of its key, and frees the memory for its parts.
        self.drain().await;
        if self.failure.is_some() {
            return;
        }
        let (sender, parts) = mpsc::channel::<Bytes>(1);
        let store = self.store.clone();
        let mut shown = self.imported;
        let mut left = pending.row.value_len - pending.row.value.len() as u64;
        let tell = &mut self.tell;
        // The value ends when this drops the sender.
        let feed = async move {
            while left > 0 {
                let part = match items.recv().await?.0 {
                    Ok(Item::Part(part)) => part,
                    other => return Some(other),
                };
                left -= part.len() as u64;
                shown.bytes += part.len() as u64;
                tell(Event::Advanced(shown));
                // After an upload has ended early, its parts are passed over.
                let _ = sender.send(part).await;
            }
            None
        };
        match tokio::join!(biased; store.streamed(&pending.row, parts), feed) {
            // The upload has failed, too, because it lacks bytes.
            (_, Some(broken)) => self.pass_on(broken),
            (stored, None) => self.count(&pending, stored),
        }
    }
}

/// Returns whether other rows may well be stored after this error.
fn is_about_row(error: &Error) -> bool {
    matches!(
        error.status(),
        Status::ValueTooLarge
            | Status::InvalidKey
            | Status::InvalidArgument
            | Status::PreconditionFailed
    )
}
