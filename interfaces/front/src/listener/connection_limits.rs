//! `ConnectionLimits`: how many connections there may be, and their memory.
//!
//! A connection counts for its address until it shows a credential, and then for that tenant at
//! that address. So the tenants behind one load balancer do not share a limit.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_client::Status;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::budget::Budget;
use crate::metrics::Metrics;
use crate::pulse::Pulse;
use crate::refusal::{Error, refusal};
use crate::settings::Settings;

/// How much a tenant may have of the memory that the others leave.
const TENANT_PERCENT: usize = 75;
/// A tenant leaves one in so many of the connections that others do not use.
const HEADROOM: usize = 16;
/// A connection that has been idle for less than this is probably about to send a request.
const RECENT: Duration = Duration::from_millis(50);
/// At most this many of those are evicted per second. Their clients reconnect and evict others, so
/// without a limit, hardly any request would succeed under overload.
const RECENT_EVICTIONS: u32 = 64;
/// That does not keep out an owner with this many times fewer connections, such as a health check.
const FAR_FEWER: usize = 16;

/// The connections. If there are too many, an idle one makes way for a new one.
/// Those that have a watch do not count: the budget limits watches.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionLimits {
    taken: Arc<Mutex<Taken>>,
    budget: Budget,
    total: usize,
    per_address: usize,
    /// How much of the memory one address may have without credentials.
    percent: usize,
    metrics: Metrics,
}

#[derive(Debug, Default)]
struct Taken {
    connections: Vec<Connection>,
    /// How many recently used connections were evicted, and when that count starts again.
    evicted: u32,
    resets_at: Option<Instant>,
}

#[derive(Debug)]
struct Connection {
    address: IpAddr,
    /// The owner of the budget of its last request.
    owner: Arc<AtomicU64>,
    pulse: Pulse,
    lost: Arc<Notify>,
}

/// The slot of a connection. It becomes free when it is dropped.
#[derive(Debug)]
pub struct Slot {
    limits: ConnectionLimits,
    address: IpAddr,
    owner: Arc<AtomicU64>,
    /// The whole address of the client.
    pub remote: IpAddr,
    /// The memory that the address's clients without credentials share.
    pub budget: Budget,
    /// Tracks the requests of the connection. While it has none, it can lose the slot.
    pub pulse: Pulse,
    /// Notified if another connection gets the slot.
    pub lost: Arc<Notify>,
}

impl ConnectionLimits {
    pub(crate) fn new(settings: &Settings, budget: Budget, metrics: Metrics) -> Self {
        let share = settings.max_connections_per_address.saturating_mul(100);
        Self {
            taken: Arc::default(),
            percent: (share / settings.max_connections.max(1)).clamp(50, 100),
            budget,
            total: settings.max_connections,
            per_address: settings.max_connections_per_address,
            metrics,
        }
    }

    fn taken(&self) -> MutexGuard<'_, Taken> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a slot, or `None` if there are too many connections and none can be evicted.
    pub(crate) fn take(&self, remote: IpAddr) -> Option<Slot> {
        let address = network_of(remote);
        let (budget, mut taken) = (self.budget.share(address, self.percent), self.taken());
        if !taken.free_slot(&budget, self.per_address, |it| it.is_of(&budget))
            || !taken.free_slot(&budget, self.total, |_| true)
        {
            self.metrics.refused.inc();
            return None;
        }
        self.metrics.connections.inc();
        let (pulse, lost) = (Pulse::new(), Arc::new(Notify::new()));
        let owner = Arc::new(AtomicU64::new(budget.owner()));
        taken.connections.push(Connection {
            address,
            owner: owner.clone(),
            pulse: pulse.clone(),
            lost: lost.clone(),
        });
        Some(Slot {
            limits: self.clone(),
            address,
            owner,
            remote,
            budget,
            pulse,
            lost,
        })
    }
}

