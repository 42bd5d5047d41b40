//! A tenant that creates a keyspace again and again under one name, and drops or renames it while
//! its clients use it. The history is judged by that name, as the tenant sees it.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use dunlin_client::{Client, Error, Level, Setting};
use dunlin_protocol::Tick;

use super::scenario::calendar::{FIRST, HEALED};
use super::scenario::{NODES, Scenario};
use crate::cluster::Net;
use crate::faults::{Fault, Kind};
use crate::random::Random;
use crate::site::Site;
use crate::trace::seconds;
use crate::world::trouble::Origin;

const NAME: &str = "tenant";
/// The name that the keyspace gets if it is renamed. For its clients, that is like a drop.
const RETIRED: &str = "retired";
const CLIENTS: usize = 3;
/// So many that some have their quorum on each side of a cut.
const KEYS: u64 = 12;

/// A client was told that a key has a value, or has none.
#[derive(Debug)]
struct Sighting {
    key: u64,
    value: Option<i64>,
    invoked: Tick,
    returned: Tick,
}

/// The time from the creation of a keyspace to its drop.
#[derive(Debug)]
struct Life {
    created: Tick,
    /// When the tenant first asked for the drop.
    doomed: Tick,
    /// When it was told that the keyspace is dropped, or that its name has another one.
    dropped: Tick,
}

/// What the tenant and its clients were told.
#[derive(Debug, Default)]
pub(crate) struct Tenancy {
    lives: Vec<Life>,
    sightings: Vec<Sighting>,
    /// The number of drops that had to wait for nodes.
    pub(crate) waits: usize,
}

