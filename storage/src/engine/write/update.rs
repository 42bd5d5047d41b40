//! Updating a key: the caller's rule, the log, and the key's entry.

use dunlin_protocol::register::{Change, Held, Register};
use dunlin_protocol::{Millis, Record};

use crate::disk::Wait;
use crate::engine::Engine;
use crate::engine::counters::count;
use crate::engine::read::found::Found;
use crate::engine::write::incoming::{Incoming, demand};
use crate::engine::write::prepared::{Exemption, Prepared};
use crate::engine::write::staged::Staged;
use crate::entry::{Entry, Updated};
use crate::error::{ReadError, WriteError};
use crate::key::KeyRef;
use crate::place::Place;

impl Engine {
    /// Applies a rule to a key.
    ///
    /// `rule` sees the key's register. If it returns a change, the change is appended to the log
    /// and applied before any other thread sees the key. `record` is stored by a change that [takes
    /// one](Change::takes_record). `stored_at` is this replica's physical time.
    ///
    /// If the key was not used recently, this reads the disk, before it takes the key's lock.
    ///
    /// # Errors
    /// After any error nothing has changed. A rule that returns no change only fails if the key
    /// cannot be read ([`WriteError::Read`]).
    ///
    /// # Panics
    /// If the rule is broken: its change takes a record and there is none, or it commits a ballot
    /// that is not pending.
    pub fn update<R>(
        &self,
        key: KeyRef<'_>,
        record: Option<&Record>,
        stored_at: Millis,
        rule: impl FnOnce(&Register<Place>) -> (R, Option<Change>),
    ) -> Result<Updated<R>, WriteError> {
        let record = Incoming::of(record);
        self.update_with(key, (None, None), Wait::Allowed, record, stored_at, rule)
    }

    /// Like [`update`](Self::update), with a record that was [staged](Self::stage). If the change
    /// takes no record, the staged one becomes garbage.
    ///
    /// # Panics
    /// As for `update`, and if the record was staged for another key.
    pub fn update_staged<R>(
        &self,
        key: KeyRef<'_>,
        staged: Staged,
        stored_at: Millis,
        rule: impl FnOnce(&Register<Place>) -> (R, Option<Change>),
    ) -> Result<Updated<R>, WriteError> {
        let record = Incoming::staged(&staged, key);
        self.update_with(key, (None, None), Wait::Allowed, record, stored_at, rule)
    }

    /// Like [`update`](Self::update), but never waits for the disk. `prepared` is what another
    /// thread has done for this update.
    ///
    /// # Errors
    /// As for `update`. [`ReadError::WouldBlock`] means that the rule was not called: another
    /// thread has to [`find`](Self::find) the key, and then this is called again with the result.
    ///
    /// # Panics
    /// As for `update` and [`update_staged`](Self::update_staged).
    #[inline]
    pub fn try_update<R>(
        &self,
        key: KeyRef<'_>,
        prepared: Prepared,
        record: Option<&Record>,
        stored_at: Millis,
        rule: impl FnOnce(&Register<Place>) -> (R, Option<Change>),
    ) -> Result<Updated<R>, WriteError> {
        let Prepared {
            found,
            staged,
            is_exempt,
        } = prepared;
        let record = match &staged {
            Some(staged) => Incoming::staged(staged, key),
            None => Incoming::of(record),
        };
        self.update_with(
            key,
            (found, is_exempt),
            Wait::Never,
            record,
            stored_at,
            rule,
        )
    }

    #[inline]
    fn update_with<R>(
        &self,
        key: KeyRef<'_>,
        (found, is_exempt): (Option<Found>, Option<Exemption>),
        wait: Wait,
        record: Incoming<'_>,
        stored_at: Millis,
        rule: impl FnOnce(&Register<Place>) -> (R, Option<Change>),
    ) -> Result<Updated<R>, WriteError> {
        let (mut wake, mut reply, mut entry) = (false, None, Entry::default());
        let updated = self.replace_entry(key, found, wait, &mut entry, |indexed, entry, body| {
            let old = &indexed.register;
            let (answer, change) = rule(old);
            reply = Some(answer);
            let Some(change) = change else {
                entry.position = self.shown_position(entry);
                return Ok(());
            };
            let head = record.head().filter(|_| change.takes_record());
            // A change that could not be replayed must not reach the log.
            assert!(
                head.is_some() || !change.takes_record(),
                "a change that takes a record comes with one"
            );
            if let Change::Commit { ballot } = change {
                let pending = old.pending.map(|(pending, _)| pending);
                assert_eq!(pending, Some(ballot), "a commit finds its pending ballot");
            }
            let mut frame = record.encode(key, &change, stored_at)?;
            let mut demand = demand(key, &change, head, self.spares_reserve(old));
            if matches!(change, Change::Promise { .. }) && self.is_futile_promise(key, old) {
                demand.is_exempt = false;
            }
            if let (Change::Accept { .. }, Some(head), Some(is_exempt)) = (change, head, is_exempt)
            {
                demand.is_exempt |= is_exempt(key.key, head, old);
            }
            let (place, position) = self.log.append(
                &mut frame.bytes,
                demand,
                &self.backpressure,
                self.memtable.unflushed_bytes(),
                &mut wake,
            )?;
            let place = match record {
                Incoming::Staged(staged) => {
                    staged.hold.segment().name_at(position);
                    staged.place
                }
                _ => self.options.place_of(place, frame.body().bytes.len()),
            };
            let held = head.map(|head| Held { head, place });
            let is_inline = held.is_some() && place.is_inline();
            let mut indexed = *indexed;
            indexed.apply(change, held, stored_at, is_inline.then(|| frame.body()));
            indexed.encode(body);
            entry.register = indexed.register;
            entry.position = position;
            count(&self.counters.writes, 1);
            Ok(())
        });
        if wake {
            self.log.announce();
        }
        if let Err(error) = &updated
            && !matches!(error, WriteError::Read(ReadError::WouldBlock))
        {
            count(&self.counters.refused, 1);
        }
        updated?;
        let reply = reply.expect("the rule was called");
        Ok(Updated { reply, entry })
    }
}
