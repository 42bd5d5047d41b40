//! `ConnectionLimits`: how many connections there may be, in total and from one address, and their
//! memory.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::Notify;

use crate::budget::Budget;
use crate::metrics::Metrics;
use crate::pulse::Pulse;
use crate::settings::Settings;

/// The connections of each address. If there are too many, the one that has been idle longest makes
/// way for a new one. Those that have a watch do not count: the budget limits watches.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionLimits {
    taken: Arc<Mutex<BTreeMap<IpAddr, Taken>>>,
    budget: Budget,
    total: usize,
    per_address: usize,
    /// How much of the memory one address may have.
    percent: usize,
    metrics: Metrics,
}

/// What the clients of one address have.
#[derive(Debug)]
struct Taken {
    connections: Vec<Connection>,
    budget: Budget,
}

#[derive(Clone, Debug)]
struct Connection {
    pulse: Pulse,
    lost: Arc<Notify>,
}

/// The slot of a connection. It becomes free when it is dropped.
#[derive(Debug)]
pub struct Slot {
    limits: ConnectionLimits,
    address: IpAddr,
    /// The whole address of the client.
    pub remote: IpAddr,
    /// The memory that all connections of the address share.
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

    /// Returns a slot, or `None` if there are too many connections and none is idle.
    pub(crate) fn take(&self, remote: IpAddr) -> Option<Slot> {
        let address = network_of(remote);
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        if is_full(taken.get(&address).into_iter(), self.per_address)
            && !close_idle(&mut taken, Some(address))
        {
            self.metrics.refused.inc();
            return None;
        }
        if is_full(taken.values(), self.total) && !close_idle(&mut taken, None) {
            self.metrics.refused.inc();
            return None;
        }
        self.metrics.connections.inc();
        let own = taken.entry(address).or_insert_with(|| Taken {
            connections: Vec::new(),
            budget: self.budget.share(self.percent),
        });
        let (pulse, lost) = (Pulse::new(), Arc::new(Notify::new()));
        own.connections.push(Connection {
            pulse: pulse.clone(),
            lost: lost.clone(),
        });
        Some(Slot {
            limits: self.clone(),
            address,
            remote,
            budget: own.budget.clone(),
            pulse,
            lost,
        })
    }
}

/// Whether these addresses have `limit` connections without a watch.
fn is_full<'a>(addresses: impl Iterator<Item = &'a Taken> + Clone, limit: usize) -> bool {
    let all: usize = addresses.clone().map(|own| own.connections.len()).sum();
    let connections = addresses.flat_map(|own| &own.connections);
    all >= limit && connections.filter(|one| !one.pulse.has_endless()).count() >= limit
}

/// Closes the connection that has been idle longest, of this address or of all. Returns `false` if
/// none is idle.
fn close_idle(taken: &mut BTreeMap<IpAddr, Taken>, address: Option<IpAddr>) -> bool {
    let addresses = taken
        .iter()
        .filter(|(own, _)| address.is_none_or(|address| address == **own));
    let connections = addresses.flat_map(|(address, own)| {
        let numbered = own.connections.iter().enumerate();
        numbered.filter_map(move |(at, one)| Some((one.pulse.idle_since()?, *address, at)))
    });
    let Some((_, address, at)) = connections.min() else {
        return false;
    };
    if let Some(own) = taken.get_mut(&address) {
        own.connections.remove(at).lost.notify_one();
    }
    true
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
        let taken = &self.limits.taken;
        let mut taken = taken.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(own) = taken.get_mut(&self.address) {
            own.connections
                .retain(|one| !Arc::ptr_eq(&one.lost, &self.lost));
            if own.connections.is_empty() {
                taken.remove(&self.address);
            }
        }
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
        assert!(limits.taken.lock().expect("no panic").is_empty());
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
        let all = limits.taken.lock().expect("no panic");
        assert_eq!(all.len(), 3);
    }
}
