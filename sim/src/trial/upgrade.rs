//! An upgrade of the cluster, while it is in use and in trouble, and while members change.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dunlin_protocol::{Tick, Version};

use super::scenario::calendar::{FIRST, HEALED};
use super::scenario::{NODES, Scenario};
use crate::cluster::Net;
use crate::faults::Fault;
use crate::machine::member::Role;
use crate::random::Random;
use crate::world::World;
use crate::world::trouble::Origin;

/// The last program is replaced before this time, so that faults also hit the finish.
const REPLACED: Duration = Duration::from_secs(30);
/// How long the operator waits for one attempt to finish the upgrade.
const FINISH_TIMEOUT: Duration = Duration::from_secs(3);
/// Time between two looks at the versions that the nodes have.
const LOOK: Duration = Duration::from_millis(50);

const _: () = assert!(REPLACED.as_secs() < HEALED.as_secs());

/// The version with which a machine begins. Spare machines have either.
pub(super) fn first_program(scenario: &Scenario, node: usize) -> Version {
    match scenario.is_upgraded && (node <= NODES || node % 2 == 1) {
        true => Version::OLDEST,
        false => Version::NEWEST,
    }
}

/// Replaces the programs one by one, lets a node go back for a while, and finishes the upgrade.
pub(super) async fn upgrade(net: Net, scenario: Scenario, mut random: Random) {
    if !scenario.is_upgraded {
        return;
    }
    let world = net.world().clone();
    tokio::task::spawn_local(watch(world.clone()));
    let first = 1 + random.index(NODES);
    let mut steps = vec![(first, Version::NEWEST), (first, Version::OLDEST)];
    steps.extend((1..=world.machines.len()).map(|node| (node, Version::NEWEST)));
    let mut times: Vec<_> = steps
        .iter()
        .map(|_| random.duration(FIRST, REPLACED))
        .collect();
    times.sort();
    let mut finishing = None;
    for (step, ((node, program), at)) in steps.into_iter().zip(times).enumerate() {
        let at = scenario.calendar.at(at);
        net.sleep((Tick(0) + at).since(world.now())).await;
        let machine = world.machine(node);
        if machine.program() != program {
            world.note(format!(
                "an operator gives node {node} a program of version {program}"
            ));
            machine.install(program);
            if machine.role() == Role::Member {
                let restart = Fault::crash(node).lasting(random.millis(50, 1_500));
                world.play(world.now(), restart, Origin::Schedule);
            }
        }
        // No node goes back from here on. The first attempts come too early, and must do no harm.
        if step == 2 {
            finishing = Some(tokio::task::spawn_local(finish(net.clone())));
        }
    }
    let finishing = finishing.expect("there are more steps than two");
    finishing.await.expect("a panic ends the run");
}

/// Tries to finish the upgrade until that succeeds.
async fn finish(net: Net) {
    let client = loop {
        match net.client_with(|options| options.observer = None).await {
            Ok(client) => break client,
            Err(_) => net.sleep(FINISH_TIMEOUT).await,
        }
    };
    while client.finish_upgrade(FINISH_TIMEOUT).await.is_err() {
        net.sleep(FINISH_TIMEOUT / 3).await;
    }
    net.world()
        .note("an operator has finished the upgrade".to_owned());
    client.close().await;
}

/// Checks for the rest of the run that no node drops the cluster's version from a topology, and
/// that the version rises only while every member can follow.
async fn watch(world: Rc<World>) {
    let mut versions = BTreeMap::new();
    loop {
        for probe in world.machines.iter().filter_map(|machine| machine.probe()) {
            let Some((topology, version)) = probe.topology().zip(probe.version()) else {
                continue;
            };
            let epoch = topology.epoch;
            let seen = *versions.entry(epoch).or_insert(version);
            assert_eq!(seen, version, "epoch {epoch} has two versions");
            assert!(
                versions.values().is_sorted(),
                "the version falls: {versions:?}"
            );
            // A machine may join with an older program. It gets nothing until it has a newer one.
            for member in topology.staying() {
                let program = world.machine(member.id.0 as usize).program();
                assert!(
                    program >= version,
                    "node {} lacks version {version}",
                    member.id
                );
            }
        }
        tokio::time::sleep(LOOK).await;
    }
}
