//! The operator of a run, who changes members and keyspaces while the clients work, and gives a
//! lost region up.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use dunlin_client::Client;
use dunlin_protocol::{Epoch, NodeId, Status, Topology};

use super::journal::{Journal, Loss, keyspace_name};
use super::plan::{Plan, Rule};
use crate::cluster::Net;
use crate::random::Random;
use crate::world::World;

/// Pause before a change is asked for again.
const PAUSE: Duration = Duration::from_millis(300);
/// The epochs of imposed topologies lie above this (docs/protocol.md 2.5).
const IMPOSED: Epoch = Epoch(1 << 24);

/// Creates the keyspaces, and returns the operator's client.
pub(super) async fn found(net: &Net, plan: &Plan) -> Client {
    let (region, _) = plan.regions[0];
    let client = net.client_in(region).await.expect("the cluster is healthy");
    for (space, rule) in plan.keyspaces.iter().enumerate() {
        let name = keyspace_name(space);
        let created = client.create_keyspace_in(&name, &rule.settings, &rule.regional);
        created.await.expect("the cluster is healthy");
    }
    client
}

/// Makes the changes of the plan. One that takes long puts the next ones off, and the loss.
pub(super) async fn operate(journal: Rc<Journal>, client: Client, mut random: Random) {
    let (net, plan) = (&journal.net, &journal.plan);
    let (world, start) = (net.world(), journal.now());
    for at in &plan.changes {
        net.sleep((start + *at).since(journal.now())).await;
        let members = world.members();
        let one = members[random.index(members.len())];
        match random.below(6) {
            0 => {
                world.note("an operator adds a node".to_owned());
                world.join(None).await;
            }
            1 if has_neighbour(world, one) => {
                world.note(format!("an operator removes node {one}"));
                world.leave(one).await;
            }
            _ => {
                let space = random.index(plan.keyspaces.len());
                let rule = Rule::new(&plan.regions, plan.keyspaces[space].is_off(), &mut random);
                alter(&journal, &client, &keyspace_name(space), &rule).await;
            }
        }
    }
    if let Some((at, region)) = plan.loss {
        net.sleep((start + at).since(journal.now())).await;
        lose(&journal, region).await;
    }
}

/// Whether the region of a node has another member that stays.
fn has_neighbour(world: &World, node: usize) -> bool {
    let region = world.region_of(node);
    world.topology().is_some_and(|topology| {
        let mut staying = topology.staying();
        staying.any(|it| it.region == region && it.id != NodeId(node as u64))
    })
}

async fn alter(journal: &Journal, client: &Client, name: &str, rule: &Rule) {
    journal
        .net
        .note(format!("an operator alters {name}: {rule}"));
    while let Err(error) = client
        .alter_keyspace_in(name, &rule.settings, &rule.regional)
        .await
    {
        if error.status() == Status::InvalidArgument {
            return journal.fail(format!("{name} cannot be altered to {rule}: {error}"));
        }
        journal.net.sleep(PAUSE).await;
    }
}

/// Loses a region, and notes which keys may lose something with it.
async fn lose(journal: &Journal, region: &'static str) {
    let world = journal.net.world();
    let topology = loop {
        match world.topology() {
            Some(topology) => break topology,
            None => journal.net.sleep(PAUSE).await,
        }
    };
    let is_left = |node: NodeId| world.region_of(node.0 as usize) != region;
    let mut loss = Loss {
        at: journal.now(),
        region,
        harmed: BTreeSet::new(),
        erased: BTreeSet::new(),
    };
    for (number, key) in journal.keys.iter().enumerate() {
        let replicas = key.replicas(&topology).expect("the keyspace stays");
        // The lost region may have finished a move without the others hearing of it.
        let mut moved = replicas.clone();
        moved.finish(moved.number);
        if !replicas.meets_every_quorum(is_left) || !moved.meets_every_quorum(is_left) {
            loss.harmed.insert(number);
            if !journal.plan.changes.is_empty() || !replicas.nodes().any(is_left) {
                loss.erased.insert(number);
            }
        }
    }
    journal.loss.replace(Some(loss));
    world.lose_region(region).await;
    // An imposed topology may lack the latest changes, and then names other replicas.
    let is_imposed = world.topology().is_none_or(|it| it.epoch >= IMPOSED);
    if let Some(loss) = &mut *journal.loss.borrow_mut()
        && is_imposed
        && !journal.plan.changes.is_empty()
    {
        loss.harmed.extend(0..journal.keys.len());
        loss.erased.extend(0..journal.keys.len());
    }
}

/// Says why the cluster does not come to rest.
pub(super) fn what_is_left(world: &World) -> String {
    let state = |topology: &Topology| {
        let partitions = topology.assignments.iter().flat_map(|it| &it.partitions);
        let mut all = partitions.chain([&topology.keepers]);
        let moving = all.find(|replicas| replicas.new.is_some());
        let members = topology.members.iter();
        let members: Vec<_> = members.map(|it| (it.id.0, it.is_leaving)).collect();
        format!(
            "epoch {} has the members {members:?}, and moves {moving:?}",
            topology.epoch
        )
    };
    let mut unready = world.members();
    unready.retain(|node| !world.machine(*node).is_whole());
    let state = world.topology().map(|it| state(&it)).unwrap_or_default();
    format!("the cluster does not come to rest: the nodes {unready:?} are not ready, {state}")
}
