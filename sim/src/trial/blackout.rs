//! Blackouts: all nodes lose power right after a serial write was acknowledged.
//!
//! Only the votes of the acceptors know of that write then. Random crashes hardly ever meet this.

use std::cell::Cell;
use std::time::Duration;

use dunlin_protocol::Tick;

use super::scenario::{NODES, Scenario};
use crate::cluster::Net;
use crate::faults::Fault;
use crate::world::trouble::Origin;

/// For how long a blackout waits for its write.
const DUE_FOR: Duration = Duration::from_secs(2);
/// By how much the disks are slower meanwhile, so that no Commit is durable in time.
const SLOWDOWN: Duration = Duration::from_millis(30);
const LENGTH: Duration = Duration::from_millis(300);

/// Returns the faults that go with the blackouts of a scenario. They also make the clients busy.
pub(super) fn slow_disks(scenario: &Scenario) -> impl Iterator<Item = Fault> {
    let slow = |node, at| Fault::slow_disk(node, SLOWDOWN).at(at).lasting(DUE_FOR);
    let all = move |at: &Duration| {
        let at = *at;
        (1..=NODES).map(move |node| slow(node, at))
    };
    scenario.blackouts.iter().flat_map(all)
}

/// Says when a blackout is due.
pub(super) async fn announce(net: &Net, scenario: &Scenario, is_due: &Cell<bool>) {
    for at in &scenario.blackouts {
        let at = scenario.calendar.at(*at);
        net.sleep(at.saturating_sub(net.elapsed())).await;
        is_due.set(true);
        net.sleep(DUE_FOR).await;
        is_due.set(false);
    }
}

/// Crashes all members.
pub(super) fn strike(net: &Net) {
    for node in net.world().members() {
        let crash = Fault::crash(node).at(net.elapsed()).lasting(LENGTH);
        net.world().play(Tick(0), crash, Origin::Schedule);
    }
}
