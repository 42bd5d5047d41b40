//! `Budget`: the memory that the values of all requests share, and the places for watches.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::Status;
use dunlin_protocol::WHOLE_LEN;

use crate::deadline::Deadline;
use crate::pool::{Owner, Part, Pool};
use crate::refusal::{Error, refusal};

/// How long a request waits for memory. The queue is short: most requests take milliseconds.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(2);
/// Memory is counted in units of this many bytes.
const UNIT: usize = 1_024;

/// Memory for the values of requests in flight.
///
/// Transfers of large values and long lists may take hours on a slow link. They get three quarters
/// at most. The last quarter is for requests that need little. Lists, batches and ranges, which
/// need more for a moment, may borrow half of it.
#[derive(Clone, Debug)]
pub struct Budget {
    pools: Arc<Pools>,
    owner: Owner,
    deadline: Option<Deadline>,
}

#[derive(Debug)]
struct Pools {
    little: Arc<Pool>,
    /// Limits what is borrowed from `little`.
    spare: Arc<Pool>,
    much: Arc<Pool>,
    /// One unit for each watch.
    watches: Arc<Pool>,
}

/// Reserved memory. It returns when this is dropped.
#[derive(Debug)]
pub struct Reserved([Option<Part>; 2]);

/// Bytes that keep their memory reserved until their last copy is dropped.
struct Held {
    bytes: Bytes,
    _reserved: Reserved,
}

impl Budget {
    /// The most that a request needs if it needs little: a value that clients do not cut into
    /// chunks.
    pub const LITTLE: usize = WHOLE_LEN;

    /// Creates a budget of this many bytes.
    pub fn new(bytes: usize) -> Self {
        Self::with_watches(bytes, 0)
    }

    /// Also has places for this many watches.
    pub fn with_watches(bytes: usize, watches: usize) -> Self {
        let total = bytes / UNIT;
        let pools = Pools {
            little: Pool::new(total / 4),
            spare: Pool::new(total / 8),
            much: Pool::new(total - total / 4),
            watches: Pool::new(watches),
        };
        let (id, percent) = (0, 100);
        Self {
            pools: pools.into(),
            owner: Owner { id, percent },
            deadline: None,
        }
    }

    /// Returns the budget of a tenant or an address, which gets up to this many percent of what the
    /// others leave.
    pub fn share(&self, owner: impl Hash, percent: usize) -> Self {
        let mut hasher = DefaultHasher::new();
        owner.hash(&mut hasher);
        let id = hasher.finish();
        Self {
            owner: Owner { id, percent },
            ..self.clone()
        }
    }

    /// Returns a number that stands for the owner of this share.
    #[cfg(feature = "listener")]
    pub(crate) fn owner(&self) -> u64 {
        self.owner.id
    }

    /// Returns the same budget for a request that waits no longer than until its deadline.
    pub fn until(&self, deadline: Deadline) -> Self {
        Self {
            deadline: Some(deadline),
            ..self.clone()
        }
    }

    /// Returns the number of bytes that are reserved.
    pub fn used(&self) -> usize {
        (self.pools.little.used() + self.pools.much.used()) * UNIT
    }

    /// Returns the number of watches.
    pub fn watches(&self) -> usize {
        self.pools.watches.used()
    }

    /// Reserves the place of a watch. Fails at once if there is none: watches last long.
    pub fn reserve_watch(&self) -> Result<Reserved, Error> {
        let place = self.pools.watches.try_acquire(self.owner, 1);
        place.map(Reserved::of).ok_or_else(|| {
            let message = "too many watches: `http.max_watches` is reached, or this client has \
                           used its share";
            refusal(Status::Overloaded, message)
        })
    }

    /// Reserves memory that nobody needs soon. Returns `None` unless the budget is ample, so that
    /// such reservations leave most of it to transfers.
    pub fn reserve_if_ample(&self, bytes: usize) -> Option<Reserved> {
        let take = || self.try_take(&self.pools.much, bytes).map(Reserved::of);
        self.is_ample().then(take)?
    }

    /// Whether transfers take so little that a new one may have more than it needs.
    pub fn is_ample(&self) -> bool {
        self.pools.much.is_ample(self.owner)
    }

    /// Reserves memory that is in use already, so that waiting would not save any.
    pub fn try_reserve(&self, bytes: usize) -> Result<Reserved, Error> {
        let fallback = || {
            let borrowed = match bytes {
                0..=Self::LITTLE => None,
                _ => Some(self.try_take(&self.pools.spare, bytes)?),
            };
            let own = self.try_take(&self.pools.little, bytes)?;
            Some(Reserved([Some(own), borrowed]))
        };
        let reserved = self.try_take(&self.pools.much, bytes).map(Reserved::of);
        reserved.or_else(fallback).ok_or_else(exhausted)
    }

