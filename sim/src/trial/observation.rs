//! Collects what is known of a run at its end.

use dunlin_protocol::{Key, KeyspaceId, Mark, Tick};

use super::replication;
use super::run::Run;
use super::run::claim::Claim;
use super::scenario::Scenario;
use super::tenant::Tenancy;
use super::user::Record;
use crate::faults::Kind;
use crate::machine::replicas::held;

/// Returns the record of a run. Call it while the machines still run.
pub(super) fn observe(
    scenario: Scenario,
    keys: Vec<Key>,
    record: &Record,
    tenancy: Tenancy,
    mut claims: Vec<Claim>,
) -> Run {
    let world = record.net.world();
    let replicas: Vec<_> = keys
        .iter()
        .map(|key| world.replicas_of(key, held))
        .collect();
    let of_key = |(number, key)| replication::claims(world, number, key);
    let last_claims: Vec<Claim> = keys.iter().enumerate().flat_map(of_key).collect();
    claims.extend(&last_claims);
    let partition = |key: &Key| world.placement.partition_of(KeyspaceId::DEFAULT, key);
    let partitions = keys.iter().map(partition).collect();
    let machines = || world.machines.iter();
    let (finished, scanned) = (record.finished.take(), record.scanned.take());

    let mut faults = world.faults();
    for (fault, hits) in &mut faults {
        if let Kind::Clock { node, .. }
        | Kind::Drift { node, .. }
        | Kind::Pause { node }
        | Kind::SlowDisk { node, .. }
        | Kind::FullDisk { node } = fault.kind
        {
            // Count the operations on the node's keys during the fault, whether or not the fault
            // affected them.
            let holds = |key: usize| replicas[key].iter().any(|(id, _)| id.0 == node as u64);
            let (begins, ends) = (Tick(0) + fault.begins, Tick(0) + fault.ends);
            let meanwhile = finished
                .iter()
                .filter(|f| f.invoked < ends && f.returned >= begins);
            *hits += meanwhile.filter(|f| holds(f.intent.key)).count() as u64;
        }
    }
    let mut network = world.network.lock();
    // The last number proves that both runs of a seed drew as many.
    let last = world.draw();
    network.trace.add(world.now(), "end", &[last], String::new);
    Run {
        scenario,
        keys,
        partitions,
        finished,
        scanned,
        tenancy,
        power_losses: machines().flat_map(|m| m.power_losses()).collect(),
        marks: Mark::take_met().collect(),
        clock_error: machines()
            .map(|machine| machine.hardware().clock.error())
            .max()
            .unwrap_or_default(),
        unfinished: record.unfinished.get(),
        faults,
        traffic: network.traffic(),
        installs: machines().map(|machine| machine.repairs()).sum(),
        cold_reads: machines().map(|machine| machine.cold_reads()).sum(),
        replicas,
        claims,
        last_claims,
        maintenance: machines().map(|machine| machine.maintenance()).sum(),
        mishaps: machines()
            .flat_map(|m| m.mishaps())
            .chain(record.mishaps.take())
            .collect(),
        trace: network.trace.clone(),
    }
}