impl Slot {
    /// Counts the connection for the tenant with this verified token or name, and returns that
    /// tenant's memory. Fails if it has too many connections.
    pub fn enter(&self, tenant: &str) -> Result<Budget, Error> {
        let limits = &self.limits;
        let budget = limits.budget.share(tenant, TENANT_PERCENT);
        if self.owner.load(Relaxed) != budget.owner() {
            let mut taken = limits.taken();
            let is_kept = |it: &&Connection| {
                !it.is_of(&budget) && it.pulse.idle_since().is_none() && !it.pulse.has_endless()
            };
            let kept = taken.connections.iter().filter(is_kept).count();
            let left = limits.total.saturating_sub(kept);
            let most = (left - left / HEADROOM).max(1);
            let is_beside = |it: &Connection| it.address == self.address && it.is_of(&budget);
            if !taken.free_slot(&budget, limits.per_address, is_beside)
                || !taken.free_slot(&budget, most, |it| it.is_of(&budget))
            {
                limits.metrics.refused.inc();
                let message = "this token or certificate has too many busy connections";
                return Err(refusal(Status::Overloaded, message));
            }
            self.owner.store(budget.owner(), Relaxed);
        }
        Ok(budget)
    }
}

impl Connection {
    fn is_of(&self, budget: &Budget) -> bool {
        self.owner.load(Relaxed) == budget.owner()
    }
}

impl Taken {
    /// If `limit` connections count, closes the one that has been idle longest, of the owner who
    /// has most. Returns `false` if none can be evicted for the owner of `budget`.
    fn free_slot(
        &mut self,
        budget: &Budget,
        limit: usize,
        counts: impl Fn(&Connection) -> bool,
    ) -> bool {
        if self.connections.len() < limit {
            return true;
        }
        let all = self.connections.iter().enumerate();
        let counted = Vec::from_iter(all.filter(|(_, it)| counts(it) && !it.pulse.has_endless()));
        if counted.len() < limit {
            return true;
        }
        let mut owned = BTreeMap::<u64, usize>::new();
        for (_, it) in &counted {
            *owned.entry(it.owner.load(Relaxed)).or_default() += 1;
        }
        let count_of = |owner| owned.get(&owner).copied().unwrap_or(0);
        let idle = counted.iter().filter_map(|&(at, it)| {
            let since = it.pulse.idle_since()?;
            Some((Reverse(count_of(it.owner.load(Relaxed))), since, at))
        });
        let Some((Reverse(theirs), since, at)) = idle.min() else {
            return false;
        };
        let has_far_fewer = count_of(budget.owner()) * FAR_FEWER < theirs;
        if since.elapsed() < RECENT && !has_far_fewer && !self.try_count_eviction() {
            return false;
        }
        self.connections.remove(at).lost.notify_one();
        true
    }

    /// Counts the eviction of a recently used connection, unless this second has had enough.
    fn try_count_eviction(&mut self) -> bool {
        let now = Instant::now();
        if self.resets_at.is_none_or(|it| it <= now) {
            (self.evicted, self.resets_at) = (0, Some(now + Duration::from_secs(1)));
        }
        let is_allowed = self.evicted < RECENT_EVICTIONS;
        self.evicted += u32::from(is_allowed);
        is_allowed
    }
}

