//! `Journal`: what the users, the operator and the observer of a run share.

pub(super) mod facts;
pub(super) mod observation;
pub(super) mod op_record;
pub(super) mod value;

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dunlin_client::{Client, Options};
use dunlin_protocol::{Key, KeyspaceId, Replicas, Tick, Topology};

use self::facts::{Facts, KeyFacts};
use self::observation::{Observation, observations_in};
use super::part::{Part, Parts};
use super::plan::Plan;
use super::plan::round::Round;
use super::plan::settings::times_with;
use crate::cluster::Net;
use crate::trace::seconds;

/// Backoff before a request is made again.
pub(super) const RETRY: Duration = Duration::from_millis(400);
/// Longer values are stored in chunks, unless the plan has megabytes.
pub(super) const CHUNK_LEN: u32 = 1 << 10;

pub(super) struct Journal {
    pub(super) net: Net,
    pub(super) plan: Plan,
    pub(super) facts: RefCell<Facts>,
    /// The ids of the plan's keyspaces.
    pub(super) ids: RefCell<Vec<KeyspaceId>>,
    /// The broken promises that need no judge.
    pub(super) anomalies: RefCell<Vec<String>>,
    /// For each round so far, the parts that have had an effect in it.
    pub(super) acted: RefCell<Vec<Parts>>,
    /// The coverage marks that only users see.
    pub(super) marks: RefCell<BTreeSet<&'static str>>,
    /// When the present round began.
    pub(super) start: Cell<Tick>,
    /// Whether its faults continue, or its operator does.
    pub(super) is_busy: Cell<bool>,
    /// The number of keys that were inserted beside the workloads.
    pub(super) inserted: Cell<u64>,
    /// How long `copy_rate` needs for the keys from before the operator's last command.
    pub(super) copy_time: Cell<Duration>,
    /// Until when the next serial write makes all nodes lose power.
    pub(super) blackout: Cell<Tick>,
    /// The number and the token of a session that waits for another user.
    pub(super) parked: RefCell<Option<(usize, String)>>,
    /// The keys outside the plan that may hold large values, with their keyspace, and whether the
    /// operator has given their value up.
    pub(super) unplanned: RefCell<BTreeMap<(usize, Key), bool>>,
    /// A node that auto-remove must spare at present, and why.
    pub(super) spared: Cell<Option<(usize, &'static str)>>,
    /// When the last outage under auto-remove ended. It may outlast the faults of its round.
    pub(super) outage_ended_at: Cell<Tick>,
    /// The last topology that a running node knew.
    pub(super) topology: RefCell<Arc<Topology>>,
    last: Cell<Tick>,
}

impl Journal {
    /// Opens the journal of a cluster that is running.
    pub(super) fn new(net: Net, plan: Plan) -> Self {
        let keys = plan.keys.iter().cloned().map(KeyFacts::new).collect();
        let op_lifetime = times_with(plan.grace).op_lifetime;
        Self {
            topology: net.world().topology().expect("the nodes run").into(),
            net,
            plan,
            facts: Facts {
                keys,
                op_lifetime,
                ..Facts::default()
            }
            .into(),
            ids: RefCell::default(),
            anomalies: RefCell::default(),
            acted: RefCell::default(),
            marks: RefCell::default(),
            start: Cell::default(),
            is_busy: Cell::default(),
            inserted: Cell::default(),
            copy_time: Cell::default(),
            blackout: Cell::default(),
            parked: RefCell::default(),
            unplanned: RefCell::default(),
            spared: Cell::default(),
            outage_ended_at: Cell::default(),
            last: Cell::default(),
        }
    }

    pub(super) fn now(&self) -> Tick {
        self.net.world().now()
    }

    /// Returns the time, which rises with each call. Many things happen within a millisecond, and
    /// the checker needs their order.
    pub(super) fn stamp(&self) -> Tick {
        self.last.set(self.now().max(Tick(self.last.get().0 + 1)));
        self.last.get()
    }

    pub(super) fn round(&self) -> &Round {
        &self.plan.rounds[self.acted.borrow().len().saturating_sub(1)]
    }

    /// Returns when the faults of the round end.
    pub(super) fn healed_at(&self) -> Tick {
        self.start.get() + self.round().at(self.round().length)
    }

    /// Returns how long the cluster still rests.
    pub(super) fn rest_left(&self) -> Duration {
        let (rest, now) = (&self.round().rest, self.now().since(self.start.get()));
        if self.is_busy.get() && rest.contains(&now) {
            rest.end - now
        } else {
            Duration::ZERO
        }
    }

