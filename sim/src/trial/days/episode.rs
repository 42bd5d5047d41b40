//! `Episode`: one kind of trouble in the long trial, from a healthy cluster to a healthy one.
//!
//! Lengths are multiples of the grace period, which is three hours in production.

use std::time::Duration;

use crate::cluster::Net;
use crate::faults::Fault;
use crate::random::Random;
use crate::trial::invariant::Invariant;
use crate::trial::ledger::{Ledger, Mix};
use crate::trial::scenario::absence::{HOUR_MILLIS, away};
use crate::trial::tombstones::await_collection;

/// Clients find the cluster through these first founders, so they stay members.
const KEPT_FOUNDERS: usize = 2;
/// How long a cluster may take to be whole again.
const WHOLE_WITHIN: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Episode {
    /// A node is away for 4.5 to 7.5 hours. Meanwhile another one may rot.
    Absence,
    /// The same for 25 to 30 hours.
    LongAbsence,
    /// A node is away, and returns over a slow network.
    SlowReturn,
    /// A node joins, and one is away while the others collect what it does not share. Then one
    /// leaves, or the absent one is replaced.
    Change,
    /// A clock jumps by so many milliseconds, and later back.
    Jump(i64),
    Rot,
    /// For some seconds, all disks misread. A node may restart meanwhile.
    BadReads,
    /// The same with a step of all clocks.
    Step,
    /// Nothing goes wrong until all tombstones are collected, also those of earlier episodes.
    Calm,
}

impl Episode {
    /// Draws the next episodes. The last one is played first, and the shortest trials have an
    /// absence.
    pub(super) fn deck(left: Duration, grace: Duration, random: &mut Random) -> Vec<Self> {
        let (ahead, behind) = (Self::Jump(HOUR_MILLIS), Self::Jump(-HOUR_MILLIS));
        let mut deck = vec![
            Self::Change,
            ahead,
            behind,
            Self::Rot,
            Self::BadReads,
            Self::Step,
        ];
        random.shuffle(&mut deck);
        deck.insert(0, Self::Calm);
        deck.push(match left > grace * 13 {
            true => Self::LongAbsence,
            false => random.weighted(&[(3, Self::Absence), (1, Self::SlowReturn)]),
        });
        deck
    }
}

/// What episodes are played with.
pub(super) struct Stage<'a> {
    pub(super) net: &'a Net,
    pub(super) ledger: &'a Ledger,
    pub(super) grace: Duration,
    pub(super) random: Random,
}

