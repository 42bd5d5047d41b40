//! `Session`: notes the calls of one client.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use dunlin_client::Consistency;
use tokio::time::Instant;

use super::{Action, Call, Ending, History, Value};

/// Notes the calls of one client. Clones belong to the same session, and their calls may overlap.
pub struct Session<V> {
    history: History<V>,
    client: Arc<str>,
    number: usize,
    region: Option<Arc<str>>,
}

/// A call that has begun. Its methods say how it ended. If it is dropped, the outcome is unknown.
#[must_use = "a dropped call has an unknown outcome"]
pub struct Pending<V: Value, Kind> {
    history: History<V>,
    /// Place of the call in the history.
    place: usize,
    kind: PhantomData<Kind>,
}

/// The kind of [`Session::read`].
#[derive(Debug)]
pub enum Read {}
/// The kind of [`Session::write`] and [`Session::delete`].
#[derive(Debug)]
pub enum Write {}
/// The kind of [`Session::compare_and_set`].
#[derive(Debug)]
pub enum Swap {}
/// The kind of [`Session::increment`].
#[derive(Debug)]
pub enum Add {}

/// Something that can be written to a history of `V`: a `V`, or `&str` for a `String`.
pub trait Recorded<V> {
    /// Returns the value.
    fn recorded(self) -> V;
}

impl<V> Recorded<V> for V {
    fn recorded(self) -> V {
        self
    }
}

impl Recorded<String> for &str {
    fn recorded(self) -> String {
        self.to_owned()
    }
}

impl<V: Value> Session<V> {
    pub(super) fn new(history: History<V>, client: Arc<str>, number: usize) -> Self {
        Self {
            history,
            client,
            number,
            region: None,
        }
    }

    /// Returns the same session in a region, for [`LevelsHold`](crate::invariants::LevelsHold).
    #[must_use]
    pub fn in_region(&self, region: &str) -> Self {
        Self {
            region: Some(region.into()),
            ..self.clone()
        }
    }

    /// Begins a read.
    pub fn read(&self, key: impl fmt::Display) -> Pending<V, Read> {
        self.begin(key, Action::Read)
    }

    /// Begins a write.
    pub fn write(&self, key: impl fmt::Display, value: impl Recorded<V>) -> Pending<V, Write> {
        let value = self.history.lock().token(value.recorded());
        self.begin(key, Action::Write(value))
    }

    /// Begins a deletion.
    pub fn delete(&self, key: impl fmt::Display) -> Pending<V, Write> {
        self.begin(key, Action::Delete)
    }

    /// Begins a change that takes place only if the key holds `expected`. `None` stands for no
    /// value.
    pub fn compare_and_set(
        &self,
        key: impl fmt::Display,
        expected: Option<V>,
        new: Option<V>,
    ) -> Pending<V, Swap> {
        let mut log = self.history.lock();
        let expected = expected.map(|value| log.token(value));
        let new = new.map(|value| log.token(value));
        drop(log);
        self.begin(key, Action::CompareAndSet { expected, new })
    }

    /// Begins an increment. A missing value counts as 0.
    pub fn increment(&self, key: impl fmt::Display, by: i64) -> Pending<V, Add>
    where
        V: TryInto<i128>,
    {
        self.history.lock().number = Some(|value| value.clone().try_into().ok());
        self.begin(key, Action::Increment(by))
    }

    fn begin<Kind>(&self, key: impl fmt::Display, action: Action) -> Pending<V, Kind> {
        let key = key.to_string().into();
        let mut log = self.history.lock();
        let call = Call {
            client: self.client.clone(),
            session: self.number,
            region: self.region.clone(),
            level: None,
            key,
            action,
            ending: Ending::Unknown,
            began: log.tick(),
            ended: u64::MAX,
            began_at: Instant::now(),
            ended_at: None,
        };
        log.calls.push(call);
        Pending {
            history: self.history.clone(),
            place: log.calls.len() - 1,
            kind: PhantomData,
        }
    }
}

impl<V: Value, Kind> Pending<V, Kind> {
    /// Notes the level of the call, for [`LevelsHold`](crate::invariants::LevelsHold).
    pub fn at(self, level: impl Into<Consistency>) -> Self {
        self.history.lock().calls[self.place].level = Some(level.into());
        self
    }

    /// The call did not take effect, and never will.
    pub fn failed(self) {
        self.end(Ending::Failed);
    }

    /// The call may have taken effect or not, and may still do so.
    pub fn unknown(self) {}

    fn end(&self, ending: Ending) {
        let mut log = self.history.lock();
        let now = log.tick();
        let call = &mut log.calls[self.place];
        if call.ended_at.is_none() {
            call.ending = ending;
            call.ended_at = Some(Instant::now());
            if ending != Ending::Unknown {
                call.ended = now;
            }
        }
    }
}

impl<V: Value> Pending<V, Read> {
    /// The read returned a value, or `None` if the key has none.
    pub fn returned(self, value: Option<V>) {
        let value = value.map(|value| self.history.lock().token(value));
        self.end(Ending::Returned(value));
    }
}

impl<V: Value> Pending<V, Write> {
    /// The write took effect.
    pub fn done(self) {
        self.end(Ending::Done);
    }
}

impl<V: Value> Pending<V, Swap> {
    /// The key held the expected value, and has been changed.
    pub fn done(self) {
        self.end(Ending::Done);
    }

    /// The key held something else, and was left alone.
    pub fn refused(self) {
        self.end(Ending::Refused);
    }
}

impl<V: Value> Pending<V, Add> {
    /// The increment took effect, and this is the sum.
    pub fn returned(self, sum: V) {
        let sum = self.history.lock().token(sum);
        self.end(Ending::Returned(Some(sum)));
    }

    /// The increment took effect, and the client was not told the sum.
    pub fn done(self) {
        self.end(Ending::Done);
    }
}

impl<V: Value, Kind> Drop for Pending<V, Kind> {
    fn drop(&mut self) {
        self.end(Ending::Unknown);
    }
}

impl<V> Clone for Session<V> {
    fn clone(&self) -> Self {
        Self {
            history: self.history.clone(),
            client: self.client.clone(),
            number: self.number,
            region: self.region.clone(),
        }
    }
}

impl<V> fmt::Debug for Session<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.client;
        f.debug_tuple("Session").field(name).finish()
    }
}

impl<V: Value, Kind> fmt::Debug for Pending<V, Kind> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pending").field(&self.place).finish()
    }
}
