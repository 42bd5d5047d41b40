//! All nodes go back to snapshots of their disks. Either nobody is told, or the operator follows
//! docs/operations.md, deletes `LIVES`, and is slow to start one node.

use std::time::Duration;

use dunlin_protocol::Version;

use super::Operator;
use crate::Fault;
use crate::random::Random;
use crate::trial::journal::facts::Loss;

impl Operator {
    pub(super) async fn roll_back(&self, random: &mut Random) -> bool {
        let _alone = self.recovering.lock().await;
        let (journal, net) = (&self.journal, &self.journal.net);
        let (members, taken) = (self.world().members(), journal.stamp());
        let snapshots = Vec::from_iter(members.iter().map(|it| net.files(*it)));
        let (topology, right_at) = (journal.topology(), journal.facts.borrow().right_at.clone());
        let is_unrecorded = members
            .iter()
            .any(|it| self.world().machine(*it).program() < Version::WITNESSES);
        self.say("takes snapshots of all disks");
        net.sleep(random.millis(1_000, 4_000)).await;
        // A node that has left meanwhile has no machine any more.
        if members != self.world().members() {
            return false;
        }
        self.say("restores the snapshots");
        let stopped = journal.stamp();
        members.iter().for_each(|it| net.crash(*it));
        let is_told = random.chance(0.5);
        if is_told {
            let late = members[random.index(members.len())];
            net.inject(Fault::crash(late).lasting(random.millis(500, 3_000)));
        }
        tokio::task::yield_now().await;
        net.sleep(Duration::from_millis(2)).await;
        for (node, mut files) in members.iter().zip(snapshots) {
            files.retain(|(name, _)| !is_told || name != "LIVES");
            net.replace_files(*node, &files);
            net.restart(*node);
        }
        // The next change may begin before a node runs, and must not count on what was undone.
        journal.topology.replace(topology);
        let (time, mut facts) = (stopped..journal.stamp(), journal.facts.borrow_mut());
        let loss = Loss {
            time: time.clone(),
            has_quorum: true,
            is_unrecorded,
            fresh: taken,
            complete: taken,
            ..Loss::default()
        };
        facts
            .keys
            .iter_mut()
            .for_each(|it| it.losses.push(loss.clone()));
        facts.right_at = right_at;
        facts.resumptions.push(time.end);
        facts.upheavals.push(time);
        true
    }
}