    /// Waits this long, and then for the end of a rest.
    pub(super) async fn pause(&self, time: Duration) {
        self.net.sleep(time).await;
        self.net.sleep(self.rest_left()).await;
    }

    /// Waits for a time of the round.
    pub(super) async fn until(&self, time: Duration) {
        self.net
            .sleep((self.start.get() + time).since(self.now()))
            .await;
    }

    /// Repeats a request until it succeeds.
    pub(super) async fn insist<T, E: std::fmt::Display>(
        &self,
        what: &str,
        mut request: impl AsyncFnMut() -> Result<T, E>,
    ) -> T {
        loop {
            match Box::pin(request()).await {
                Ok(answer) => return answer,
                Err(error) => self.remark(|| format!("cannot {what}: {error}")),
            }
            self.pause(RETRY).await;
        }
    }

    /// Adds a line to the trace, if that is printed.
    pub(super) fn remark(&self, text: impl FnOnce() -> String) {
        self.net
            .world()
            .network
            .lock()
            .trace
            .remark(self.now(), text);
    }

    /// Notes a broken promise.
    pub(super) fn fail(&self, what: String) {
        self.anomalies
            .borrow_mut()
            .push(format!("{what} (at {:.3} s)", seconds(self.now())));
    }

    /// Notes that a part has had an effect.
    pub(super) fn act(&self, part: Part) {
        if let Some(parts) = self.acted.borrow_mut().last_mut() {
            *parts = parts.with([part]);
        }
    }

    pub(super) fn key(&self, key: usize) -> RefMut<'_, KeyFacts> {
        RefMut::map(self.facts.borrow_mut(), |it| &mut it.keys[key])
    }

    /// Returns the numbers of a keyspace's keys that begin with a prefix.
    pub(super) fn keys_in(&self, space: usize, prefix: &[u8]) -> Vec<usize> {
        let keys = self.plan.keys.iter().enumerate();
        let keys =
            keys.filter(|(_, it)| it.space == space && it.name.as_bytes().starts_with(prefix));
        keys.map(|(key, _)| key).collect()
    }

    /// Returns the newest topology that a running node knows, or else the last such one.
    pub(super) fn topology(&self) -> Arc<Topology> {
        if let Some(topology) = self.net.world().topology() {
            self.topology.replace(topology);
        }
        self.topology.borrow().clone()
    }

    /// Returns the name that a keyspace has now.
    pub(super) fn name_of(&self, space: usize) -> String {
        let (topology, id) = (self.topology(), self.ids.borrow()[space]);
        topology.keyspace(id).expect("nobody drops it").name.clone()
    }

    pub(super) fn keyspace_of(&self, key: usize) -> KeyspaceId {
        self.ids.borrow()[self.plan.keys[key].space]
    }

    pub(super) fn replicas<'a>(&self, key: usize, topology: &'a Topology) -> Option<&'a Replicas> {
        let (keyspace, name) = (self.keyspace_of(key), &self.plan.keys[key].name);
        topology.replicas(keyspace, topology.partition_of(keyspace, name.as_bytes()))
    }

    pub(super) fn observations(&self, key: usize) -> Vec<Observation> {
        observations_in(
            self.net.world(),
            self.keyspace_of(key),
            &self.plan.keys[key].name,
        )
    }

    /// Connects a client to the healthy cluster. Its number decides its region.
    pub(super) async fn connect(&self, number: usize, adjust: impl FnOnce(&mut Options)) -> Client {
        let adjust = |options: &mut Options| {
            if !self.plan.has_megabytes {
                options.chunk_len = CHUNK_LEN;
            }
            // All founders may be gone before the client's next request.
            if self.plan.rounds.iter().any(|it| {
                it.parts
                    .has_any(&[Part::Members, Part::Invitations, Part::SickNode])
            }) {
                let spares = self
                    .net
                    .world()
                    .addresses
                    .iter()
                    .skip(self.plan.layout.founders);
                options
                    .contact_points
                    .extend(spares.map(ToString::to_string));
            }
            adjust(options);
        };
        let client = if self.plan.layout.has_regions() {
            self.net
                .client_in_with(self.plan.layout.region_of(number), adjust)
                .await
        } else {
            self.net.client_with(adjust).await
        };
        client.expect("the cluster is healthy")
    }
}
