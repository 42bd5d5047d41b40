//! `Budget`: the memory that the values of all requests share, and the places for watches.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::Status;
use dunlin_protocol::WHOLE_LEN;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

use crate::deadline::Deadline;
use crate::refusal::{Error, refusal};

/// How long a request waits for memory. The queue is short: most requests take milliseconds.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(2);
/// Memory is counted in units of this many bytes.
const UNIT: usize = 1_024;

/// Memory for the values of requests under way.
///
/// Transfers of large values and long lists may take hours on a slow line. They get three quarters
/// at most. The last quarter is for requests that need little. Lists, batches and ranges, which
/// need more for a moment, may borrow half of it.
#[derive(Clone, Debug)]
pub struct Budget {
    little: Pool,
    /// The part of `little` that may be borrowed.
    spare: Pool,
    much: Pool,
    /// One unit for each watch.
    watches: Pool,
    deadline: Option<Deadline>,
}

#[derive(Clone, Debug)]
struct Pool {
    /// Its own units, and then those of the pools that it is a part of.
    units: Arc<[Arc<Semaphore>]>,
    total: usize,
}

/// Reserved memory. It returns when this is dropped.
#[derive(Debug)]
pub struct Reserved(Vec<OwnedSemaphorePermit>);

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
        let total = bytes / UNIT;
        let little = Pool::new(total / 4, &[]);
        Self {
            spare: Pool::new(little.total / 2, &little.units),
            much: Pool::new(total - little.total, &[]),
            little,
            watches: Pool::new(0, &[]),
            deadline: None,
        }
    }

    /// Adds places for this many watches.
    pub fn with_watches(self, count: usize) -> Self {
        Self {
            watches: Pool::new(count, &[]),
            ..self
        }
    }

    /// Returns the budget of one address, which is this many percent of the whole one.
    pub fn share(&self, percent: usize) -> Self {
        let part = |pool: &Pool| pool.total * percent / 100;
        let little = Pool::new(part(&self.little), &self.little.units);
        let outer = [&self.spare.units[..1], &little.units].concat();
        Self {
            spare: Pool::new(part(&self.spare), &outer),
            much: Pool::new(part(&self.much), &self.much.units),
            little,
            watches: Pool::new(part(&self.watches).max(1), &self.watches.units),
            deadline: None,
        }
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
        (self.little.used() + self.much.used()) * UNIT
    }

    /// Returns the number of watches.
    pub fn watches(&self) -> usize {
        self.watches.used()
    }

    /// Reserves the place of a watch. Fails at once if there is none: watches last long.
    pub fn reserve_watch(&self) -> Result<Reserved, Error> {
        self.watches.try_acquire(1).ok_or_else(|| {
            let message = "too many watches: `http.max_watches` is reached, or this address has \
                           used its share";
            refusal(Status::Overloaded, message)
        })
    }

    /// Reserves memory that nobody needs soon. Returns `None` unless the budget is ample, so that
    /// such reservations leave most of it to transfers.
    pub fn reserve_if_ample(&self, bytes: usize) -> Option<Reserved> {
        let count = bytes.div_ceil(UNIT);
        self.is_ample().then(|| self.much.try_acquire(count))?
    }

    /// Whether transfers take so little that a new one may have more than it needs.
    pub fn is_ample(&self) -> bool {
        let is_free = |units: &Arc<Semaphore>| units.available_permits() > self.much.total * 3 / 4;
        self.much.units.iter().all(is_free)
    }

    /// Reserves memory that is in use already, so that waiting would not save any.
    pub fn try_reserve(&self, bytes: usize) -> Result<Reserved, Error> {
        let count = bytes.div_ceil(UNIT);
        let fallback = if bytes <= Self::LITTLE {
            &self.little
        } else {
            &self.spare
        };
        let reserved = self
            .much
            .try_acquire(count)
            .or_else(|| fallback.try_acquire(count));
        reserved.ok_or_else(exhausted)
    }

    /// Reserves memory for a request that is soon over. Waits for a moment if there is none left.
    pub async fn reserve(&self, bytes: usize) -> Result<Reserved, Error> {
        if bytes <= Self::LITTLE {
            return self.wait(self.little.acquire(bytes)).await;
        }
        let either = async {
            tokio::select! {
                biased;
                reserved = self.much.acquire(bytes) => reserved,
                reserved = self.spare.acquire(bytes) => reserved,
            }
        };
        self.wait(either).await
    }

    /// Reserves memory for a transfer, which takes as long as the client does.
    pub async fn reserve_for_transfer(&self, bytes: usize) -> Result<Reserved, Error> {
        self.wait(self.much.acquire(bytes)).await
    }

    async fn wait(
        &self,
        acquiring: impl Future<Output = Result<Reserved, AcquireError>>,
    ) -> Result<Reserved, Error> {
        let left = self.deadline.map_or(MEMORY_TIMEOUT, Deadline::left);
        match tokio::time::timeout(MEMORY_TIMEOUT.min(left), acquiring).await {
            Ok(Ok(reserved)) => Ok(reserved),
            _ => Err(exhausted()),
        }
    }
}

fn exhausted() -> Error {
    refusal(
        Status::Overloaded,
        "the memory of this interface is exhausted, or this address has used its \
                 share",
    )
}

impl Pool {
    fn new(total: usize, outer: &[Arc<Semaphore>]) -> Self {
        let own = [Arc::new(Semaphore::new(total))];
        Self {
            units: [&own, outer].concat().into(),
            total,
        }
    }

    fn used(&self) -> usize {
        self.total - self.units[0].available_permits()
    }

    fn try_acquire(&self, count: usize) -> Option<Reserved> {
        let count = u32::try_from(count).ok()?;
        let take = |units: &Arc<Semaphore>| units.clone().try_acquire_many_owned(count).ok();
        self.units
            .iter()
            .map(take)
            .collect::<Option<_>>()
            .map(Reserved)
    }

    async fn acquire(&self, bytes: usize) -> Result<Reserved, AcquireError> {
        let count = bytes.div_ceil(UNIT).min(self.total);
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        let mut permits = Vec::with_capacity(self.units.len());
        for units in self.units.iter() {
            permits.push(units.clone().acquire_many_owned(count).await?);
        }
        Ok(Reserved(permits))
    }
}

impl Reserved {
    /// Returns what exceeds this many bytes to the budget.
    pub fn shrink(&mut self, bytes: usize) {
        for permits in &mut self.0 {
            let surplus = permits.num_permits().saturating_sub(bytes.div_ceil(UNIT));
            drop(permits.split(surplus));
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
    async fn large_values_leave_room_for_small_ones() {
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
        let (one, other) = (budget.share(50), budget.share(50));
        let mut first = one.reserve(8 * UNIT).await.expect("it is free");
        assert!(one.reserve(1).await.is_err());
        let second = other.reserve(8 * UNIT).await.expect("half is free");
        assert!(budget.share(50).reserve(1).await.is_err());
        first.shrink(3 * UNIT);
        assert!(one.reserve(1).await.is_ok() && budget.share(50).reserve(1).await.is_ok());
        drop((first, second));
        assert!(budget.reserve(8 * UNIT).await.is_ok());
    }
}
