//! [`Progress`]: how far the work is, and what it has to say.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dunlin_client::{Client, OpId, Status, retry};

use crate::run::Run;

/// How far the work is, and what it has to say. Clones show the same work.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    counts: Counts,
    notes: Vec<String>,
    partial_run: Option<Run>,
    hold: Option<OpId>,
}

/// How far the work is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Counts {
    /// The steps that are done. Only their share of all has a meaning.
    pub done: u64,
    /// The number of all steps.
    pub total: u64,
    /// The keys that were read from the cluster, or written to it.
    pub keys: u64,
    /// Their length with their values, or that of the files that were checked.
    pub bytes: u64,
}

impl Progress {
    /// Returns how far the work is.
    pub fn counts(&self) -> Counts {
        self.lock().counts
    }

    /// Returns the sentences for the operator that were not taken yet.
    pub fn take_notes(&self) -> Vec<String> {
        std::mem::take(&mut self.lock().notes)
    }

    /// Returns the partial run that the latest call of a [`Backup`](crate::Backup) has stored,
    /// unless a complete run has followed it.
    pub fn partial_run(&self) -> Option<Run> {
        self.lock().partial_run.clone()
    }

    pub(crate) fn set_partial_run(&self, run: Option<Run>) {
        self.lock().partial_run = run;
    }

    pub(crate) fn set_hold(&self, id: OpId) {
        self.lock().hold = Some(id);
    }

    /// Lets transactions continue, after a backup that [holds
    /// them](crate::BackupOptions::holds_transactions) was dropped. Otherwise that takes 30 s.
    pub async fn end_hold(&self, client: &Client) {
        let Some(id) = self.lock().hold else { return };
        if let Err(error) = retry(|| client.hold_transactions(id, &[])).await
            && ![Status::Forbidden, Status::PreconditionFailed].contains(&error.status())
        {
            self.note(format!(
                "transactions may stay held for 30 seconds: {error}"
            ));
        }
        self.lock().hold = None;
    }

    pub(crate) fn begin(&self, total: u64) {
        self.lock().counts = Counts {
            total,
            ..Counts::default()
        };
    }

    pub(crate) fn add_steps(&self, steps: u64) {
        self.lock().counts.total += steps;
    }

    pub(crate) fn step(&self, steps: u64) {
        self.lock().counts.done += steps;
    }

    pub(crate) fn count(&self, keys: u64, bytes: u64) {
        let counts = &mut self.lock().counts;
        counts.keys += keys;
        counts.bytes += bytes;
    }

    /// Adds the counts and notes of a part of the work.
    pub(crate) fn add(&self, part: &Self) {
        let counts = part.counts();
        self.step(counts.done);
        self.count(counts.keys, counts.bytes);
        part.take_notes().into_iter().for_each(|it| self.note(it));
    }

    pub(crate) fn note(&self, note: String) {
        let notes = &mut self.lock().notes;
        if !notes.contains(&note) {
            notes.push(note);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
