//! Looks into the replicas of the ledger's keys, and judges what they hold and claim.

use std::rc::Rc;
use std::time::Duration;

use dunlin_protocol::{Millis, NodeId, Tick};

use super::Ledger;
use super::account::{Account, CLOCK_ERROR, Entry};
use crate::machine::clock::EPOCH;
use crate::trace::seconds;
use crate::trial::invariant::Invariant;
use crate::trial::sighting::{Sighting, sightings, steady_replicas};

/// The time between two looks after something has happened. It grows by a quarter with each look.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// The number of looks in a grace period in which nothing happens.
const LOOKS_IN_GRACE: u32 = 20;
/// How long the replicas of a healthy cluster may take to become equal. A list that has failed
/// often waits for half a minute, and a damaged replica begins anew first.
const EQUAL_WITHIN: Duration = Duration::from_secs(60);

impl Ledger {
    /// Has the watcher look often for a while.
    pub(in crate::trial) fn stir(&self) {
        self.stirred.notify_one();
    }

    pub(super) async fn watch(self: Rc<Self>) {
        let mut pause = FIRST_PAUSE;
        loop {
            pause = tokio::select! {
                biased;
                () = self.stirred.notified() => FIRST_PAUSE,
                () = self.net.sleep(pause) => (pause * 5 / 4).min(self.grace / LOOKS_IN_GRACE),
            };
            self.look();
        }
    }

    fn look(&self) {
        let (world, mut accounts) = (self.net.world(), self.accounts.borrow_mut());
        for account in accounts.iter_mut().filter(|it| !it.writes.is_empty()) {
            let seen = sightings(world, &account.key);
            for replica in &seen {
                self.check_watermarks(account, replica);
            }
            if let Some(nodes) = steady_replicas(world, &account.key) {
                self.check_values(account, &nodes, seen);
            }
        }
    }

    fn check_watermarks(&self, account: &Account, replica: &Sighting) {
        let marks = [
            ("fresh", replica.fresh, true),
            ("complete", replica.complete, false),
        ];
        for (name, mark, needs_quorum) in marks {
            let write = account.latest(mark, needs_quorum);
            if let Some((mark, write)) = mark.zip(write)
                && !self.holds(account, replica, &write)
            {
                let how = format!(
                    "{name} is at {:.3} s, but {replica} in place of {write}",
                    seconds(mark)
                );
                self.fail(Some(Invariant::TrueWatermarks), &account.key, how);
            }
        }
    }

    /// Whether a replica holds a write or something newer, which may have been collected.
    fn holds(&self, account: &Account, replica: &Sighting, write: &Entry) -> bool {
        let now = self.net.world().now() + CLOCK_ERROR;
        match replica.head.stamp.is_zero() {
            true => (account.may_end(write)).is_some_and(|at| at + self.grace < now),
            false => Some(replica.head.stamp) >= write.version,
        }
    }

    /// No majority holds a value that a write at a quorum has ended, and no replica one that all
    /// have seen end. Rot may take a tombstone and bare the value below, but the replica has to
    /// know of the damage by then.
    fn check_values(&self, account: &mut Account, nodes: &[NodeId], mut seen: Vec<Sighting>) {
        seen.retain(|it| it.is_up_to_date && !it.is_damaged && nodes.contains(&it.node));
        let at_quorum = account.latest(Some(Tick::NEVER), true);
        for (write, tolerated) in [(at_quorum, nodes.len() / 2), (account.everywhere, 0)] {
            let Some(write) = write else { continue };
            // An acknowledged serial write may exist only as pendings.
            let is_stale = |it: &&Sighting| {
                !it.head.tombstone && !it.has_pending && write.ends(it.head.version)
            };
            if let Some(replica) = seen.iter().filter(is_stale).nth(tolerated) {
                let how = format!("{replica} after {write}");
                self.fail(Some(Invariant::StaysDeleted), &account.key, how);
            }
        }
        let complete = seen.iter().map(|it| it.complete).min().flatten();
        if let Some(write) = account.latest(complete, false)
            && seen.len() == nodes.len()
            && seen.iter().all(|it| self.holds(account, it, &write))
            && account
                .everywhere
                .is_none_or(|it| it.version < write.version)
        {
            account.everywhere = Some(write);
        }
    }

    /// Waits until the replicas of all keys are equal, and know it. The cluster must be healthy.
    pub(in crate::trial) async fn await_equality(&self) {
        let (world, keys) = (self.net.world(), self.keys());
        let began = world.now();
        loop {
            let differs = |key| {
                let Some(nodes) = steady_replicas(world, key) else {
                    return Some((key, "its replicas still change".to_owned()));
                };
                Some((key, self.difference(&nodes, sightings(world, key), began)?))
            };
            let Some((key, how)) = keys.iter().find_map(differs) else {
                break;
            };
            if world.now().since(began) > EQUAL_WITHIN {
                self.fail(Some(Invariant::BecomeEqual), key, how);
                break;
            }
            self.net.sleep(Duration::from_millis(500)).await;
        }
        self.look();
    }

    /// Says why the replicas of a key are not level since a time.
    fn difference(&self, nodes: &[NodeId], mut seen: Vec<Sighting>, since: Tick) -> Option<String> {
        seen.retain(|replica| nodes.contains(&replica.node));
        if let Some(node) = (nodes.iter()).find(|node| seen.iter().all(|it| it.node != **node)) {
            return Some(format!("node {node} is down, or cannot read the key"));
        }
        // Some replicas may have dropped what the others are about to.
        let now: Millis = EPOCH + self.net.world().now().since(Tick(0)) + CLOCK_ERROR;
        let is_waste = |it: &Sighting| it.head.tombstone && it.head.stamp.wall() + self.grace < now;
        let held = |it: &Sighting| (!is_waste(it)).then_some((it.head.stamp, it.ballot));
        if let Some(other) = seen.iter().find(|it| held(it) != held(&seen[0])) {
            return Some(format!("{}, but {other}", seen[0]));
        }
        let behind = seen.iter().find(|it| it.complete < Some(since))?;
        Some(format!("complete does not rise at node {}", behind.node))
    }
}
