//! An upgrade of the cluster, beside the operator's other changes.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dunlin_protocol::{KeyspaceSettings, Tick, Version};

use super::Operator;
use crate::faults::Fault;
use crate::machine::member::Role;
use crate::random::Random;
use crate::trial::part::Part;

/// How long the operator waits for one attempt to finish the upgrade.
const FINISH_TIMEOUT: Duration = Duration::from_secs(3);
/// Time between two looks at the versions that the nodes have.
const LOOK: Duration = Duration::from_millis(50);

impl Operator {
    /// Replaces the binaries one by one, lets a node go back for a while, and finishes the upgrade.
    pub(in crate::trial) async fn upgrade(self: Rc<Self>, mut random: Random) {
        let (journal, world) = (&self.journal, self.world());
        journal.facts.borrow_mut().upgraded_at = Tick::NEVER;
        tokio::task::spawn_local(self.clone().watch_versions());
        if journal.plan.parts.has(Part::Merging) {
            tokio::task::spawn_local(self.clone().await_merging());
        }
        let first = 1 + random.index(journal.plan.layout.founders);
        let mut steps = vec![(first, Version::NEWEST), (first, journal.plan.version)];
        steps.extend((1..=world.machines.len()).map(|node| (node, Version::NEWEST)));
        let mut times = Vec::from_iter(steps.iter().map(|_| journal.round().moment(&mut random)));
        times.sort();
        let mut finishing = None;
        for (step, ((node, program), at)) in steps.into_iter().zip(times).enumerate() {
            journal.until(at).await;
            let machine = world.machine(node);
            if machine.program() != program {
                self.say(format!("gives node {node} a program of version {program}"));
                machine.install(program);
                if machine.role() == Role::Member {
                    journal
                        .net
                        .inject(Fault::crash(node).lasting(random.millis(50, 1_000)));
                }
            }
            // No node goes back from here on. Attempts that are too early must do no harm.
            if step == 2 {
                finishing = Some(tokio::task::spawn_local(self.clone().finish_upgrade()));
            }
        }
        finishing
            .expect("there are more steps than two")
            .await
            .expect("a panic ends the run");
    }

    /// Tries to create a merging keyspace, which no node with an older binary may have to serve.
    async fn await_merging(self: Rc<Self>) {
        let (journal, settings) = (&self.journal, KeyspaceSettings::default().merging());
        while journal.now() < journal.healed_at() {
            let began = journal.now();
            if self
                .client
                .create_keyspace_with("carts", &settings)
                .await
                .is_ok()
            {
                let is_old = |it: &dunlin_protocol::Member| {
                    self.world().machine(it.id.0 as usize).program() < Version::MERGING
                };
                if journal.topology().staying().any(is_old)
                    && !journal.facts.borrow().has_upheaval(&(began..journal.now()))
                {
                    journal.fail("a merging keyspace is created before the upgrade".to_owned());
                }
                return journal.act(Part::Merging);
            }
            journal.pause(10 * LOOK).await;
        }
    }

    /// Finishes the upgrade. That is repeated if a rollback or a recovery may have undone it.
    pub(in crate::trial) async fn finish_upgrade(self: Rc<Self>) {
        let journal = &self.journal;
        journal
            .insist("finish the upgrade", async || {
                self.client.finish_upgrade(FINISH_TIMEOUT).await
            })
            .await;
        self.say("has finished the upgrade");
        journal.facts.borrow_mut().upgraded_at = journal.now();
        journal.act(Part::Upgrade);
    }

    /// Checks that no node drops the cluster's version from a topology, and that the version rises
    /// only while every member can follow.
    async fn watch_versions(self: Rc<Self>) {
        let (journal, world) = (&self.journal, self.world());
        let (mut versions, mut looked) = (BTreeMap::new(), journal.now());
        while journal.acted.borrow().len() == 1 {
            if (journal.facts.borrow()).has_upheaval(&(looked..journal.now())) {
                versions.clear();
            }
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
                // A machine may join with an older binary. It gets nothing until its upgrade.
                for member in topology.staying() {
                    let program = world.machine(member.id.0 as usize).program();
                    assert!(
                        program >= version,
                        "node {} lacks version {version}",
                        member.id
                    );
                }
            }
            looked = journal.now();
            journal.pause(LOOK).await;
        }
    }
}