impl Stage<'_> {
    /// Plays an episode. Then the replicas have to become equal, and only then are all keys read.
    pub(super) async fn play(&mut self, episode: Episode) {
        self.net.note(format!("an episode begins: {episode:?}"));
        if episode != Episode::Calm {
            self.burst(0.7, 0.1, false).await;
        }
        self.rest(0.02, 0.1).await;
        let node = self.member(0);
        match episode {
            Episode::Absence => self.absence(node, (1.5, 2.5), true).await,
            Episode::LongAbsence => self.absence(node, (8.4, 10.0), true).await,
            Episode::SlowReturn => {
                self.absence(node, (1.6, 1.8), false).await;
                let slow = Fault::slow_network(self.random.millis(100, 200));
                self.net.inject(slow.lasting(Duration::from_secs(10)));
                // Catch-up takes seconds then, and the watcher shall see all of them.
                for _ in 0..20 {
                    self.ledger.stir();
                    self.net.sleep(Duration::from_millis(500)).await;
                }
            }
            Episode::Change => self.change().await,
            Episode::Jump(millis) => self.jump(node, millis).await,
            Episode::Rot => {
                self.rot(node).await;
                self.burst(0.3, 0.6, false).await;
                self.rest(0.02, 0.2).await;
            }
            Episode::BadReads => {
                let faults = [Fault::failing_reads, Fault::garbled_reads];
                let fault = faults[self.random.index(faults.len())];
                self.hit_all(fault, node).await;
            }
            Episode::Step => {
                let hours = self.random.weighted(&[(1, -24), (1, 1), (1, 24)]);
                self.hit_all(|node| Fault::clock(node, hours * HOUR_MILLIS), node)
                    .await;
            }
            Episode::Calm => {
                self.burst(0.3, 0.8, true).await;
                if let Some(left) = await_collection(self.net, self.grace).await {
                    self.ledger.note_violation(Invariant::BytesReturn, left);
                }
            }
        }
        self.recover().await;
    }

    /// Ends all faults, lets the scrubbers find all rot, and checks the cluster.
    async fn recover(&mut self) {
        let world = self.net.world();
        world.heal();
        self.ledger.stir();
        // If it does not get whole, the ledger says what is amiss.
        let _ = tokio::time::timeout(WHOLE_WITHIN, world.whole()).await;
        world.machines.iter().for_each(|machine| machine.scrub());
        self.ledger.await_equality().await;
        self.await_health().await;
        self.ledger.audit().await;
    }

    async fn await_health(&self) {
        let (world, until) = (self.net.world(), self.net.elapsed() + WHOLE_WITHIN);
        for node in world.members() {
            while let Some(reason) = world.machine(node).complaint() {
                if self.net.elapsed() > until {
                    let how = format!("node {node} says: {reason}");
                    return self
                        .ledger
                        .note_violation(Invariant::Recovers, Invariant::Recovers.broken(how));
                }
                self.net.sleep(Duration::from_millis(500)).await;
            }
        }
    }

    /// Gives all members the same brief fault while they are in use, and may restart one.
    async fn hit_all(&mut self, fault: impl Fn(usize) -> Fault, restarted: usize) {
        let longest = self.random.weighted(&[(3, 4_000), (1, 30_000)]);
        let length = self.random.millis(200, longest);
        let until = self.net.elapsed() + length;
        for node in self.net.world().members() {
            self.net.inject(fault(node).lasting(length));
        }
        if self.random.chance(0.4) {
            let restart = Fault::crash(restarted).at(self.random.duration(Duration::ZERO, length));
            self.net
                .inject(restart.lasting(self.random.millis(100, 2_000)));
        }
        self.burst(0.4, 0.5, false).await;
        self.net
            .sleep(until.saturating_sub(self.net.elapsed()))
            .await;
    }

    /// Keeps a node away for this many grace periods, while keys are deleted and expire.
    async fn absence(&mut self, node: usize, graces: (f64, f64), may_rot: bool) {
        let rots = may_rot && self.random.chance(0.25);
        let fault = away(node, &mut self.random);
        self.begin(fault);
        self.burst(0.6, 0.8, !rots).await;
        // Later bursts leave most tombstones to age.
        for part in 0..2 {
            self.rest(graces.0 / 2.0, graces.1 / 2.0).await;
            self.burst(0.15, 0.5, !rots).await;
            if rots && part == 0 {
                let others = self.net.world().members().into_iter();
                let others: Vec<usize> = others.filter(|other| *other != node).collect();
                let other = others[self.random.index(others.len())];
                self.rot(other).await;
            }
        }
        self.net.world().heal();
        if self.random.chance(0.3) {
            // It returns with a wrong clock.
            let millis = self.random.weighted(&[(1, HOUR_MILLIS), (1, -HOUR_MILLIS)]);
            self.begin(Fault::clock(node, millis));
            self.ledger.stir();
            self.rest(0.1, 0.2).await;
        }
    }

    async fn change(&mut self) {
        let world = self.net.world();
        if world.join(None).await.is_none() {
            return;
        }
        self.burst(0.4, 0.6, false).await;
        self.recover().await;
        let node = self.member(KEPT_FOUNDERS);
        if self.random.chance(0.3) {
            self.begin(Fault::crash(node));
            self.burst(0.6, 0.8, false).await;
            self.rest(1.4, 1.6).await;
            world.join(Some(node)).await;
        } else {
            self.absence(node, (1.4, 1.6), false).await;
        }
        self.recover().await;
        let leaving = self.member(KEPT_FOUNDERS);
        world.leave(leaving).await;
        self.burst(0.4, 0.6, false).await;
        while world.members().contains(&leaving) {
            self.net.sleep(Duration::from_secs(1)).await;
        }
    }

    async fn jump(&mut self, node: usize, millis: i64) {
        self.begin(Fault::clock(node, millis));
        self.burst(0.3, 0.6, true).await;
        self.rest(0.05, 0.2).await;
        // After a restart the node has no confirmed time to go by.
        if self.random.chance(0.6) {
            let restart = Fault::crash(node).lasting(self.random.millis(100, 5_000));
            self.net.inject(restart);
        }
        self.burst(0.3, 0.6, true).await;
        self.rest(0.05, 0.3).await;
    }

    async fn rot(&mut self, node: usize) {
        for _ in 0..self.random.between(1, 3) {
            self.net.inject(Fault::rot(node));
        }
        self.net.sleep(Duration::from_secs(1)).await;
    }

    /// Begins a fault that lasts until the cluster is healed.
    fn begin(&self, fault: Fault) {
        self.net.inject(fault.lasting(self.grace * 100));
    }

    /// Draws a member, but none of the first ones.
    fn member(&mut self, spared: usize) -> usize {
        let members = &self.net.world().members()[spared..];
        members[self.random.index(members.len())]
    }

    async fn burst(&self, share: f64, ending: f64, has_weak_writes: bool) {
        let mix = Mix {
            share,
            ending,
            has_weak_writes,
        };
        self.ledger.burst(mix).await;
    }

    /// Lets some grace periods pass.
    async fn rest(&mut self, least: f64, most: f64) {
        let (least, most) = (self.grace.mul_f64(least), self.grace.mul_f64(most));
        self.net.sleep(self.random.duration(least, most)).await;
    }
}
