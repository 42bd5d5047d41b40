//! Watches the replicas from outside: what their watermarks claim, and whether tombstones leave.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use dunlin_protocol::message::Unit;
use dunlin_protocol::{Key, KeyspaceId, Tick};
use dunlin_storage::KeyRef;

use super::run::claim::Claim;
use super::scenario::calendar::GRACE;
use crate::cluster::Net;
use crate::random::Random;
use crate::world::World;

/// The time between two looks at a key.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How long an idle cluster may keep a tombstone: the longest time to live and the margin of its
/// stub, the grace period, and two passes of the collectors.
const COLLECTED_WITHIN: Duration = GRACE.saturating_mul(3);

/// Returns the claims of all running nodes that have a watermark for a key.
pub(super) fn claims(world: &World, number: usize, key: &Key) -> Vec<Claim> {
    let (keyspace, at) = (KeyspaceId::DEFAULT, world.now());
    let partition = world.placement.partition_of(keyspace, key);
    let claim = |probe: dunlin_node::Probe| {
        let (node, fresh, complete) = probe.lags(Unit {
            keyspace,
            partition,
        })?;
        let time = |lag: Option<Duration>| at.0.checked_sub(lag?.as_nanos() as u64).map(Tick);
        fresh?;
        let place = KeyRef {
            partition,
            keyspace: probe.stored(keyspace, partition)?,
            key: key.as_bytes(),
        };
        let register = probe.engine()?.entry(place).ok()?.register;
        let head = register.head();
        Some(Claim {
            key: number,
            node,
            at,
            fresh: time(fresh),
            complete: time(complete),
            stamp: head.stamp,
            has_ballot: !register.ballot.is_zero(),
            lasts: !head.tombstone && !head.expires_at.is_some(),
        })
    };
    let probes = world.machines.iter().filter_map(|machine| machine.probe());
    probes.filter_map(claim).collect()
}

/// Notes the claims about one key after another, until the run ends.
pub(super) async fn watch(
    net: Net,
    keys: Vec<Key>,
    mut random: Random,
    seen: Rc<RefCell<Vec<Claim>>>,
) {
    loop {
        net.sleep(LOOK_EVERY).await;
        let number = random.index(keys.len());
        seen.borrow_mut()
            .extend(claims(net.world(), number, &keys[number]));
    }
}

/// Lets the cluster rest until no member has a tombstone. Returns what is left if that takes too
/// long.
pub(super) async fn await_collection(net: &Net) -> Option<String> {
    let (world, began) = (net.world(), net.elapsed());
    loop {
        let left = |node: usize| {
            let status = world.machine(node).probe()?.repair_status()?;
            let keyspaces = status.keyspaces.into_iter();
            let left: Vec<_> = keyspaces.filter(|it| it.tombstones > 0).collect();
            (!left.is_empty()).then(|| format!("node {node} keeps tombstones for ever: {left:?}"))
        };
        let left = world.members().into_iter().find_map(left)?;
        if net.elapsed() - began > COLLECTED_WITHIN {
            return Some(left);
        }
        let step = Duration::from_secs(10);
        world
            .machines
            .iter()
            .for_each(|it| it.hardware().clock.rest(step));
        net.sleep(step).await;
    }
}