impl Tenancy {
    /// Returns the first broken promise.
    pub(crate) fn check(&self) -> Result<(), String> {
        for later in &self.sightings {
            for earlier in self.sightings.iter().filter(|it| it.key == later.key) {
                let Some(value) = earlier.value.filter(|_| earlier.returned < later.invoked) else {
                    continue;
                };
                let is_same = later.value == Some(value);
                let broken = self.lives.iter().find_map(|life| {
                    if is_same && earlier.returned < life.doomed && life.dropped < later.invoked {
                        return Some("is there after its keyspace was dropped");
                    }
                    let is_within = life.created < earlier.invoked && later.returned < life.doomed;
                    (!is_same && is_within).then_some("is gone, and nobody dropped its keyspace")
                });
                if let Some(broken) = broken {
                    let (key, seen) = (later.key, seconds(earlier.returned));
                    let at = seconds(later.invoked);
                    return Err(format!(
                        "keyspace `{NAME}`, key {key}: the {value} of {seen:.3} s {broken}, at {at:.3} s"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Whether a key was used before a drop and after the next creation.
    pub(crate) fn uses_a_name_again(&self) -> bool {
        let is_used = |life: &&Life| {
            let mut times = self.sightings.iter().map(|it| it.invoked);
            times.any(|at| (life.created..life.doomed).contains(&at))
        };
        self.lives.iter().filter(is_used).count() > 1
    }
}

struct Tenant {
    net: Net,
    told: RefCell<Tenancy>,
    until: Tick,
    /// Where its clients are.
    sites: RefCell<Vec<Site>>,
}

/// Plays the tenant while there are faults, if the scenario has one. Returns once its last keyspace
/// is dropped.
pub(super) async fn live(net: Net, scenario: Scenario, mut random: Random) -> Tenancy {
    if !scenario.has_tenant {
        return Tenancy::default();
    }
    let tenant = Rc::new(Tenant {
        net,
        told: RefCell::default(),
        sites: RefCell::default(),
        until: Tick(0) + scenario.calendar.at(HEALED),
    });
    // The first clients are those of the other users, which faults name by their numbers.
    tenant.net.sleep(FIRST - Duration::from_millis(500)).await;
    let clients = (0..CLIENTS).map(|number| {
        let random = random.fork("client", number as u64);
        tokio::task::spawn_local(tenant.clone().work(number, random))
    });
    let clients: Vec<_> = clients.collect();
    tenant.administer(&scenario, &mut random).await;
    for client in clients {
        client.await.expect("a panic ends the run");
    }
    tenant.told.take()
}

impl Tenant {
    fn now(&self) -> Tick {
        Tick(0) + self.net.elapsed()
    }

    async fn connect(&self) -> (Client, Site) {
        loop {
            let site = self.net.world().next_client();
            let timeout = Duration::from_secs(2);
            match self.net.client_with(|it| it.timeout = timeout).await {
                Ok(client) => return (client, site),
                Err(_) => self.net.sleep(Duration::from_millis(500)).await,
            }
        }
    }

    async fn administer(&self, scenario: &Scenario, random: &mut Random) {
        let (client, _) = self.connect().await;
        // An only replica that rots or is lost would keep members from changing.
        let fewest = match scenario.changes.is_empty() {
            true => 1,
            false => 3,
        };
        for attempt in 1.. {
            // Its settings are unique. So if this succeeds, the keyspace is a new one.
            let replicas = Setting::Replicas(random.between(fewest, 3) as u8);
            let settings = [replicas, Setting::MaxValueLen(1_000 + attempt)];
            let is_over = self.now() >= self.until;
            if !is_over && client.create_keyspace(NAME, &settings).await.is_ok() {
                self.note_dropped();
                let created = self.now();
                self.net.sleep(random.millis(1_000, 5_000)).await;
                if scenario.changes.is_empty() && random.chance(0.3) {
                    self.cut_clients_off(random);
                }
                self.told.borrow_mut().lives.push(Life {
                    created,
                    doomed: self.now(),
                    dropped: Tick::NEVER,
                });
                if random.chance(0.4)
                    && let Ok(renamed) = client.rename_keyspace(NAME, RETIRED).await
                    && renamed.max_value_len == 1_000 + attempt
                {
                    self.note_dropped();
                    continue;
                }
            }
            match client.drop_keyspace(NAME).await {
                Ok(()) => self.note_dropped(),
                Err(error) => {
                    let waits = error.to_string().contains("is being dropped");
                    self.told.borrow_mut().waits += usize::from(waits);
                    self.net.sleep(Duration::from_millis(300)).await;
                }
            }
            // There may be none. If this fails otherwise, the next round tries again.
            let _ = client.drop_keyspace(RETIRED).await;
            let is_own = |name: &str| [NAME, RETIRED].contains(&name);
            let topology = self.net.world().topology();
            if is_over && topology.is_some_and(|it| it.keyspaces.iter().all(|k| !is_own(&k.name))) {
                return client.close().await;
            }
        }
    }

    /// Cuts the clients off with two nodes, which are a quorum of some keys. Other faults hardly
    /// ever do that from before a drop until after it.
    fn cut_clients_off(&self, random: &mut Random) {
        let length = random.millis(3_000, 6_000);
        if self.now() + length >= self.until {
            return;
        }
        let first = random.index(NODES);
        let mut one = self.sites.borrow().clone();
        one.extend([first, first + 1].map(|node| Site::Node(node % NODES + 1)));
        let fault = Fault::new(Kind::Partition { one });
        let fault = fault.at(self.now().since(Tick(0))).lasting(length);
        self.net.world().play(Tick(0), fault, Origin::Schedule);
    }

    fn note_dropped(&self) {
        if let Some(life) = self.told.borrow_mut().lives.last_mut() {
            life.dropped = life.dropped.min(self.now());
        }
    }

    /// Claims keys and reads them. A key keeps its first value as long as its keyspace lives.
    async fn work(self: Rc<Self>, number: usize, mut random: Random) {
        let (client, site) = self.connect().await;
        let client = client.in_keyspace(NAME);
        self.sites.borrow_mut().push(site);
        for own in (number as i64..).step_by(CLIENTS) {
            self.net.sleep(random.millis(0, 400)).await;
            let (key, invoked) = (random.below(KEYS), self.now());
            if invoked >= self.until {
                break;
            }
            let name = key.to_string();
            let value: Result<_, Error> = match random.chance(0.5) {
                true => client.put(name, own).if_absent().await.map(|_| Some(own)),
                false => client.get(name).level(Level::Serial).number().await,
            };
            if let Ok(value) = value {
                self.told.borrow_mut().sightings.push(Sighting {
                    key,
                    value,
                    invoked,
                    returned: self.now(),
                });
            }
        }
        client.close().await;
    }
}