/// Returns the address, or the /64 network of an IPv6 address, because one machine has all of it.
fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.limits.metrics.connections.dec();
        (self.limits.taken().connections).retain(|it| !Arc::ptr_eq(&it.lost, &self.lost));
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn limits(settings: &Settings) -> ConnectionLimits {
        let budget = Budget::new(settings.memory);
        let metrics = Metrics::new("HTTP", budget.clone(), Default::default());
        ConnectionLimits::new(settings, budget, metrics)
    }

    #[test]
    fn connections_are_limited_in_total_and_for_each_address() {
        let listen = ([127, 0, 0, 1], 0).into();
        let settings = Settings {
            max_connections: 3,
            max_connections_per_address: 2,
            ..Settings::new(listen)
        };
        let limits = limits(&settings);
        let take = |address: &str| {
            let slot = limits.take(address.parse().expect("an address"))?;
            Some((slot.pulse.begin(), slot))
        };
        let (first, second) = (take("2001:db8::1"), take("2001:db8::2"));
        assert!(first.is_some() && second.is_some());
        assert!(take("2001:db8::3").is_none(), "it is the same network");
        let other = take("192.0.2.1");
        assert!(other.is_some() && take("192.0.2.2").is_none());
        drop((first, other));
        assert!(take("::ffff:192.0.2.2").is_some());
        drop(second);
        assert!(limits.taken().connections.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_proxy_that_may_have_all_connections_may_have_all_memory() {
        let usual = Settings::new(([127, 0, 0, 1], 0).into());
        for (per_address, gets_all) in [(512, false), (1_024, true)] {
            let limits = limits(&Settings {
                max_connections_per_address: per_address,
                ..usual.clone()
            });
            let slot = limits.take([192, 0, 2, 1].into()).expect("it is the first");
            let half = || slot.budget.reserve_for_transfer(96 << 20);
            let _first = half().await.expect("it is free");
            assert_eq!(half().await.is_ok(), gets_all);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_tenant_leaves_connections_and_memory_to_others_at_its_address() {
        for (per_address, expected) in [(16, 16), (32, 30)] {
            let limits = limits(&Settings {
                max_connections: 32,
                max_connections_per_address: per_address,
                ..Settings::new(([127, 0, 0, 1], 0).into())
            });
            let enter = |tenant| {
                let slot = limits.take([192, 0, 2, 1].into())?;
                Some((slot.pulse.begin(), slot.enter(tenant).ok()?, slot))
            };
            let noisy = Vec::from_iter(std::iter::from_fn(|| enter("noisy")));
            assert_eq!(noisy.len(), expected);
            let _all = noisy[0].1.reserve_for_transfer(usize::MAX / 2).await;
            assert!(noisy[1].1.reserve_for_transfer(1).await.is_err());
            let (_busy, quiet, _slot) = enter("quiet").expect("it has a limit of its own");
            assert!(quiet.reserve_for_transfer(5 << 20).await.is_ok());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_tenant_with_most_connections_loses_an_idle_one() {
        let limits = limits(&Settings {
            max_connections: 8,
            ..Settings::new(([127, 0, 0, 1], 0).into())
        });
        let enter = |tenant| {
            let slot = limits.take([192, 0, 2, 1].into()).expect("all are idle");
            slot.enter(tenant).map(|_| slot).expect("all are idle")
        };
        let quiet = enter("quiet");
        let _noisy = Vec::from_iter((0..20).map(|_| enter("noisy")));
        assert!(is_kept(&quiet));
    }

    fn is_kept(slot: &Slot) -> bool {
        let all = &slot.limits.taken().connections;
        all.iter().any(|it| Arc::ptr_eq(&it.lost, &slot.lost))
    }

    #[tokio::test(start_paused = true)]
    async fn a_storm_of_connections_evicts_few_that_are_in_use() {
        let limits = limits(&Settings::new(([127, 0, 0, 1], 0).into()));
        let storm = |count| (0..count).filter_map(|_| limits.take([192, 0, 2, 1].into()));
        let pool = Vec::from_iter(storm(512));
        let admitted = Vec::from_iter(storm(2_000));
        assert_eq!(admitted.len(), 64);
        assert_eq!(pool.iter().filter(|it| is_kept(it)).count(), 512 - 64);

        // Connections that are really idle all make way.
        tokio::time::advance(RECENT).await;
        assert_eq!(Vec::from_iter(storm(2_000)).len(), 512);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(Vec::from_iter(storm(2_000)).len(), 512 + 64);
    }

    #[tokio::test(start_paused = true)]
    async fn a_storm_neither_evicts_a_quiet_client_nor_keeps_out_a_new_one() {
        let limits = limits(&Settings::new(([127, 0, 0, 1], 0).into()));
        let take = |last| limits.take([192, 0, 2, last].into());
        let quiet = Vec::from_iter((0..30).filter_map(|_| take(1)));
        tokio::time::advance(Duration::from_secs(5)).await;
        let noisy = Vec::from_iter([2, 3, 4].repeat(1_000).into_iter().filter_map(take));
        assert_eq!(noisy.len(), 1_024 - 30 + 64);
        let probe = take(5).expect("it has no connection yet");
        assert!(quiet.iter().all(is_kept) && is_kept(&probe));
    }

    #[tokio::test]
    async fn an_idle_connection_makes_way() {
        dunlin_tidy::deadline();
        let limits = limits(&Settings {
            max_connections: 3,
            max_connections_per_address: 2,
            ..Settings::new(([127, 0, 0, 1], 0).into())
        });
        let take = |last| limits.take([192, 0, 2, last].into());
        let busy = take(1).expect("it is the first");
        let _request = busy.pulse.begin();
        let second = take(1).expect("there is another slot");
        let third = take(1).expect("the second one is idle");
        second.lost.notified().await;
        drop(second);
        let _other = take(2).expect("this address has none yet");
        let _another = take(3).expect("the third one is idle longest");
        third.lost.notified().await;
        assert_eq!(limits.taken().connections.len(), 3);
    }
}
