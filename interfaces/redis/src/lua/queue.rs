//! `Queue`: the scripts that wait for a thread. Their owners take turns.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, PoisonError};

use crate::lock;

/// How many scripts of one owner run at once. With two, one slow script does not stop the others.
pub(super) const MOST_RUNNING: usize = 2;

pub(super) struct Queue<T> {
    /// The owner that was served last comes last. `None` once the queue is closed.
    lanes: Mutex<Option<Vec<Lane<T>>>>,
    pushed: Condvar,
}

struct Lane<T> {
    owner: String,
    running: usize,
    waiting: VecDeque<T>,
}

/// Counts a job as running until it is dropped.
pub(super) struct Turn<'a, T> {
    queue: &'a Queue<T>,
    pub(super) owner: String,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self {
            lanes: Mutex::new(Some(Vec::new())),
            pushed: Condvar::new(),
        }
    }
}

impl<T> Queue<T> {
    pub(super) fn push(&self, owner: String, job: T) {
        let Some(lanes) = &mut *lock(&self.lanes) else {
            return;
        };
        let at = lanes.iter().position(|it| it.owner == owner);
        let at = at.unwrap_or_else(|| {
            lanes.push(Lane {
                owner,
                running: 0,
                waiting: VecDeque::new(),
            });
            lanes.len() - 1
        });
        let lane = &mut lanes[at];
        lane.waiting.push_back(job);
        if lane.running < MOST_RUNNING {
            self.pushed.notify_one();
        }
    }

    /// Waits for a job. Returns `None` once the queue is closed.
    pub(super) fn pop(&self) -> Option<(Turn<'_, T>, T)> {
        let mut guard = lock(&self.lanes);
        loop {
            let lanes = guard.as_mut()?;
            let is_due = |it: &Lane<T>| it.running < MOST_RUNNING && !it.waiting.is_empty();
            if let Some(at) = lanes.iter().position(is_due) {
                let mut lane = lanes.remove(at);
                let (queue, owner, job) = (self, lane.owner.clone(), lane.waiting.pop_front()?);
                lane.running += 1;
                lanes.push(lane);
                return Some((Turn { queue, owner }, job));
            }
            guard = (self.pushed.wait(guard)).unwrap_or_else(PoisonError::into_inner);
        }
    }

    pub(super) fn close(&self) {
        *lock(&self.lanes) = None;
        self.pushed.notify_all();
    }
}

impl<T> Drop for Turn<'_, T> {
    fn drop(&mut self) {
        if let Some(lanes) = &mut *lock(&self.queue.lanes) {
            lanes.retain_mut(|it| {
                it.running -= usize::from(it.owner == self.owner);
                it.running + it.waiting.len() > 0
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_with_many_scripts_leaves_a_thread_to_the_next() {
        dunlin_tidy::deadline();
        let queue = Queue::default();
        (0..9).for_each(|job| queue.push("noisy".into(), job));
        let (first, _second) = (queue.pop(), queue.pop());
        queue.push("quiet".into(), 10);
        assert_eq!(queue.pop().map(|it| it.1), Some(10));
        drop(first);
        assert_eq!(queue.pop().map(|it| it.1), Some(2));
        queue.close();
        assert!(queue.pop().is_none());
    }
}
