//! `Pool`: a limited amount, of which no owner can take all.
//!
//! The shares are dynamic thresholds (Choudhury, Hahne 1998): an owner may have its percentage of
//! what the others leave. So those that want more end up with equal parts. A first request may take
//! all that is free. Each owner waits in its own queue.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

/// A tenant, or the address of clients without credentials.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Owner {
    pub(crate) id: u64,
    pub(crate) percent: usize,
}

#[derive(Debug)]
pub(crate) struct Pool {
    total: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    used: usize,
    held: BTreeMap<Owner, usize>,
    waiting: BTreeMap<Owner, VecDeque<(usize, oneshot::Sender<Part>)>>,
}

/// What an owner has taken. It returns when this is dropped.
#[derive(Debug)]
pub(crate) struct Part {
    pool: Arc<Pool>,
    owner: Owner,
    count: usize,
}

/// A place in a queue. If it is given up, the next one may fit.
struct Waiting<'a>(&'a Arc<Pool>, oneshot::Receiver<Part>);

impl Pool {
    pub(crate) fn new(total: usize) -> Arc<Self> {
        let state = Mutex::default();
        Arc::new(Self { total, state })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn used(&self) -> usize {
        self.state().used
    }

    /// The most that an owner can have.
    fn share(&self, owner: Owner) -> usize {
        (self.total * owner.percent / 100).max(1)
    }

    /// Whether the owner has little of its share, and most of that is free.
    pub(crate) fn is_ample(&self, owner: Owner) -> bool {
        let (state, share) = (self.state(), self.share(owner));
        (share - state.held_by(owner)).min(self.total - state.used) > share * 3 / 4
    }

    fn fits(&self, state: &State, owner: Owner, count: usize) -> bool {
        let (held, free) = (state.held_by(owner), self.total - state.used);
        let available = if held == 0 { self.total } else { held + free };
        // Small requests must not starve a large one of an owner who has less.
        let poorer = state
            .waiting
            .iter()
            .filter(|(it, _)| state.held_by(**it) < held);
        let kept = poorer
            .filter_map(|(_, queue)| Some(queue.front()?.0))
            .max()
            .unwrap_or(0);
        count + kept <= free && held + count <= (available * owner.percent / 100).max(1)
    }

    fn take(self: &Arc<Self>, state: &mut State, owner: Owner, count: usize) -> Part {
        if count > 0 {
            state.used += count;
            *state.held.entry(owner).or_default() += count;
        }
        let pool = self.clone();
        Part { pool, owner, count }
    }

    pub(crate) fn try_acquire(self: &Arc<Self>, owner: Owner, count: usize) -> Option<Part> {
        let mut state = self.state();
        let is_due = !state.waiting.contains_key(&owner) && self.fits(&state, owner, count);
        is_due.then(|| self.take(&mut state, owner, count))
    }

    /// Waits for `count`, or for the owner's whole share if that is less.
    pub(crate) async fn acquire(self: &Arc<Self>, owner: Owner, count: usize) -> Part {
        let count = count.min(self.share(owner));
        if let Some(part) = self.try_acquire(owner, count) {
            return part;
        }
        let (sender, receiver) = oneshot::channel();
        let mut waiting = Waiting(self, receiver);
        {
            let mut state = self.state();
            let queue = state.waiting.entry(owner).or_default();
            queue.push_back((count, sender));
            self.serve(state);
        }
        (&mut waiting.1).await.expect("the pool keeps its queues")
    }

    /// Serves the queues as far as possible, starting with the owner who has least.
    fn serve(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        let mut served = Vec::new();
        loop {
            state.waiting.retain(|_, queue| {
                while queue.pop_front_if(|it| it.1.is_closed()).is_some() {}
                !queue.is_empty()
            });
            let due = state.waiting.iter();
            let due = due.filter(|(owner, queue)| self.fits(&state, **owner, queue[0].0));
            let owner = due.map(|it| *it.0).min_by_key(|it| state.held_by(*it));
            let first = owner.and_then(|it| state.waiting.get_mut(&it)?.pop_front());
            let Some((owner, (count, sender))) = owner.zip(first) else {
                break;
            };
            served.push((sender, self.take(&mut state, owner, count)));
        }
        drop(state);
        for (sender, part) in served {
            // A part that nobody takes is dropped, and so passed on.
            drop(sender.send(part));
        }
    }
}

impl State {
    fn held_by(&self, owner: Owner) -> usize {
        self.held.get(&owner).copied().unwrap_or(0)
    }
}

impl Part {
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Returns what exceeds `count` to the pool.
    pub(crate) fn shrink(&mut self, count: usize) {
        let surplus = self.count.saturating_sub(count);
        if surplus == 0 {
            return;
        }
        self.count = count;
        let mut state = self.pool.state();
        state.used -= surplus;
        match state.held_by(self.owner) - surplus {
            0 => state.held.remove(&self.owner),
            left => state.held.insert(self.owner, left),
        };
        self.pool.serve(state);
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        self.shrink(0);
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.1.close();
        self.0.serve(self.0.state());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    fn owner(id: u64) -> Owner {
        Owner { id, percent: 75 }
    }

    #[test]
    fn greedy_owners_end_up_with_equal_parts_and_leave_some() {
        let (pool, mut taken) = (Pool::new(1_000), VecDeque::new());
        for _ in 0..5_000 {
            for id in 0..3 {
                taken.extend(std::iter::from_fn(|| pool.try_acquire(owner(id), 1)));
            }
            assert!(pool.try_acquire(owner(3), 10).is_some());
            taken.pop_front();
        }
        let parts = Vec::from_iter(pool.state().held.values().copied());
        assert!(parts.iter().all(|it| it.abs_diff(300) < 10), "{parts:?}");
        drop(taken);
        assert!(pool.used() == 0 && pool.state().held.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_only_for_earlier_ones_of_its_owner() {
        let (pool, second) = (Pool::new(100), Duration::from_secs(1));
        let _most = pool.acquire(owner(0), 70).await;
        let began = tokio::time::Instant::now();
        let waited = async |id| {
            pool.acquire(owner(id), 1).await;
            began.elapsed()
        };
        let large = timeout(second, pool.acquire(owner(0), 20));
        let (large, own, other) = tokio::join!(biased; large, waited(0), waited(1));
        assert!(large.is_err());
        assert_eq!((own, other), (second, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn small_requests_do_not_starve_a_large_one_of_another_owner() {
        let pool = Pool::new(48);
        let [noisy, quiet] = [1, 2].map(|id| Owner { id, percent: 75 });
        let mut held = VecDeque::from_iter(std::iter::from_fn(|| pool.try_acquire(noisy, 1)));
        let churn = async {
            for _ in 0..8 {
                held.pop_front();
                held.extend(pool.try_acquire(noisy, 1));
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            biased;
            part = pool.acquire(quiet, 16) => assert_eq!(part.count(), 16),
            () = churn => panic!("it still waits"),
        }
    }
}
