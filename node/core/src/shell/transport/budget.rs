//! [`Budget`]: limits the memory that clients can fill.
//!
//! The bytes of a request count before they are read. Those of a reply count until QUIC has them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use tokio::sync::Notify;

/// A limit in bytes. It may be part of a larger budget, which then counts the same bytes, too.
pub(super) struct Budget {
    limit: usize,
    used: Cell<usize>,
    whole: Option<Rc<Budget>>,
    freed: Rc<Freed>,
}

/// Wakes the tasks that wait for memory.
#[derive(Default)]
struct Freed {
    notify: Notify,
    is_awaited: Cell<bool>,
}

impl Budget {
    pub(super) fn new(limit: usize) -> Rc<Self> {
        Rc::new(Self {
            limit,
            used: Cell::new(0),
            whole: None,
            freed: Rc::default(),
        })
    }

    /// Creates a part of this budget, with a limit of its own.
    pub(super) fn part(self: &Rc<Self>, limit: usize) -> Rc<Self> {
        let (whole, freed) = (Some(self.clone()), self.freed.clone());
        Rc::new(Self {
            limit,
            used: Cell::new(0),
            whole,
            freed,
        })
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    pub(super) fn used(&self) -> usize {
        self.used.get()
    }

    /// This budget and those that it is part of.
    fn levels(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |level| level.whole.as_deref())
    }

    /// Returns whether `bytes` more fit now.
    pub(super) fn fits(&self, bytes: usize) -> bool {
        self.levels()
            .all(|level| level.used.get() + bytes <= level.limit)
    }

    /// Returns whether at least half of each limit stays free after `bytes` more.
    pub(super) fn fits_well(&self, bytes: usize) -> bool {
        self.levels()
            .all(|level| level.used.get() + bytes <= level.limit / 2)
    }

    /// Takes `bytes` even if they do not fit.
    pub(super) fn take_anyway(self: &Rc<Self>, bytes: usize) -> Held {
        let mut held = Held {
            budget: self.clone(),
            bytes: 0,
        };
        held.resize(bytes);
        held
    }

    /// Waits until `bytes` fit and takes them. Takes the whole limit if they exceed it.
    pub(super) async fn take(self: &Rc<Self>, bytes: usize) -> Held {
        let bytes = bytes.min(self.limit);
        while !self.fits(bytes) {
            self.freed.is_awaited.set(true);
            self.freed.notify.notified().await;
        }
        self.take_anyway(bytes)
    }
}

/// Bytes taken from a budget. Dropping this returns them.
pub(super) struct Held {
    budget: Rc<Budget>,
    bytes: usize,
}

impl Held {
    /// Changes the number of bytes. It may exceed the limit.
    pub(super) fn resize(&mut self, bytes: usize) {
        for level in self.budget.levels() {
            level.used.set(level.used.get() - self.bytes + bytes);
        }
        let freed = &self.budget.freed;
        if bytes < self.bytes && freed.is_awaited.replace(false) {
            freed.notify.notify_waiters();
        }
        self.bytes = bytes;
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// The bytes of a queue, taken from a budget. Without a budget it counts nothing.
#[derive(Default)]
pub(super) struct Gathered(RefCell<Option<Held>>);

impl Gathered {
    pub(super) fn of(budget: &Rc<Budget>) -> Self {
        Self(RefCell::new(Some(budget.take_anyway(0))))
    }

    /// Notes the length of the queue.
    pub(super) fn set(&self, bytes: usize) {
        if let Some(held) = &mut *self.0.borrow_mut() {
            held.resize(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_of_a_part_count_towards_the_whole() {
        let whole = Budget::new(100);
        let (a, b) = (whole.part(80), whole.part(80));
        let mut held = a.take_anyway(70);
        assert!(!a.fits(11) && !b.fits(31) && b.fits(30) && !b.fits_well(1));
        held.resize(10);
        assert!(a.fits(70) && b.fits(80) && b.fits_well(40) && !b.fits_well(41));
        drop(held);
        assert_eq!((whole.used(), a.used()), (0, 0));
    }

    #[tokio::test]
    async fn a_waiting_request_gets_memory_once_it_is_free() {
        dunlin_tidy::deadline();
        let whole = Budget::new(100);
        let (a, b) = (whole.part(100), whole.part(100));
        let held = a.take(60).await;
        let waiting = async { b.take(50).await };
        let freeing = async {
            tokio::task::yield_now().await;
            assert_eq!(b.used(), 0);
            drop(held);
        };
        let (taken, ()) = tokio::join!(waiting, freeing);
        assert_eq!(whole.used(), 50);
        drop(taken);
        // A request that is larger than the limit passes alone.
        drop(b.take(1_000).await);
    }
}