    /// Reserves memory for a request that is soon over. Waits for a moment if there is none left.
    pub async fn reserve(&self, bytes: usize) -> Result<Reserved, Error> {
        let (pools, owner, count) = (&*self.pools, self.owner, bytes.div_ceil(UNIT));
        if bytes <= Self::LITTLE {
            return (self.wait(pools.little.acquire(owner, count)).await).map(Reserved::of);
        }
        let borrow = async {
            let borrowed = pools.spare.acquire(owner, count).await;
            let own = pools.little.acquire(owner, borrowed.count()).await;
            Reserved([Some(own), Some(borrowed)])
        };
        let either = async {
            tokio::select! {
                biased;
                part = pools.much.acquire(owner, count) => Reserved::of(part),
                reserved = borrow => reserved,
            }
        };
        self.wait(either).await
    }

    /// Reserves more for a request that has some. It must not wait only behind later requests,
    /// which may be waiting for what it has, so it takes the first of all pools that has capacity.
    pub async fn reserve_more(&self, bytes: usize) -> Result<Reserved, Error> {
        tokio::select! {
            biased;
            reserved = self.reserve(bytes) => reserved,
            reserved = self.reserve_for_transfer(bytes) => reserved,
        }
    }

    /// Reserves memory for a transfer, which takes as long as the client does.
    pub async fn reserve_for_transfer(&self, bytes: usize) -> Result<Reserved, Error> {
        let acquiring = self.pools.much.acquire(self.owner, bytes.div_ceil(UNIT));
        self.wait(acquiring).await.map(Reserved::of)
    }

    fn try_take(&self, pool: &Arc<Pool>, bytes: usize) -> Option<Part> {
        pool.try_acquire(self.owner, bytes.div_ceil(UNIT))
    }

    async fn wait<T>(&self, acquiring: impl Future<Output = T>) -> Result<T, Error> {
        let left = self.deadline.map_or(MEMORY_TIMEOUT, Deadline::left);
        let acquired = tokio::time::timeout(MEMORY_TIMEOUT.min(left), acquiring).await;
        acquired.map_err(|_| exhausted())
    }
}

fn exhausted() -> Error {
    let message = "the memory of this interface is exhausted, or this client has used its share";
    refusal(Status::Overloaded, message)
}

impl Reserved {
    fn of(part: Part) -> Self {
        Self([Some(part), None])
    }

    /// Returns what exceeds this many bytes to the budget.
    pub fn shrink(&mut self, bytes: usize) {
        for part in self.0.iter_mut().flatten() {
            part.shrink(bytes.div_ceil(UNIT));
        }
    }

    /// Ties the reservation to these bytes. It returns once nobody has them any more.
    pub fn hold(mut self, bytes: Bytes) -> Bytes {
        self.shrink(bytes.len());
        Bytes::from_owner(Held {
            bytes,
            _reserved: self,
        })
    }
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn memory_comes_back_with_the_last_copy_of_the_bytes() {
        // The requests of this test share the quarter for those that need little.
        let budget = Budget::new(4 * 8 * UNIT);
        let bytes = budget.reserve(8 * UNIT).await.expect("it is free");
        let bytes = bytes.hold(Bytes::from(vec![0; 5 * UNIT]));
        let part = bytes.slice(..1);
        drop(bytes);
        assert!(
            budget.reserve(3 * UNIT).await.is_ok(),
            "the surplus is free"
        );
        let refused = budget
            .reserve(4 * UNIT)
            .await
            .expect_err("the part is there");
        assert_eq!(refused.status(), Status::Overloaded);
        drop(part);
        assert!(budget.reserve(100 * UNIT).await.is_ok(), "all of it");
    }

    #[tokio::test(start_paused = true)]
    async fn large_values_leave_capacity_for_small_ones() {
        let budget = Budget::new(1 << 20);
        let transfer = |bytes| budget.reserve_for_transfer(bytes);
        let large = transfer(1 << 20).await.expect("it is free");
        assert!(transfer(Budget::LITTLE + 1).await.is_err());
        assert!(budget.reserve(Budget::LITTLE).await.is_ok());
        // A list borrows half of what is left, and a second one gets no more.
        let list = budget.reserve(1 << 20).await.expect("it may borrow");
        assert!(budget.reserve(1 << 20).await.is_err());
        assert!(budget.reserve(Budget::LITTLE / 2).await.is_ok());
        assert_eq!(budget.used(), (1 << 20) - Budget::LITTLE / 2);
        drop((large, list));
        assert!(transfer(Budget::LITTLE + 1).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_no_longer_than_its_time_limit() {
        let budget = Budget::new(1 << 20);
        let _all = budget.reserve(Budget::LITTLE).await.expect("it is free");
        let (limit, began) = (Duration::from_millis(100), tokio::time::Instant::now());
        let bounded = budget.until(Deadline::after(limit));
        assert!(bounded.reserve(1).await.is_err());
        assert_eq!(began.elapsed(), limit);
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_gets_half() {
        let budget = Budget::new(4 * 8 * UNIT);
        let (one, other) = (budget.share(1, 50), budget.share(2, 50));
        let first = one.reserve(8 * UNIT).await.expect("it is free");
        assert!(one.reserve(1).await.is_err());
        let second = other.reserve(8 * UNIT).await.expect("half is free");
        assert!(budget.share(3, 50).reserve(1).await.is_err());
        drop((first, second));
        assert!(budget.reserve(8 * UNIT).await.is_ok());
    }
}
