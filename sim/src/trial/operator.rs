//! The operator of a run, who lets members join, leave and replace each other while the cluster is
//! in use and in trouble.

use std::time::Duration;

use dunlin_protocol::{Mark, Tick};

use super::scenario::Scenario;
use super::scenario::calendar::HEALED;
use crate::cluster::Net;
use crate::faults::{Fault, Kind};
use crate::random::Random;

/// The highest number of replicas that the operator wants.
pub(super) const MOST_REPLICAS: u8 = 5;
/// The cluster keeps at least this many members.
const LEAST: usize = 4;

/// The phases of a change, in their order. Some seed has to crash a node right after each.
pub(super) const PHASES: [Mark; 10] = [
    Mark::ProposesTopology,
    Mark::RetargetDecided,
    Mark::KeepersDecided,
    Mark::TopologyAdopted,
    Mark::KeyCopied,
    Mark::SettledForCopy,
    Mark::PartitionCopied,
    Mark::CopiesReported,
    Mark::FinishDecided,
    Mark::Discards,
];

/// Draws up to two crashes for each of the changes at these times. Random crashes would hardly ever
/// hit the phases that last for a moment.
pub(super) fn crashes_in_changes(times: &[Duration], random: &mut Random) -> Vec<Fault> {
    let mut faults = Vec::new();
    for at in times {
        for _ in 0..random.between(0, 2) {
            let mark = PHASES[random.index(PHASES.len())];
            let length = random.millis(1_000, 7_000).min(HEALED - *at);
            let fault = Fault::new(Kind::CrashAfter { mark });
            faults.push(fault.at(*at).lasting(length));
        }
    }
    faults
}

/// Makes the changes of a scenario. One that takes long puts the next ones off.
pub(super) async fn operate(net: Net, scenario: Scenario, mut random: Random) {
    let world = net.world().clone();
    for at in scenario.changes {
        let at = scenario.calendar.at(at);
        net.sleep((Tick(0) + at).since(world.now())).await;
        let members = world.members();
        let one = members[random.between(0, members.len() as u64 - 1) as usize];
        match random.between(0, 7) {
            0 => {
                world.note("an operator adds a node".to_owned());
                world.join(None).await;
            }
            1 if members.len() > LEAST => {
                world.note(format!("an operator removes node {one}"));
                world.leave(one).await;
            }
            2 => {
                let weight = random.between(32, 128) as u16;
                world.note(format!("an operator gives node {one} the weight {weight}"));
                world.weigh(one, weight).await;
            }
            3 => {
                let replicas = random.between(3, 5) as u8;
                let verb = match world.create_or_drop("extra", replicas).await {
                    true => "has created",
                    false => "has dropped",
                };
                world.note(format!("an operator {verb} a keyspace"));
            }
            4 => {
                let replicas = random.between(3, MOST_REPLICAS.into()) as u8;
                world.note(format!("an operator wants {replicas} replicas of each key"));
                world.replicate(replicas).await;
            }
            5 => {
                world.note("an operator adds a node, and soon removes it".to_owned());
                if let Some(new) = world.join(None).await {
                    net.sleep(random.millis(0, 4_000)).await;
                    world.leave(new).await;
                }
            }
            _ if scenario.loses_machines && world.can_lose(one) => {
                world.note(format!("an operator replaces node {one}"));
                world.join(Some(one)).await;
            }
            _ => {
                world.note("an operator adds two nodes".to_owned());
                world.join(None).await;
                world.join(None).await;
            }
        }
    }
}
