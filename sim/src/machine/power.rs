//! `Power`: what keeps a machine from running.

use std::collections::BTreeSet;
use std::task::Waker;

/// Who crashed or paused a machine: a fault with its number, or the test itself.
pub(crate) type By = Option<usize>;

/// The switches of a machine. It runs while nobody keeps it down.
#[derive(Default, Debug)]
pub(super) struct Power {
    down: BTreeSet<By>,
    paused: BTreeSet<By>,
    /// Number of crashes so far. A machine that crashes and starts at once has to notice both.
    crashes: u64,
    /// The task that runs the machine.
    host: Option<Waker>,
}

/// What the machine may do at the moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Switches {
    pub(super) is_down: bool,
    pub(super) is_paused: bool,
    pub(super) crashes: u64,
}

impl Power {
    /// Reads the switches, and wakes the task when one of them changes.
    pub(super) fn switches(&mut self, host: &Waker) -> Switches {
        match &mut self.host {
            Some(present) => present.clone_from(host),
            none => *none = Some(host.clone()),
        }
        Switches {
            is_down: !self.down.is_empty(),
            is_paused: !self.paused.is_empty(),
            crashes: self.crashes,
        }
    }

    pub(super) fn is_down(&self) -> bool {
        !self.down.is_empty()
    }

    pub(super) fn is_paused(&self) -> bool {
        !self.paused.is_empty()
    }

    pub(super) fn crash(&mut self, by: By) {
        self.down.insert(by);
        self.crashes += 1;
        self.wake();
    }

    pub(super) fn start(&mut self, by: By) {
        self.down.remove(&by);
        self.wake();
    }

    pub(super) fn pause(&mut self, by: By) {
        self.paused.insert(by);
    }

    pub(super) fn resume(&mut self, by: By) {
        self.paused.remove(&by);
        self.wake();
    }

    /// Lets the machine run, whoever has stopped it.
    pub(super) fn free(&mut self) {
        self.down.clear();
        self.paused.clear();
        self.wake();
    }

    fn wake(&self) {
        if let Some(host) = &self.host {
            host.wake_by_ref();
        }
    }
}
